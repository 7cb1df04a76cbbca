//! The annotations that admission plugins and handlers add to the audit event of a request.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// Maximum number of annotations of one request.
const MAX_ANNOTATIONS: usize = 256;
/// Maximum length of a value that does not quote the object, in bytes. Kubernetes applies it to admission policies.
const MAX_VALUE_BYTES: usize = 10 << 10;
/// Maximum length of all keys and values of one request, in bytes.
const MAX_TOTAL_BYTES: usize = 256 << 10;
/// Marks a request that lost an annotation or a body to a limit.
const TRUNCATED: &str = "audit.k8s.io/truncated";

/// Collects the audit annotations of one request. Clones share them. The default discards everything.
#[derive(Debug, Clone, Default)]
pub struct AuditAnnotations(Option<Arc<Shared>>);

#[derive(Debug)]
struct Shared {
    records_bodies: bool,
    entries: Mutex<Entries>,
}

#[derive(Debug, Default)]
struct Entries {
    values: BTreeMap<String, String>,
    bytes: usize,
}

impl AuditAnnotations {
    /// Creates the annotations of a request that is audited.
    pub fn enabled(records_bodies: bool) -> Self {
        Self(Some(Arc::new(Shared { records_bodies, entries: Mutex::default() })))
    }

    /// Whether the request is audited. If not, a caller need not build a value.
    pub fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Whether the audit event may quote the request's object. Never true for credentials.
    pub fn records_bodies(&self) -> bool {
        self.0.as_ref().is_some_and(|shared| shared.records_bodies)
    }

    /// Adds an annotation, and truncates a long value. As in Kubernetes, the first value of a key wins.
    pub fn add(&self, key: impl Into<String>, value: impl Into<String>) {
        let Some(shared) = &self.0 else { return };
        let mut value = value.into();
        value.truncate(value.floor_char_boundary(MAX_VALUE_BYTES));
        shared.entries.lock().insert(key.into(), value);
    }

    /// Adds an annotation that quotes the object, such as a webhook's patch, if [`Self::records_bodies`] allows it.
    pub fn add_body(&self, key: impl Into<String>, value: impl Into<String>) {
        if let Some(shared) = self.0.as_ref().filter(|shared| shared.records_bodies) {
            shared.entries.lock().insert(key.into(), value.into());
        }
    }

    /// Notes that a part of the event was left out because of its size.
    pub(crate) fn mark_truncated(&self) {
        self.add(TRUNCATED, "true");
    }

    /// Returns the annotations, sorted by key.
    pub fn to_vec(&self) -> Vec<(String, String)> {
        let Some(shared) = &self.0 else { return Vec::new() };
        shared.entries.lock().values.iter().map(|(key, value)| (key.clone(), value.clone())).collect()
    }
}

impl Entries {
    fn insert(&mut self, key: String, value: String) {
        if self.values.contains_key(&key) {
            return;
        }
        let bytes = self.bytes + key.len() + value.len();
        if self.values.len() >= MAX_ANNOTATIONS || bytes > MAX_TOTAL_BYTES {
            self.values.insert(TRUNCATED.to_owned(), "true".to_owned());
            return;
        }
        self.bytes = bytes;
        self.values.insert(key, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audit_annotation_keeps_its_first_value() {
        let annotations = AuditAnnotations::enabled(false);
        annotations.clone().add("a", "first");
        annotations.add("a", "second");
        assert_eq!(annotations.to_vec(), [("a".to_owned(), "first".to_owned())]);
    }

    #[test]
    fn audit_annotation_quotes_the_object_only_if_bodies_are_recorded() {
        for records_bodies in [false, true] {
            let annotations = AuditAnnotations::enabled(records_bodies);
            annotations.add_body("patch", "[]");
            assert_eq!(annotations.to_vec().len(), usize::from(records_bodies));
        }
    }

    #[test]
    fn audit_annotations_are_bounded() {
        for value_bytes in [1, 1 << 20] {
            let annotations = AuditAnnotations::enabled(false);
            for index in 0..300 {
                annotations.add(format!("k{index}"), "v".repeat(value_bytes));
            }
            let all = annotations.to_vec();
            assert!(all.len() <= MAX_ANNOTATIONS + 1);
            assert!(all.iter().map(|(_, value)| value.len()).sum::<usize>() <= MAX_TOTAL_BYTES);
            assert!(all.iter().any(|(key, _)| key == TRUNCATED));
        }
    }
}
