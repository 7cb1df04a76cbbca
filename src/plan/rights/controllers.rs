//! The roles of control actors. Decisions come from the compiled-in table, so they hold at the first start and whatever becomes of
//! the objects; those only show the table.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde::Deserialize;
use serde_json::Value;

use super::table;
use crate::rights::{self, Access, PolicyRule};
use crate::write;
use shoal_kube::json::{list, text};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

const TABLE: &str = include_str!("controllers.txt");
/// What the names of control actors start with, as users and as roles.
pub const CONTROLLER_PREFIX: &str = "system:controller:";
/// The name of the controller of CustomResourceDefinitions.
pub const CRD_CONTROLLER: &str = "customresourcedefinition-controller";
/// The name of the controller of StorageVersionMigrations.
pub const STORAGE_MIGRATOR: &str = "storage-version-migrator-controller";

/// By the actor's name: its rules, each with the namespace that it is limited to, or an empty one.
static RULES: LazyLock<BTreeMap<String, Vec<(String, PolicyRule)>>> = LazyLock::new(|| {
    let mut all: BTreeMap<String, Vec<_>> = BTreeMap::new();
    for (key, role) in roles() {
        let rules = list(&role, "/rules").iter().filter_map(|rule| PolicyRule::deserialize(rule).ok());
        let own = all.entry(key.name.trim_start_matches(CONTROLLER_PREFIX).to_owned()).or_default();
        own.extend(rules.map(|rule| (key.namespace.to_string(), rule)));
    }
    all
});

/// Whether the role of the control actor `name` allows something. One without a role may do nothing.
pub fn allows(name: &str, access: Access<'_>) -> bool {
    let Access::Object { namespace, .. } = access else { return false };
    let mut rules = RULES.get(name).into_iter().flatten();
    rules.any(|(within, rule)| (within.is_empty() || within == namespace) && rights::covers(rule, access))
}

/// The names of the control actors that have a role, in order.
pub fn names() -> impl Iterator<Item = &'static str> {
    RULES.keys().map(String::as_str)
}

/// The roles and their bindings, as objects.
pub fn objects() -> Vec<(ObjectKey, Value)> {
    let binding = |(key, role): &(ObjectKey, Value)| {
        let (kind, namespace, name) = (text(role, "/kind"), &key.namespace, &key.name);
        table::head(&format!("{kind}Binding {namespace}/{name} {kind}:{name} User:{name}"))
    };
    let roles = roles();
    let bindings: Vec<_> = roles.iter().filter_map(binding).collect();
    [roles, bindings].concat()
}

fn roles() -> Vec<(ObjectKey, Value)> {
    let mut roles = table::read(TABLE);
    for (_, role) in roles.iter_mut().filter(|(key, _)| key.is(id::CLUSTER_ROLES)) {
        let all: Value = list(role, "/rules").iter().cloned().chain(table::rules("create :events")).collect();
        write::set(role, "rules", all);
    }
    roles
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_kube::catalog::Catalog;

    #[test]
    fn every_rule_names_resources_that_are_served() {
        use crate::cluster::worker_scope::gateway;
        for (_, rule) in RULES.values().flatten() {
            let group = &rule.api_groups.as_ref().unwrap()[0];
            for named in rule.resources.iter().flatten().filter(|named| !named.starts_with('*')) {
                let (plural, part) = named.split_once('/').unwrap_or((named, ""));
                // The kinds of Gateway API and of volume snapshots are served once their CRDs are installed.
                let mut custom = gateway::RESOURCES.iter().chain(&crate::storage::volume_snapshot::RESOURCES);
                if custom.any(|one| (one.group, one.plural) == (group.as_str(), plural)) {
                    assert!(["", "status"].contains(&part), "{group}:{named}");
                    continue;
                }
                let row = Catalog::built_in().by_names(group, plural);
                assert!(row.is_some_and(|row| part.is_empty() || row.subresource(part).is_some()), "{group}:{named}");
            }
        }
    }
}
