//! Pod templates: which are the same, and the hash that tells replica sets apart.

use k8s_openapi::api::core::v1::PodTemplateSpec;

/// The label that tells the pods of one replica set from those of another.
pub(super) const HASH_LABEL: &str = "pod-template-hash";

/// Whether two templates ask for the same pods: equal but for the hash label.
pub(super) fn same(a: &PodTemplateSpec, b: &PodTemplateSpec) -> bool {
    without_hash(a) == without_hash(b)
}

/// Like [`same`], whichever releases stored them. Slower.
pub(super) fn equivalent(a: &PodTemplateSpec, b: &PodTemplateSpec) -> bool {
    let current = |one| serde_json::to_value(without_hash(one)).ok().map(shoal_kube::default::current_template);
    current(a) == current(b)
}

/// A hash of the template and of how often its name was found taken.
pub(super) fn hash(template: &PodTemplateSpec, collisions: i32) -> String {
    let bytes = serde_json::to_vec(&without_hash(template)).unwrap_or_default();
    crate::workload::hash(&bytes, collisions)
}

/// An absent map and an empty one are the same; so are an absent `metadata` and an empty one.
fn without_hash(template: &PodTemplateSpec) -> PodTemplateSpec {
    let mut template = template.clone();
    let meta = template.metadata.get_or_insert_default();
    meta.creation_timestamp = None;
    if let Some(labels) = &mut meta.labels {
        labels.remove(HASH_LABEL);
    }
    meta.labels = meta.labels.take().filter(|labels| !labels.is_empty());
    meta.annotations = meta.annotations.take().filter(|annotations| !annotations.is_empty());
    template
}

#[cfg(test)]
mod tests {
    #[test]
    fn zeros_that_an_older_release_stored_start_no_rollout() {
        let with =
            |host: Option<bool>| serde_json::from_value(serde_json::json!({ "spec": { "hostPID": host } })).unwrap();
        assert!(super::equivalent(&with(None), &with(Some(false))));
        assert!(!super::equivalent(&with(None), &with(Some(true))));
    }
}
