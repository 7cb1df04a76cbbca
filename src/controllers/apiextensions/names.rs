//! An index of the names that CustomResourceDefinitions have been given, by API group.

use std::sync::Arc;

use serde::Deserialize;
use serde_json::Value;

use shoal_kube::json::{at, list, text};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::Projection;
use shoal_plan::index::{Index, Map};

/// Within a group, resource names must be unique, and so must kinds.
#[derive(Debug, Clone, Copy)]
pub enum NameType {
    Resource,
    Kind,
}

/// The fields of `spec.names` that can conflict, each with the reason that is reported for a conflict.
pub const NAME_FIELDS: [(&str, NameType, &str); 5] = [
    ("plural", NameType::Resource, "PluralConflict"),
    ("singular", NameType::Resource, "SingularConflict"),
    ("shortNames", NameType::Resource, "ShortNamesConflict"),
    ("kind", NameType::Kind, "KindConflict"),
    ("listKind", NameType::Kind, "ListKindConflict"),
];

/// A definition without its schemas.
#[derive(Debug, Deserialize)]
pub struct Summary {
    #[serde(default)]
    pub spec: SpecNames,
    #[serde(default)]
    pub status: Value,
}

/// The part of a `spec` that the controller reads.
#[derive(Debug, Default, Deserialize)]
pub struct SpecNames {
    #[serde(default)]
    pub names: Value,
    #[serde(default)]
    pub conversion: Value,
}

/// Each version of a definition is decoded once, when it is added.
#[derive(Clone, Default)]
pub struct AcceptedNames {
    summaries: Map<ObjectKey, Arc<Summary>>,
    /// Definitions by [`claim`] of each of their accepted names.
    holders: Index,
    /// Definitions whose requested names have not all been accepted, by group.
    waiting: Index,
}

impl AcceptedNames {
    pub fn summary(&self, key: &ObjectKey) -> Option<&Arc<Summary>> {
        self.summaries.get(key)
    }

    /// Whether another definition in the group of `key` has been given `name`.
    pub fn is_taken(&self, key: &ObjectKey, name_type: NameType, name: &str) -> bool {
        self.holders.group(&claim(key, name_type, name)).any(|holder| holder != key)
    }

    /// The definitions whose conditions may change with a change of `key`: those of its group that wait for a name, and
    /// those that were given one of its names at the same time.
    pub fn affected_by(&self, key: &ObjectKey) -> Vec<ObjectKey> {
        let mut keys: Vec<ObjectKey> = self.waiting.group(group_of(&key.name)).cloned().collect();
        for claim in self.summary(key).into_iter().flat_map(|summary| summary.claims(key)) {
            keys.extend(self.holders.group(&claim).cloned());
        }
        keys
    }
}

impl Projection for AcceptedNames {
    fn put(&mut self, object: &Arc<Object>) {
        let key = &object.key;
        if !key.is(id::CUSTOM_RESOURCE_DEFINITIONS) {
            return;
        }
        let Ok(summary) = object.decode::<Summary>() else { return };
        summary.claims(key).into_iter().for_each(|claim| self.holders.insert(claim.into(), key));
        if summary.is_waiting() {
            self.waiting.insert(group_of(&key.name).into(), key);
        }
        self.summaries.insert(key.clone(), Arc::new(summary));
    }

    fn remove(&mut self, object: &Arc<Object>) {
        let key = &object.key;
        if key.is(id::CUSTOM_RESOURCE_DEFINITIONS)
            && let Some(summary) = self.summaries.remove(key)
        {
            summary.claims(key).into_iter().for_each(|claim| self.holders.remove(claim.into(), key));
            self.waiting.remove(group_of(&key.name).into(), key);
        }
    }
}

impl Summary {
    /// Whether a condition has the status `True`.
    pub fn has_condition(&self, name: &str) -> bool {
        list(&self.status, "/conditions").iter().any(|one| text(one, "/type") == name && text(one, "/status") == "True")
    }

    fn is_waiting(&self) -> bool {
        !self.has_condition("NamesAccepted") || *at(&self.status, "/acceptedNames") != self.spec.names
    }

    fn claims(&self, key: &ObjectKey) -> Vec<String> {
        let accepted = at(&self.status, "/acceptedNames");
        let claims = NAME_FIELDS
            .into_iter()
            .flat_map(|(field, name_type, _)| names_in(accepted, field).map(move |name| claim(key, name_type, name)));
        claims.collect()
    }
}

fn claim(key: &ObjectKey, name_type: NameType, name: &str) -> String {
    format!("{}/{name_type:?}/{name}", group_of(&key.name))
}

/// The group in the name of a definition, `<plural>.<group>`.
pub fn group_of(name: &str) -> &str {
    name.split_once('.').map_or("", |(_, group)| group)
}

/// The non-empty names in a field of `names`, which holds one name or a list.
pub fn names_in<'v>(names: &'v Value, field: &str) -> impl Iterator<Item = &'v str> + use<'v> {
    let values =
        names.get(field).map_or(&[][..], |one| one.as_array().map_or(std::slice::from_ref(one), Vec::as_slice));
    values.iter().filter_map(Value::as_str).filter(|name| !name.is_empty())
}
