//! Rights by roles (RBAC): which rules hold for whom. Kept up to date object by object, so that a decision costs a few look-ups,
//! however many roles and bindings there are.

pub mod controllers;
pub mod delegation;
pub mod table;

use std::collections::BTreeSet;
use std::sync::Arc;

pub use k8s_openapi::api::rbac::v1::PolicyRule;
use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding, Role, RoleBinding, RoleRef, Subject};

use crate::Projection;
use crate::index::Map;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey};

/// What the names of service accounts begin with, as users.
pub const ACCOUNT_PREFIX: &str = "system:serviceaccount:";
const ANY: &str = "*";

/// Roles and their bindings.
#[derive(Default, Clone)]
pub struct Rights {
    roles: Map<ObjectKey, Arc<[PolicyRule]>>,
    /// By [`grantee`], then by the binding's name: the role.
    given: Map<Arc<str>, Map<Arc<str>, ObjectKey>>,
}

/// What somebody wants to do.
#[derive(Debug, Clone, Copy)]
pub enum Access<'a> {
    /// To objects.
    Object {
        /// `get`, `create`, ...
        verb: &'a str,
        /// API group; empty for core.
        group: &'a str,
        /// Plural name.
        resource: &'a str,
        /// Empty for the object itself.
        subresource: &'a str,
        /// Empty for all, and for cluster-scoped objects.
        namespace: &'a str,
        /// Empty for all.
        name: &'a str,
    },
    /// To a path that names no object.
    Path {
        /// The method, in lower case.
        verb: &'a str,
        /// The path.
        path: &'a str,
    },
}

/// The binding that allows an access. It displays as in Kubernetes' authorization reasons.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BindingMatch {
    /// The index key of the matching subject; see [`grantee`].
    grantee: Arc<str>,
    binding: Arc<str>,
    role: Arc<str>,
    is_cluster_role: bool,
}

impl std::fmt::Display for BindingMatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (namespace, subject) = self.grantee.split_once('/').unwrap_or_default();
        if namespace.is_empty() {
            write!(f, "ClusterRoleBinding {:?}", self.binding)?;
        } else {
            write!(f, "RoleBinding {:?}", format!("{}/{namespace}", self.binding))?;
        }
        write!(f, " of {} {:?} to ", if self.is_cluster_role { "ClusterRole" } else { "Role" }, self.role)?;
        let (kind, name) = subject.split_once(':').unwrap_or_default();
        match name.strip_prefix(ACCOUNT_PREFIX).and_then(|account| account.split_once(':')) {
            _ if kind == "g" => write!(f, "Group {name:?}"),
            Some((namespace, name)) => write!(f, "ServiceAccount {:?}", format!("{name}/{namespace}")),
            None => write!(f, "User {name:?}"),
        }
    }
}

