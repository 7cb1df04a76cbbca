//! An event for each object that cannot be decoded, and that nothing acts on for that reason.

use rand::Rng;

use shoal_kube::object::{DecodeError, Object};
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::{Controller, Follows, Plan, Snapshot, write};

/// Writes the events. Its keys are those objects.
#[derive(Debug)]
pub struct UnreadableObjects;

impl Controller for UnreadableObjects {
    fn name(&self) -> &'static str {
        "unreadable-object-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Everything
    }

    fn marks(&self, object: &Object, _snapshot: &Snapshot) -> Vec<ObjectKey> {
        (!object.is_readable()).then(|| object.key.clone()).into_iter().collect()
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        _now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let event = snapshot.get(key).and_then(|object| {
            let message = format!(
                "The object cannot be decoded. Controllers ignore it until it is replaced or deleted: {}",
                object.fault()?.reason
            );
            Some(write::event(object, true, "Unreadable", message))
        });
        Ok(Plan::of(event.into_iter().collect()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::tests::TestCluster;
    use shoal_kube::resource::id;

    #[test]
    fn only_the_object_that_cannot_be_decoded_gets_an_event() {
        let mut cluster = TestCluster::new();
        cluster.put(json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": "sound" } }));
        cluster.plant(&ObjectKey::new(id::NODES, "", "broken"), "{");
        cluster.settle(&[&UnreadableObjects]);
        assert!(matches!(&cluster.events[..], [event] if event.starts_with("Unreadable")), "{:?}", cluster.events);
    }
}
