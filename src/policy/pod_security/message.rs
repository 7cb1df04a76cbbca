//! The result of a failed check, and the phrases that Kubernetes builds its messages from.

use std::collections::BTreeSet;

/// A check that a pod fails.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailedCheck {
    /// Names the check, such as `host namespaces`.
    pub reason: &'static str,
    /// Names the offending fields and containers.
    pub detail: String,
}

/// The pod and the containers that set a field to a forbidden value.
#[derive(Default)]
pub struct Offenders<'a> {
    pub has_pod: bool,
    pub containers: Vec<&'a str>,
    /// The forbidden values.
    pub values: BTreeSet<&'a str>,
}

impl Offenders<'_> {
    pub fn is_empty(&self) -> bool {
        !self.has_pod && self.containers.is_empty()
    }

    /// For example `pod and containers "a", "b"`.
    pub fn subject(&self) -> String {
        match (self.has_pod, self.containers.is_empty()) {
            (true, true) => "pod".to_owned(),
            (true, false) => format!("pod and {}", named("container", &self.containers)),
            (false, _) => named("container", &self.containers),
        }
    }

    /// Fails if there are offenders. `predicate` completes the sentence that [`Self::subject`] begins.
    pub fn fail(&self, reason: &'static str, predicate: impl FnOnce(&Self) -> String) -> Option<FailedCheck> {
        (!self.is_empty()).then(|| FailedCheck { reason, detail: format!("{} {}", self.subject(), predicate(self)) })
    }
}

/// `noun` for one item, otherwise its plural.
pub fn counted(noun: &str, count: usize) -> String {
    format!("{noun}{}", if count == 1 { "" } else { "s" })
}

/// The verb for `count` subjects.
pub fn uses(count: usize) -> &'static str {
    if count == 1 { "uses" } else { "use" }
}

/// `"a", "b"`. As in Kubernetes, nothing is escaped.
pub fn quoted(items: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    items.into_iter().map(|item| format!("\"{}\"", item.as_ref())).collect::<Vec<_>>().join(", ")
}

/// `volume "a"` or `volumes "a", "b"`.
pub fn named(noun: &str, items: impl IntoIterator<Item = impl AsRef<str>, IntoIter: ExactSizeIterator>) -> String {
    let items = items.into_iter();
    format!("{} {}", counted(noun, items.len()), quoted(items))
}

/// `key="value"`, with the escapes of Go's `%q`.
pub fn assignment(key: &str, value: &str) -> String {
    format!("{key}={}", shoal_kube::quote(value))
}
