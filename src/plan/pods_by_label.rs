//! An index of pods by their labels, so that the work for a Service grows with its pods and not with its namespace.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;

use crate::backend::{self, Backend};
use crate::index::KeySet;
use crate::{Projection, Snapshot, select};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

/// The keys of pods, by a hash of their namespace and of each of their labels.
#[derive(Clone, Default)]
pub struct PodsByLabel(KeySet<(u64, ObjectKey)>);

/// The backends of a Service, in key order. The caller should have the snapshot keep [`PodsByLabel`].
///
/// # Errors
/// If a pod cannot be decoded.
pub fn backends(key: &ObjectKey, service: &Service, snapshot: &Snapshot) -> Result<Vec<Backend>, DecodeError> {
    let selected = backend::selector(service).map(|labels| PodsByLabel::select(snapshot, &key.namespace, labels));
    backend::among(selected.unwrap_or_default(), service, snapshot)
}

impl PodsByLabel {
    /// The pods of a namespace that have all of `labels`, in key order; none if there are no labels.
    pub fn select<'s>(
        snapshot: &'s Snapshot,
        namespace: &str,
        labels: &BTreeMap<String, String>,
    ) -> Vec<&'s Arc<Object>> {
        let index = snapshot.projection::<Self>();
        let first = ObjectKey::new(id::PODS, namespace, "");
        let group = |label| {
            let hash = hash(namespace, label);
            let rest = index.0.range((hash, first.clone())..);
            rest.take_while(move |(other, key)| *other == hash && *key.namespace == *namespace).map(|(_, key)| key)
        };
        let rarest = labels.iter().min_by_key(|label| group(*label).count());
        let wanted = select::of_map(Some(labels));
        let candidates = rarest.into_iter().flat_map(group).filter_map(|key| snapshot.get(key));
        candidates.filter(|pod| select::matches(&wanted, pod)).collect()
    }
}

impl Projection for PodsByLabel {
    fn put(&mut self, object: &Arc<Object>) {
        self.0.extend(entries(object));
    }

    fn remove(&mut self, object: &Arc<Object>) {
        for entry in entries(object) {
            self.0.remove(&entry);
        }
    }

    fn is_same(before: &Object, after: &Object) -> bool {
        before.meta.labels == after.meta.labels
    }
}

fn entries(object: &Object) -> impl Iterator<Item = (u64, ObjectKey)> {
    let labels = object.meta.labels.iter().filter(|_| object.key.is(id::PODS)).flatten();
    labels.map(|label| (hash(&object.key.namespace, label), object.key.clone()))
}

fn hash(namespace: &str, label: (&String, &String)) -> u64 {
    let mut hasher = DefaultHasher::new();
    (namespace, label).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use shoal_model::Revision;

    #[test]
    fn label_index_follows_relabelled_and_deleted_pods() {
        let mut snapshot = Snapshot::default();
        snapshot.keep::<PodsByLabel>();
        let pods = [("a", "1", "web"), ("a", "2", "db"), ("a", "3", "web"), ("b", "4", "web"), ("a", "5", "web")];
        let updates = [("a", "2", "web"), ("a", "3", "db"), ("a", "1", "web")];
        for (revision, (namespace, name, app)) in (1..).zip(pods.into_iter().chain(updates)) {
            let body = json!({ "metadata": { "labels": { "app": app, "tier": "all" } } }).to_string();
            let key = ObjectKey::new(id::PODS, namespace, name);
            snapshot.put(Arc::new(Object::new(key, Revision(revision), body.into()).unwrap()));
        }
        snapshot.remove(&ObjectKey::new(id::PODS, "a", "5"));
        let labels = [("app", "web"), ("tier", "all")].map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let found: Vec<_> = PodsByLabel::select(&snapshot, "a", &labels).iter().map(|pod| &*pod.key.name).collect();
        assert_eq!((found, snapshot.projection::<PodsByLabel>().0.len()), (vec!["1", "2"], 8));
    }
}
