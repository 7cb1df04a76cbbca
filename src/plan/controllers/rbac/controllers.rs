//! The roles of control actors. Decisions come from the compiled-in table, so they hold at the first start and whatever becomes of
//! the objects; those only show the table.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde::Deserialize;
use serde_json::Value;

use super::defaults;
use crate::rights::{self, Access, PolicyRule};
use crate::write;
use shoal_kube::json::{list, text};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

const TABLE: &str = include_str!("controllers.txt");
/// What the names of control actors start with, as users and as roles.
pub const CONTROLLER_PREFIX: &str = "system:controller:";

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

/// The roles and their bindings, as objects.
pub(super) fn objects() -> Vec<(ObjectKey, Value)> {
    let binding = |(key, role): &(ObjectKey, Value)| {
        let (kind, namespace, name) = (text(role, "/kind"), &key.namespace, &key.name);
        defaults::head(&format!("{kind}Binding {namespace}/{name} {kind}:{name} User:{name}"))
    };
    let roles = roles();
    let bindings: Vec<_> = roles.iter().filter_map(binding).collect();
    [roles, bindings].concat()
}

fn roles() -> Vec<(ObjectKey, Value)> {
    let mut roles = defaults::read(TABLE);
    for (_, role) in roles.iter_mut().filter(|(key, _)| key.is(id::CLUSTER_ROLES)) {
        let all: Value = list(role, "/rules").iter().cloned().chain(defaults::rules("create :events")).collect();
        write::set(role, "rules", all);
    }
    roles
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Cluster;
    use crate::cluster::cloud::CloudProvider;
    use crate::rights::Rights;
    use crate::tests::TestCluster;
    use shoal_kube::catalog::Catalog;

    #[test]
    fn every_controller_has_a_role_and_every_role_an_actor() {
        let address = [10, 96, 0, 1].into();
        let cluster = Cluster {
            ca_pem: String::new(),
            api_address: address,
            api_port: 6443,
            api_service_ip: None,
            dns_service_ip: Some(address),
            balancer_pools: Vec::new(),
            service_range: "10.96.0.0/16".parse().unwrap(),
            cloud: CloudProvider::BuiltIn,
        };
        let mut actors = vec!["account-tokens", "client-certificates", "node-lifecycle", "placement", "shoal"];
        actors.extend(crate::controllers(&cluster).iter().map(|controller| controller.name()));
        actors.sort_unstable();
        assert_eq!(Vec::from_iter(RULES.keys().map(String::as_str)), actors);
    }

    #[test]
    fn every_rule_names_resources_that_are_served() {
        for (_, rule) in RULES.values().flatten() {
            let group = &rule.api_groups.as_ref().unwrap()[0];
            for named in rule.resources.iter().flatten().filter(|named| *named != "*") {
                let (plural, part) = named.split_once('/').unwrap_or((named, ""));
                let row = Catalog::built_in().by_names(group, plural);
                assert!(row.is_some_and(|row| part.is_empty() || row.subresource(part).is_some()), "{group}:{named}");
            }
        }
    }

    #[test]
    fn the_objects_show_what_the_table_decides() {
        let mut cluster = TestCluster::new();
        cluster.snapshot.keep::<Rights>();
        cluster.settle(&[&defaults::DEFAULT_ROLES]);
        let shown = cluster.snapshot.projection::<Rights>();
        for (name, verb, resource, subresource, namespace, expect) in [
            ("default-scheduler", "create", "pods", "binding", "a", true),
            ("default-scheduler", "create", "events", "", "a", true),
            ("default-scheduler", "create", "pods", "", "a", false),
            ("default-scheduler", "create", "secrets", "", "a", false),
            ("shoal", "create", "secrets", "", "kube-system", true),
            ("shoal", "create", "secrets", "", "a", false),
            ("stranger", "create", "events", "", "a", false),
        ] {
            let access = Access::Object { verb, group: "", resource, subresource, namespace, name: "" };
            let by_objects = shown.allow(&format!("{CONTROLLER_PREFIX}{name}"), std::iter::empty(), access);
            assert_eq!((allows(name, access), by_objects), (expect, expect), "{name} {access:?}");
        }
    }
}
