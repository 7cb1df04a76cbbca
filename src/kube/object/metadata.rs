//! What is at hand of an object's metadata. The rest is only looked at, so that what passes can be decoded: above all the managed
//! fields, which may be larger than the object itself.

use std::collections::BTreeMap;
use std::fmt;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{OwnerReference, Time};
use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, MapAccess, Visitor};

use crate::schema::{Named, SchemaField, Stored, Trace, type_of};

const TYPE: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

/// Metadata as planners need it. Name, namespace and version are the object's own.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Metadata {
    /// Told apart from others of that name, before and after.
    pub uid: Option<String>,
    /// What selectors select by.
    pub labels: Option<BTreeMap<String, String>>,
    /// Notes of anybody.
    pub annotations: Option<BTreeMap<String, String>>,
    /// Who must let go of it before it goes.
    pub finalizers: Option<Vec<String>>,
    /// Whose it is.
    pub owner_references: Option<Vec<OwnerReference>>,
    /// When it came to be.
    pub creation_timestamp: Option<Time>,
    /// When its deletion was asked for.
    pub deletion_timestamp: Option<Time>,
    /// How often what is wanted has changed.
    pub generation: Option<i64>,
}

/// The seed and visitor of an object's metadata.
pub(super) struct MetadataSeed<'t>(pub &'t mut Trace);

enum Part {
    Uid,
    Labels,
    Annotations,
    Finalizers,
    Owners,
    Created,
    Deleted,
    Generation,
    Other(Option<&'static SchemaField>),
}

impl Part {
    fn named(name: &str) -> Self {
        match name {
            "uid" => Self::Uid,
            "labels" => Self::Labels,
            "annotations" => Self::Annotations,
            "finalizers" => Self::Finalizers,
            "ownerReferences" => Self::Owners,
            "creationTimestamp" => Self::Created,
            "deletionTimestamp" => Self::Deleted,
            "generation" => Self::Generation,
            name => Self::Other(type_of(TYPE).and_then(|kind| kind.field(name))),
        }
    }
}

impl<'de> DeserializeSeed<'de> for MetadataSeed<'_> {
    type Value = Metadata;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Metadata, D::Error> {
        deserializer.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for MetadataSeed<'_> {
    type Value = Metadata;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object's metadata")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Metadata, A::Error> {
        let mut kept = Metadata::default();
        while let Some(part) = map.next_key_seed(Named(Part::named))? {
            let (name, read) = match part {
                Part::Uid => ("uid", map.next_value().map(|value| kept.uid = value)),
                Part::Labels => ("labels", map.next_value().map(|value| kept.labels = value)),
                Part::Annotations => ("annotations", map.next_value().map(|value| kept.annotations = value)),
                Part::Finalizers => ("finalizers", map.next_value().map(|value| kept.finalizers = value)),
                Part::Owners => ("ownerReferences", map.next_value().map(|value| kept.owner_references = value)),
                Part::Created => ("creationTimestamp", map.next_value().map(|value| kept.creation_timestamp = value)),
                Part::Deleted => ("deletionTimestamp", map.next_value().map(|value| kept.deletion_timestamp = value)),
                Part::Generation => ("generation", map.next_value().map(|value| kept.generation = value)),
                Part::Other(entry) => {
                    (entry.map_or("?", SchemaField::name), map.next_value_seed(Stored::field(entry, self.0)))
                }
            };
            self.0.within(name, read)?;
        }
        // A list grows to four items at once, and most objects have one owner.
        kept.owner_references.iter_mut().for_each(Vec::shrink_to_fit);
        Ok(kept)
    }
}