impl Rights {
    /// Returns the first binding that allows `access` to the user or one of its groups.
    pub fn allowing_binding<'a>(
        &self,
        user: &'a str,
        groups: impl Iterator<Item = &'a str>,
        access: Access<'_>,
    ) -> Option<BindingMatch> {
        let namespace = if let Access::Object { namespace, .. } = access { namespace } else { "" };
        // A review can name any text as its namespace.
        let namespace = if namespace.contains('/') { "" } else { namespace };
        let allows =
            |role: &ObjectKey| self.roles.get(role).is_some_and(|rules| rules.iter().any(|rule| covers(rule, access)));
        let find = |key: &str| {
            let (grantee, bindings) = self.given.get_key_value(key)?;
            let (binding, role) = bindings.iter().find(|(_, role)| allows(role))?;
            Some(BindingMatch {
                grantee: Arc::clone(grantee),
                binding: Arc::clone(binding),
                role: Arc::clone(&role.name),
                is_cluster_role: role.is(id::CLUSTER_ROLES),
            })
        };
        std::iter::once(("u:", user)).chain(groups.map(|group| ("g:", group))).find_map(|(kind, name)| {
            let key = grantee(namespace, kind, name);
            find(key.get(namespace.len()..)?).or_else(|| if namespace.is_empty() { None } else { find(&key) })
        })
    }

    /// Whether the ClusterRoleBinding `binding` gives the ClusterRole of the same name to `group`.
    pub fn binds_group(&self, binding: &str, group: &str) -> bool {
        let bindings = self.given.get(grantee("", "g:", group).as_str());
        bindings.and_then(|bindings| bindings.get(binding)).is_some_and(|role| *role.name == *binding)
    }

    /// Whether a user, by itself or through its groups, may do something.
    pub fn allow<'g>(&self, user: &str, groups: impl Iterator<Item = &'g str>, access: Access<'_>) -> bool {
        let namespace = if let Access::Object { namespace, .. } = access { namespace } else { "" };
        self.rules(user, groups, namespace).any(|rule| covers(rule, access))
    }

    /// The rules that hold for a user in a namespace; for an empty one, those that hold everywhere.
    pub fn rules<'a, 'g: 'a>(
        &'a self,
        user: &str,
        groups: impl Iterator<Item = &'g str> + 'a,
        namespace: &'a str,
    ) -> impl Iterator<Item = &'a PolicyRule> + 'a {
        let own = self.given_to("u:", user, namespace);
        let bindings = own.into_iter().chain(groups.flat_map(move |group| self.given_to("g:", group, namespace)));
        let roles = bindings.flatten().flatten().filter_map(|(_, role)| self.roles.get(role));
        roles.flat_map(|rules| rules.iter())
    }

    /// The rules of a role; `None` where there is no such role.
    pub fn of_role(&self, namespace: &str, kind: &str, name: &str) -> Option<&[PolicyRule]> {
        self.roles.get(&role_key(namespace, kind, name)).map(|rules| &**rules)
    }

    /// A subject's bindings: those for the whole cluster, and those of the namespace.
    fn given_to(&self, kind: &str, name: &str, namespace: &str) -> [Option<&Map<Arc<str>, ObjectKey>>; 2] {
        let here = grantee(namespace, kind, name);
        let everywhere = here.get(namespace.len()..).and_then(|key| self.given.get(key));
        // A review may name any text as its namespace.
        let is_namespace = !namespace.is_empty() && !namespace.contains('/');
        [everywhere, is_namespace.then(|| self.given.get(here.as_str())).flatten()]
    }

    /// Whom a binding is about, and its role.
    fn bound(object: &Object) -> Option<(Vec<Arc<str>>, ObjectKey)> {
        let (subjects, role): (Option<Vec<Subject>>, RoleRef) = if object.key.is(id::ROLE_BINDINGS) {
            object.typed::<RoleBinding>().map(|binding| (binding.subjects, binding.role_ref)).ok()?
        } else if object.key.is(id::CLUSTER_ROLE_BINDINGS) {
            object.typed::<ClusterRoleBinding>().map(|binding| (binding.subjects, binding.role_ref)).ok()?
        } else {
            return None;
        };
        let namespace = &*object.key.namespace;
        let subjects = subjects.iter().flatten().filter_map(|subject| subject_text(subject, namespace)).collect();
        Some((subjects, role_key(namespace, &role.kind, &role.name)))
    }
}

impl Projection for Rights {
    fn put(&mut self, object: &Arc<Object>) {
        let rules = if object.key.is(id::ROLES) {
            object.typed::<Role>().ok().and_then(|role| role.rules)
        } else if object.key.is(id::CLUSTER_ROLES) {
            object.typed::<ClusterRole>().ok().and_then(|role| role.rules)
        } else {
            if let Some((subjects, role)) = Self::bound(object) {
                for subject in subjects {
                    let mut bindings = self.given.get(&subject).cloned().unwrap_or_default();
                    bindings.insert(Arc::clone(&object.key.name), role.clone());
                    self.given.insert(subject, bindings);
                }
            }
            return;
        };
        self.roles.insert(object.key.clone(), rules.unwrap_or_default().into());
    }

