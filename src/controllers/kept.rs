//! Objects that every cluster has: made anew where somebody deletes them, and mended where a newer release has more to say, unless
//! they say that they are not to be touched.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use rand::Rng;
use serde_json::Value;

use shoal_kube::object::{DecodeError, Object};
use shoal_model::{CollectTree as _, ObjectKey, ResourceId, Timestamp, json_text};
use shoal_plan::{Command, Controller, Follows, Plan, Snapshot, write};

/// Keeps the objects of one table.
pub struct KeptObjects {
    /// The controller's name.
    pub name: &'static str,
    /// Of which resources they are.
    pub resources: &'static [ResourceId],
    /// The table, from [`encode_table`].
    pub wanted: &'static LazyLock<BTreeMap<ObjectKey, Box<str>>>,
    /// An object as it should be, from what it is and what the table has; `None` where it is well as it is.
    pub mended: fn(Value, &Value) -> Option<Value>,
}

impl Controller for KeptObjects {
    fn name(&self) -> &'static str {
        self.name
    }

    fn follows(&self) -> Follows {
        Follows::Resources(self.resources)
    }

    fn initial(&self) -> Vec<ObjectKey> {
        self.wanted.keys().cloned().collect()
    }

    fn marks(&self, object: &Object, _snapshot: &Snapshot) -> Vec<ObjectKey> {
        self.wanted.get_key_value(&object.key).map(|(key, _)| key.clone()).into_iter().collect()
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        _now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let Some(wanted) = self.wanted.get(key) else { return Ok(Plan::default()) };
        let wanted: Value = json_text::read(wanted.as_bytes())
            .map_err(|error| DecodeError { key: key.clone(), reason: error.to_string() })?;
        let command = match snapshot.get(key) {
            None => self.resources.iter().find(|resource| key.is(**resource)).map(|resource| Command::Create {
                resource: *resource,
                namespace: key.namespace.to_string(),
                body: wanted,
            }),
            Some(object) => (self.mended)(object.value()?, &wanted).map(|body| write::replace(object, None, body)),
        };
        Ok(Plan { commands: command.into_iter().collect(), again_after: None })
    }
}

/// Encodes the objects as JSON. They are rarely read, and take many times more memory as values.
pub fn encode_table(objects: impl Iterator<Item = (ObjectKey, Value)>) -> BTreeMap<ObjectKey, Box<str>> {
    objects.map(|(key, object)| (key, object.to_string().into_boxed_str())).collect_tree()
}

/// Whether an object's annotation says that the cluster may change it.
pub fn may_be_mended(object: &Value, annotation: &str) -> bool {
    let annotations = object.pointer("/metadata/annotations");
    annotations.and_then(|all| all.get(annotation)).is_some_and(|says| says == "true")
}
