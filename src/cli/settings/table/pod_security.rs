//! The rows of the table `pod_security`.

use crate::settings::row::{Setting, many, one};
use shoal_policy::pod_security::Standard;

const STANDARD: &str = "`privileged`, `baseline` or `restricted`, optionally with a version as in `baseline:v1.36`";

pub(super) const SETTINGS: &[Setting] = &[
    one(
        "pod_security.enforce",
        STANDARD,
        "Pod Security Standard that pods must meet in a namespace without the label `pod-security.kubernetes.io/enforce`.",
        |s, v| standard(v).map(|standard| s.node.pod_security.defaults.enforce = standard),
    )
    .live(),
    one(
        "pod_security.audit",
        STANDARD,
        "Standard whose violations are recorded in the audit log, in a namespace without the label `pod-security.kubernetes.io/audit`.",
        |s, v| standard(v).map(|standard| s.node.pod_security.defaults.audit = standard),
    )
    .live(),
    one(
        "pod_security.warn",
        STANDARD,
        "Standard whose violations are returned as warnings, in a namespace without the label `pod-security.kubernetes.io/warn`.",
        |s, v| standard(v).map(|standard| s.node.pod_security.defaults.warn = standard),
    )
    .live(),
    many("pod_security.exempt_usernames", "list of names", "Users whose requests Pod Security ignores.", |s, v| {
        names(v).map(|names| s.node.pod_security.exempt_usernames = names)
    })
    .live(),
    many(
        "pod_security.exempt_runtime_classes",
        "list of names",
        "RuntimeClasses whose pods Pod Security ignores.",
        |s, v| names(v).map(|names| s.node.pod_security.exempt_runtime_classes = names),
    )
    .live(),
    many("pod_security.exempt_namespaces", "list of names", "Namespaces that Pod Security ignores.", |s, v| {
        names(v).map(|names| s.node.pod_security.exempt_namespaces = names)
    })
    .live(),
];

fn standard(text: &str) -> Result<Standard, String> {
    text.parse().map_err(|_| "privileged, baseline or restricted, optionally followed by :latest or :v1.x".to_owned())
}

fn names(items: &[String]) -> Result<Vec<String>, String> {
    if items.iter().any(String::is_empty) { Err("names that are not empty".to_owned()) } else { Ok(items.to_vec()) }
}
