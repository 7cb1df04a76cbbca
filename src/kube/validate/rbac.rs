//! Roles and their bindings.

use super::causes::Causes;
use super::field::Field;
use super::{names, selector, syntax};

const GROUP: &[&str] = &["rbac.authorization.k8s.io"];
const NOT_BOTH: &str = "rules cannot apply to both regular resources and non-resource URLs";

/// Rights in a namespace.
pub fn role(role: &Field, found: &mut Causes) {
    role.get("rules").items().for_each(|rule| self::rule(&rule, true, found));
}

/// Rights everywhere, of its own or gathered of other roles.
pub fn cluster_role(role: &Field, found: &mut Causes) {
    role.get("rules").items().for_each(|rule| self::rule(&rule, false, found));
    let aggregation = role.get("aggregationRule");
    if !aggregation.is_set() {
        return;
    }
    let selectors = aggregation.get("clusterRoleSelectors");
    if selectors.is_empty() {
        found.required(&selectors, "at least one clusterRoleSelector required if aggregationRule is non-nil");
    }
    for one in selectors.items().filter(|one| !selector::is_valid(one)) {
        selector::selector(&one, found);
        found.invalid(&one, "invalid label selector.");
    }
}

fn rule(rule: &Field, is_namespaced: bool, found: &mut Causes) {
    let (verbs, urls, groups, resources) =
        (rule.get("verbs"), rule.get("nonResourceURLs"), rule.get("apiGroups"), rule.get("resources"));
    if verbs.is_empty() {
        found.required(&verbs, "verbs must contain at least one value");
    }
    if !urls.is_empty() {
        if is_namespaced {
            found.invalid(&urls, "namespaced rules cannot apply to non-resource URLs");
        }
        if !(groups.is_empty() && resources.is_empty() && rule.get("resourceNames").is_empty()) {
            found.invalid(&urls, NOT_BOTH);
        }
        return;
    }
    if groups.is_empty() {
        found.required(&groups, "resource rules must supply at least one api group");
    }
    if resources.is_empty() {
        found.required(&resources, "resource rules must supply at least one resource");
    }
}

/// Who has a role in a namespace.
pub fn role_binding(binding: &Field, found: &mut Causes) {
    self::binding(binding, &["Role", "ClusterRole"], true, found);
}

/// Who has a role everywhere.
pub fn cluster_role_binding(binding: &Field, found: &mut Causes) {
    self::binding(binding, &["ClusterRole"], false, found);
}

fn binding(binding: &Field, kinds: &[&str], is_namespaced: bool, found: &mut Causes) {
    let role = binding.get("roleRef");
    let (group, kind) = (role.get("apiGroup"), role.get("kind"));
    if !GROUP.contains(&group.text()) {
        found.not_supported(&group, GROUP);
    }
    if !kinds.contains(&kind.text()) {
        found.not_supported(&kind, kinds);
    }
    names::required(&role.get("name"), names::path_segment, found);
    binding.get("subjects").items().for_each(|subject| self::subject(&subject, is_namespaced, found));
}

fn subject(subject: &Field, is_namespaced: bool, found: &mut Causes) {
    let (kind, name, group, namespace) =
        (subject.get("kind"), subject.get("name"), subject.get("apiGroup"), subject.get("namespace"));
    if name.is_empty() {
        found.required(&name, "");
    }
    match kind.text() {
        "ServiceAccount" => {
            if !name.is_empty() {
                found.syntax(&name, syntax::subdomain_name);
            }
            if !group.is_empty() {
                found.not_supported(&group, &[""]);
            }
            if !is_namespaced && namespace.is_empty() {
                found.required(&namespace, "");
            }
        }
        "User" | "Group" if !GROUP.contains(&group.text()) => found.not_supported(&group, GROUP),
        "User" | "Group" => {}
        _ => found.not_supported(&kind, &["ServiceAccount", "User", "Group"]),
    }
}

/// A binding is for one role, always.
pub fn changed_binding(old: &Field, new: &Field, found: &mut Causes) {
    let role = new.get("roleRef");
    if old.get("roleRef").value() != role.value() {
        found.invalid(&role, "cannot change roleRef");
    }
}
