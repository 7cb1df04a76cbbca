//! The warnings about existing pods that a client gets when it changes the enforced standard of a namespace.

use std::collections::BTreeMap;

use serde_json::Value;

use super::checks::check_pod;
use super::standard::Standard;
use shoal_kube::json::text;

/// Checks pods one at a time, and groups those that fail the same checks.
#[derive(Debug)]
pub struct ExistingPods {
    standard: Standard,
    checked: usize,
    /// By the failed checks: the name that sorts first, and the number of pods.
    groups: BTreeMap<String, (String, usize)>,
}

impl ExistingPods {
    pub fn new(standard: Standard) -> Self {
        Self { standard, checked: 0, groups: BTreeMap::new() }
    }

    /// Checks one more pod.
    pub fn check(&mut self, pod: &Value) {
        self.checked += 1;
        let violations = check_pod(self.standard, pod);
        if violations.is_empty() {
            return;
        }
        let name = text(pod, "/metadata/name");
        let (first, count) = self.groups.entry(violations.reasons()).or_insert_with(|| (name.to_owned(), 0));
        *count += 1;
        if name < first.as_str() {
            name.clone_into(first);
        }
    }

    /// The warnings for `namespace`, in which `unchecked` more pods exist.
    pub fn into_warnings(self, namespace: &str, unchecked: usize) -> Vec<String> {
        let Self { standard, checked, groups } = self;
        let mut warnings = Vec::new();
        if unchecked > 0 {
            let total = checked + unchecked;
            warnings.push(format!(
                "new PodSecurity enforce level only checked against the first {checked} of {total} existing pods"
            ));
        }
        if !groups.is_empty() {
            warnings.push(format!(
                "existing pods in namespace {namespace:?} violate the new PodSecurity enforce level \"{standard}\""
            ));
        }
        let describe = |(reasons, (first, count)): (String, (String, usize))| match count {
            1 => format!("{first}: {reasons}"),
            2 => format!("{first} (and 1 other pod): {reasons}"),
            _ => format!("{first} (and {} other pods): {reasons}", count - 1),
        };
        let mut pods: Vec<String> = groups.into_iter().map(describe).collect();
        pods.sort_unstable();
        warnings.extend(pods);
        warnings
    }
}
