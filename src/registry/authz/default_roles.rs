//! Stand-ins for the default roles that clients need before a controller has created them.
//!
//! A new cluster, and one upgraded from a release without RBAC objects, must serve discovery from its first request.
//! A stand-in applies only while its ClusterRole or ClusterRoleBinding is missing, so editing those objects takes the
//! permissions away. Deleting them does not, because the default role controller creates them again.

use crate::identity::{AUTHENTICATED, Identity, UNAUTHENTICATED};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::Snapshot;
use shoal_plan::rights::{Access, Rights, covers};

/// A default ClusterRole and the ClusterRoleBinding of the same name.
struct DefaultRole {
    name: &'static str,
    /// The subjects of the binding.
    groups: &'static [&'static str],
    /// The non-resource URLs that it can get.
    paths: &'static [&'static str],
    /// The API groups and resources that it can create.
    creates: &'static [(&'static str, &'static str)],
}

const ROLES: [DefaultRole; 4] = [
    DefaultRole {
        name: "system:basic-user",
        groups: &[AUTHENTICATED],
        paths: &[],
        creates: &[
            ("authorization.k8s.io", "selfsubjectaccessreviews"),
            ("authorization.k8s.io", "selfsubjectrulesreviews"),
            ("authentication.k8s.io", "selfsubjectreviews"),
        ],
    },
    DefaultRole {
        name: "system:discovery",
        groups: &[AUTHENTICATED],
        paths: &["/api", "/api/*", "/apis", "/apis/*", "/openapi", "/openapi/*", "/version", "/version/"],
        creates: &[],
    },
    DefaultRole {
        name: "system:public-info-viewer",
        groups: &[AUTHENTICATED, UNAUTHENTICATED],
        paths: &["/version", "/version/"],
        creates: &[],
    },
    DefaultRole {
        name: "system:service-account-issuer-discovery",
        groups: &["system:serviceaccounts"],
        paths: &[
            "/.well-known/openid-configuration",
            "/.well-known/openid-configuration/",
            "/openid/v1/jwks",
            "/openid/v1/jwks/",
        ],
        creates: &[],
    },
];

/// Returns the name of a default role that would allow `access` if its missing objects existed.
pub fn allowing(snapshot: &Snapshot, rights: &Rights, user: &Identity, access: Access<'_>) -> Option<&'static str> {
    let allows = |role: &&DefaultRole| {
        let stored_rules = rights.of_role("", "ClusterRole", role.name);
        let is_covered = stored_rules.is_none_or(|rules| rules.iter().any(|rule| covers(rule, access)));
        let has_binding = snapshot.get(&ObjectKey::new(id::CLUSTER_ROLE_BINDINGS, "", role.name)).is_some();
        let is_subject = |group: &&str| user.is_in(group) && (!has_binding || rights.binds_group(role.name, group));
        is_covered && role.groups.iter().any(is_subject)
    };
    ROLES.iter().filter(|role| role.covers(access)).find(allows).map(|role| role.name)
}

impl DefaultRole {
    fn covers(&self, access: Access<'_>) -> bool {
        match access {
            Access::Path { verb: "get", path } => self.paths.iter().any(|pattern| match pattern.strip_suffix('*') {
                Some(prefix) => path.starts_with(prefix),
                None => *pattern == path,
            }),
            Access::Object { verb: "create", group, resource, subresource: "", .. } => {
                self.creates.contains(&(group, resource))
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stand_ins_grant_no_more_than_the_default_roles() {
        let table = include_str!("../../controllers/rbac/defaults.txt");
        for DefaultRole { name, groups, paths, creates } in ROLES {
            let subjects = groups.join(" Group:");
            assert!(
                table.contains(&format!("ClusterRoleBinding {name} ClusterRole:{name} Group:{subjects}\n")),
                "{name}"
            );
            let head = format!("ClusterRole {name}");
            let lines = table.lines().skip_while(|line| *line != head).skip(1);
            let rules = lines.take_while(|line| line.starts_with(' '));
            let words: Vec<&str> = rules.flat_map(|rule| rule.split([' ', ':', ','])).collect();
            let granted = paths.iter().chain(creates.iter().flat_map(|(group, resource)| [group, resource]));
            for word in granted {
                assert!(words.contains(word), "{name}: {word}");
            }
        }
    }
}