    fn remove(&mut self, object: &Arc<Object>) {
        if object.key.is(id::ROLES) || object.key.is(id::CLUSTER_ROLES) {
            self.roles.remove(&object.key);
        } else if let Some((subjects, _)) = Self::bound(object) {
            for subject in subjects {
                let Some(mut bindings) = self.given.remove(&subject) else { continue };
                bindings.remove(&object.key.name);
                if !bindings.is_empty() {
                    self.given.insert(subject, bindings);
                }
            }
        }
    }
}

fn role_key(namespace: &str, kind: &str, name: &str) -> ObjectKey {
    if kind == "Role" {
        ObjectKey::new(id::ROLES, namespace, name)
    } else {
        ObjectKey::new(id::CLUSTER_ROLES, "", name)
    }
}

/// Index key of a user (`u:`) or group (`g:`) in the namespace of its bindings, which is empty for the whole cluster.
fn grantee(namespace: &str, kind: &str, name: &str) -> String {
    [namespace, "/", kind, name].concat()
}

fn subject_text(subject: &Subject, namespace: &str) -> Option<Arc<str>> {
    match subject.kind.as_str() {
        "User" => Some(grantee(namespace, "u:", &subject.name).into()),
        "Group" => Some(grantee(namespace, "g:", &subject.name).into()),
        "ServiceAccount" => {
            let own = subject.namespace.as_deref().filter(|own| !own.is_empty()).unwrap_or(namespace);
            Some(grantee(namespace, "u:", &format!("{ACCOUNT_PREFIX}{own}:{}", subject.name)).into())
        }
        _ => None,
    }
}

/// Whether a rule allows something.
pub fn covers(rule: &PolicyRule, access: Access<'_>) -> bool {
    let has = |list: &Option<Vec<String>>, wanted: &str| list.iter().flatten().any(|one| one == ANY || one == wanted);
    match access {
        Access::Path { verb, path } => {
            let fits = |pattern: &str| match pattern.strip_suffix('*') {
                Some(prefix) => path.starts_with(prefix),
                None => pattern == path,
            };
            rule.verbs.iter().any(|one| one == ANY || one == verb)
                && rule.non_resource_urls.iter().flatten().any(|pattern| fits(pattern))
        }
        Access::Object { verb, group, resource, subresource, name, .. } => {
            let named =
                |names: &Vec<String>| names.is_empty() || (!name.is_empty() && names.iter().any(|one| one == name));
            rule.verbs.iter().any(|one| one == ANY || one == verb)
                && has(&rule.api_groups, group)
                && rule.resources.iter().flatten().any(|one| is_resource(one, resource, subresource))
                && rule.resource_names.as_ref().is_none_or(named)
        }
    }
}

/// Whether a rule's resource is this one: `*`, `pods`, `pods/log`, `*/scale`.
fn is_resource(pattern: &str, resource: &str, subresource: &str) -> bool {
    match pattern.split_once('/') {
        _ if pattern == ANY => true,
        None => subresource.is_empty() && pattern == resource,
        Some((of, part)) => part == subresource && !subresource.is_empty() && (of == ANY || of == resource),
    }
}

/// Why a user may not grant a set of rules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Uncovered {
    /// The user does not hold this permission.
    Permission(String),
    /// The check was abandoned at its work limit.
    TooComplex,
}

/// Returns a permission of `wanted` that the `own` rules do not grant, or `None` if they grant all of them.
pub fn missing(own: &[&PolicyRule], wanted: &[PolicyRule]) -> Option<Uncovered> {
    let mut search = CoverageSearch { own, budget: MAX_COMPARISONS, chosen: Vec::new() };
    let all: Vec<usize> = (0..own.len()).collect();
    wanted.iter().find_map(|rule| {
        let values =
            |field: RuleField| (field, field.values(rule).iter().map(String::as_str).collect_tree::<BTreeSet<_>>());
        let mut names = values(RuleField::Name);
        if names.1.is_empty() {
            names.1.insert("");
        }
        let paths = [values(RuleField::Path), values(RuleField::Verb)];
        let objects = [values(RuleField::Group), values(RuleField::Resource), values(RuleField::Verb), names];
        search.find(&all, &paths).or_else(|| search.find(&all, &objects))
    })
}

