//! Rights by roles (RBAC): which rules hold for whom. Kept up to date object by object, so that a decision costs a few look-ups,
//! however many roles and bindings there are.

pub mod controllers;
pub mod table;

use std::sync::Arc;

pub use k8s_openapi::api::rbac::v1::PolicyRule;
use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding, Role, RoleBinding, RoleRef, Subject};

use crate::Projection;
use crate::index::Map;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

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

impl Rights {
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

/// The first part of `wanted` that `own` rules do not allow; `None` where they allow all of it. Who gives rights to others needs
/// them himself.
pub fn missing(own: &[&PolicyRule], wanted: &[PolicyRule]) -> Option<String> {
    let each = |list: &Option<Vec<String>>| list.clone().unwrap_or_default();
    for rule in wanted {
        let (groups, resources, names) = (each(&rule.api_groups), each(&rule.resources), each(&rule.resource_names));
        for verb in &rule.verbs {
            for path in each(&rule.non_resource_urls) {
                if !own.iter().any(|own| covers(own, Access::Path { verb, path: &path })) {
                    return Some(format!("{verb} {path}"));
                }
            }
            for (group, resource) in groups.iter().flat_map(|group| resources.iter().map(move |one| (group, one))) {
                let (plural, subresource) = resource.split_once('/').unwrap_or((resource, ""));
                let all = [String::new()];
                for name in if names.is_empty() { &all[..] } else { &names } {
                    let access = Access::Object { verb, group, resource: plural, subresource, namespace: "", name };
                    if !own.iter().any(|own| covers(own, access)) {
                        return Some(format!("{verb} {resource} of the group {group:?}"));
                    }
                }
            }
        }
    }
    None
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
}
