//! Decodes each ConfigMap and Secret once, however often a container or a volume refers to it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::fields::SpecInputs;
use shoal_model::CollectTree as _;

/// The keys and values of one object.
pub(super) type SourceData = BTreeMap<String, Vec<u8>>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SourceKind {
    ConfigMap,
    /// A ConfigMap without its `binaryData`, which environment variables cannot use.
    ConfigMapText,
    Secret,
}

/// Lives only while one environment or one volume is built.
#[derive(Default)]
pub(super) struct SourceCache(BTreeMap<(SourceKind, String), Option<SourceData>>);

impl SourceCache {
    /// Returns the data of an object in the pod's namespace. `None` if it is optional and does not exist.
    pub fn get(
        &mut self,
        kind: SourceKind,
        name: &str,
        optional: bool,
        inputs: &SpecInputs<'_>,
    ) -> Result<Option<&SourceData>, String> {
        let data = match self.0.entry((kind, name.to_owned())) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(load(kind, name, inputs)?),
        };
        if data.is_none() && !optional {
            let kind = if kind == SourceKind::Secret { "secret" } else { "configmap" };
            return Err(format!("{kind} {name:?} not found"));
        }
        Ok(data.as_ref())
    }

    /// Whether the object has been requested before.
    pub fn contains(&self, kind: SourceKind, name: &str) -> bool {
        self.0.contains_key(&(kind, name.to_owned()))
    }
}

fn load(kind: SourceKind, name: &str, inputs: &SpecInputs<'_>) -> Result<Option<SourceData>, String> {
    let (text, binary) = if kind == SourceKind::Secret {
        let Some(secret) = inputs.sources.secret(inputs.namespace(), name)? else { return Ok(None) };
        (None, secret.data)
    } else {
        let Some(map) = inputs.sources.config_map(inputs.namespace(), name)? else { return Ok(None) };
        (map.data, map.binary_data.filter(|_| kind == SourceKind::ConfigMap))
    };
    let text = text.into_iter().flatten().map(|(key, value)| (key, value.into_bytes()));
    let binary = binary.into_iter().flatten().map(|(key, value)| (key, value.0));
    Ok(Some(text.chain(binary).collect_tree()))
}