/// Maximum number of string comparisons in one call of [`missing`]: about a tenth of a second.
const MAX_COMPARISONS: usize = 32 << 20;
/// Maximum number of rule sets that one step of [`CoverageSearch`] remembers as checked.
const MAX_CHECKED_SETS: usize = 64;

/// A list in a [`PolicyRule`].
#[derive(Clone, Copy)]
enum RuleField {
    Verb,
    Group,
    Resource,
    Name,
    Path,
}

impl RuleField {
    fn values(self, rule: &PolicyRule) -> &[String] {
        let list = match self {
            Self::Verb => return &rule.verbs,
            Self::Group => &rule.api_groups,
            Self::Resource => &rule.resources,
            Self::Name => &rule.resource_names,
            Self::Path => &rule.non_resource_urls,
        };
        list.as_deref().unwrap_or_default()
    }

    /// Whether this list of `rule` allows `value`. Must agree with [`covers`].
    fn allows(self, rule: &PolicyRule, value: &str) -> bool {
        let list = self.values(rule);
        match self {
            Self::Verb | Self::Group => list.iter().any(|one| one == ANY || one == value),
            Self::Resource => {
                let (resource, subresource) = value.split_once('/').unwrap_or((value, ""));
                list.iter().any(|one| is_resource(one, resource, subresource))
            }
            Self::Name => list.is_empty() || (!value.is_empty() && list.iter().any(|one| one == value)),
            Self::Path => list.iter().any(|one| one.strip_suffix('*').map_or(one == value, |to| value.starts_with(to))),
        }
    }
}

/// Searches the product of a rule's lists for a combination that no own rule covers.
///
/// Each list narrows the own rules to the candidates that allow its value. Values with the same candidates have the same
/// result, so the work is usually the sum of the list lengths instead of their product.
struct CoverageSearch<'a> {
    own: &'a [&'a PolicyRule],
    /// Comparisons left.
    budget: usize,
    /// The values of the lists that were visited so far.
    chosen: Vec<&'a str>,
}

impl<'a> CoverageSearch<'a> {
    /// `candidates` are indexes into `own`.
    fn find(&mut self, candidates: &[usize], lists: &[(RuleField, BTreeSet<&'a str>)]) -> Option<Uncovered> {
        let Some(((field, values), rest)) = lists.split_first() else {
            return candidates.is_empty().then(|| Uncovered::Permission(self.describe()));
        };
        let own = self.own;
        let rules = || candidates.iter().filter_map(|index| Some((*index, *own.get(*index)?)));
        let cost = 1 + rules().map(|(_, rule)| field.values(rule).len().max(1)).sum::<usize>();
        let mut checked = BTreeSet::new();
        for value in values {
            let Some(left) = self.budget.checked_sub(cost) else { return Some(Uncovered::TooComplex) };
            self.budget = left;
            let narrowed: Vec<usize> =
                rules().filter(|(_, rule)| field.allows(rule, value)).map(|(index, _)| index).collect();
            if checked.contains(&narrowed) {
                continue;
            }
            self.chosen.push(value);
            let found = self.find(&narrowed, rest);
            self.chosen.pop();
            if found.is_some() {
                return found;
            }
            if checked.len() < MAX_CHECKED_SETS {
                checked.insert(narrowed);
            }
        }
        None
    }

    fn describe(&self) -> String {
        match self.chosen.as_slice() {
            [path, verb] => format!("{verb} {path}"),
            [group, resource, verb, _name] => format!("{verb} {resource} of the group {group:?}"),
            other => other.join(" "),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::Snapshot;
    use shoal_model::{ResourceId, Revision};

    const PODS: Access<'_> = pods("list", "shop", "");

    const fn pods(verb: &'static str, namespace: &'static str, name: &'static str) -> Access<'static> {
        Access::Object { verb, group: "", resource: "pods", subresource: "", namespace, name }
    }

    fn put(snapshot: &mut Snapshot, resource: ResourceId, namespace: &str, name: &str, body: &Value) {
        let mut body = body.clone();
        body["metadata"] = json!({ "name": name, "namespace": namespace });
        let revision = Revision(snapshot.revision().0 + 1);
        let object = Object::read(ObjectKey::new(resource, namespace, name), revision, body.to_string().into());
        assert!(object.is_readable(), "{body}");
        snapshot.put(Arc::new(object));
    }

    fn cluster() -> Snapshot {
        let mut snapshot = Snapshot::default();
        snapshot.keep::<Rights>();
        let rules =
            json!({ "rules": [{ "verbs": ["get", "list"], "apiGroups": [""], "resources": ["pods", "pods/log"] }] });
        put(&mut snapshot, id::CLUSTER_ROLES, "", "reader", &rules);
        put(
            &mut snapshot,
            id::ROLES,
            "shop",
            "reader",
            &json!({ "rules": [
            { "verbs": ["*"], "apiGroups": [""], "resources": ["configmaps"], "resourceNames": ["one"] },
        ] }),
        );
        let role = |kind: &str| json!({ "apiGroup": "rbac.authorization.k8s.io", "kind": kind, "name": "reader" });
        let subjects = json!([{ "kind": "User", "name": "ann" }, { "kind": "ServiceAccount", "name": "bot" }]);
        let binding = json!({ "roleRef": role("ClusterRole"), "subjects": subjects });
        put(&mut snapshot, id::ROLE_BINDINGS, "shop", "a", &binding);
        let binding = json!({ "roleRef": role("Role"), "subjects": [{ "kind": "Group", "name": "staff" }] });
        put(&mut snapshot, id::ROLE_BINDINGS, "shop", "b", &binding);
        snapshot
    }

    fn may(snapshot: &Snapshot, user: &str, groups: &[&str], access: Access<'_>) -> bool {
        snapshot.projection::<Rights>().allow(user, groups.iter().copied(), access)
    }

    #[test]
    fn a_binding_gives_the_rights_of_its_role_where_it_is() {
        let snapshot = cluster();
        assert!(may(&snapshot, "ann", &[], PODS) && may(&snapshot, "system:serviceaccount:shop:bot", &[], PODS));
        let log = Access::Object {
            verb: "get",
            group: "",
            resource: "pods",
            subresource: "log",
            namespace: "shop",
            name: "p",
        };
        assert!(may(&snapshot, "ann", &[], log));
        for (user, access) in [
            ("ann", pods("list", "other", "")),
            ("ann", pods("list", "", "")),
            ("ann", pods("delete", "shop", "p")),
            ("bob", PODS),
            ("system:serviceaccount:other:bot", PODS),
        ] {
            assert!(!may(&snapshot, user, &["system:authenticated"], access), "{user} {access:?}");
        }
    }

    #[test]
    fn a_rule_about_names_is_about_no_others() {
        let snapshot = cluster();
        let map = |name| Access::Object {
            verb: "update",
            group: "",
            resource: "configmaps",
            subresource: "",
            namespace: "shop",
            name,
        };
        assert!(may(&snapshot, "x", &["staff"], map("one")));
        assert!(!may(&snapshot, "x", &["staff"], map("two")) && !may(&snapshot, "x", &["staff"], map("")));
        let unnamed = json!({ "verbs": ["list"], "apiGroups": [""], "resources": ["pods"], "resourceNames": [""] });
        assert!(!covers(&serde_json::from_value(unnamed).unwrap(), PODS), "an empty name is not all names");
    }

    #[test]
    fn what_is_taken_away_is_gone() {
        let mut snapshot = cluster();
        snapshot.remove(&ObjectKey::new(id::CLUSTER_ROLES, "", "reader"));
        assert!(!may(&snapshot, "ann", &[], PODS));
        let mut snapshot = cluster();
        let empty =
            json!({ "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "reader" } });
        put(&mut snapshot, id::ROLE_BINDINGS, "shop", "a", &empty);
        assert!(!may(&snapshot, "ann", &[], PODS));
    }

    #[test]
    fn nobody_gives_what_he_does_not_have() {
        let rule = |value: Value| serde_json::from_value::<PolicyRule>(value).unwrap();
        let own = rule(json!({ "verbs": ["get", "list"], "apiGroups": [""], "resources": ["pods", "pods/log"] }));
        let paths = rule(json!({ "verbs": ["get"], "nonResourceURLs": ["/metrics/*"] }));
        let check = |wanted: Value| missing(&[&own, &paths], &[rule(wanted)]);
        assert_eq!(
            check(json!({ "verbs": ["get"], "apiGroups": [""], "resources": ["pods"], "resourceNames": ["a"] })),
            None
        );
        assert_eq!(check(json!({ "verbs": ["get"], "nonResourceURLs": ["/metrics/a"] })), None);
        for more in [
            json!({ "verbs": ["*"], "apiGroups": [""], "resources": ["pods"] }),
            json!({ "verbs": ["get"], "apiGroups": ["*"], "resources": ["pods"] }),
            json!({ "verbs": ["get"], "apiGroups": [""], "resources": ["*"] }),
            json!({ "verbs": ["get"], "apiGroups": [""], "resources": ["pods/exec"] }),
            json!({ "verbs": ["get"], "nonResourceURLs": ["*"] }),
        ] {
            assert!(check(more.clone()).is_some(), "{more}");
        }
    }

    fn rule_of(verbs: &[String], groups: &[String], resources: &[String]) -> PolicyRule {
        let (api_groups, resources) = (Some(groups.to_vec()), Some(resources.to_vec()));
        PolicyRule { verbs: verbs.to_vec(), api_groups, resources, ..PolicyRule::default() }
    }

    #[test]
    fn escalation_check_does_not_enumerate_the_product_of_a_rule() {
        let repeated = vec!["a".to_owned(); 5_000];
        let distinct: Vec<String> = (0..5_000).map(|index| index.to_string()).collect();
        let any = [ANY.to_owned()];
        let own = rule_of(&any, &any, &any);
        for list in [&repeated, &distinct] {
            assert_eq!(missing(&[&own], &[rule_of(list, list, list)]), None);
        }
        let found = missing(&[&rule_of(&any, &any, &distinct[..4_999])], &[rule_of(&repeated, &repeated, &distinct)]);
        assert_eq!(found, Some(Uncovered::Permission("a 4999 of the group \"a\"".into())));
    }

    #[test]
    fn escalation_check_stops_at_its_work_limit() {
        let distinct: Vec<String> = (0..6_000).map(|index| index.to_string()).collect();
        let own = rule_of(&distinct, &distinct[..1], &distinct[..1]);
        assert_eq!(missing(&[&own], std::slice::from_ref(&own)), Some(Uncovered::TooComplex));
    }

    #[test]
    fn escalation_check_needs_one_rule_for_each_combination() {
        let list = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        let rule = |verbs: &[&str], resources: &[&str]| rule_of(&list(verbs), &list(&[""]), &list(resources));
        let (get, watch) = (rule(&["get"], &["pods", "secrets"]), rule(&["watch"], &["pods"]));
        assert_eq!(missing(&[&get, &watch], &[rule(&["get", "watch"], &["pods"])]), None);
        let found = missing(&[&get, &watch], &[rule(&["get", "watch"], &["pods", "secrets"])]);
        assert_eq!(found, Some(Uncovered::Permission("watch secrets of the group \"\"".into())));
    }
}
