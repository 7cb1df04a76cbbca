//! The writes of `shoal import`: a restore that only adds objects. Client and server share these rules, so the client
//! finds a rejection before it stops the source.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use serde_json::Value;

use super::batches::{Batches, Planned};
use super::{Batch, RestoreWrite, encode_restored};
use crate::parse;
use shoal_kube::json::text;
use shoal_kube::status::{Reason, Status};
use shoal_model::ObjectKey;
use shoal_plan::cluster::restore::order::{Dependencies, Stage};
use shoal_plan::cluster::restore::scope::{holder, is_allocation};
use shoal_plan::cluster::restore::{import_of, may_touch};
use shoal_store::backup::Error;
use shoal_store::{Expect, Store, level};

/// Maximum length of an import's name, in bytes.
const MAX_NAME_BYTES: usize = 64;

/// The batches that write a set of objects.
#[derive(Debug, Default)]
pub struct ImportBatches {
    /// In the order of a restore. The batches of one stage do not depend on each other.
    pub stages: Vec<Vec<Batch>>,
    /// The objects that the server would not store, each with the reason. They are in no batch.
    pub rejected: Vec<(ObjectKey, String)>,
}

impl ImportBatches {
    /// Encodes and orders `objects`.
    pub fn new(objects: &BTreeMap<ObjectKey, Value>) -> Result<Self, Error> {
        let mut dependencies = Dependencies::default();
        for (key, object) in objects {
            dependencies.add(key, object);
        }
        dependencies.resolve();
        let mut result = Self::default();
        let mut stages: BTreeMap<Stage, VecDeque<Planned>> = BTreeMap::new();
        for (key, object) in objects {
            // An address is reserved before its Service exists, so that no other Service can take it in between.
            let stage =
                if is_allocation(key) { Stage::Write(0) } else { dependencies.stage(text(object, "/metadata/uid")) };
            match encode_write(key, object) {
                Ok(write) => stages.entry(stage).or_default().push_back(Planned::Write(write)),
                Err(reason) => result.rejected.push((key.clone(), reason)),
            }
        }
        for stage in stages {
            let mut batches = Batches::new(BTreeMap::from([stage]), std::io::empty());
            result.stages.push(std::iter::from_fn(|| batches.next_batch().transpose()).collect::<Result<_, _>>()?);
        }
        Ok(result)
    }
}

/// Checks that the import `name` may begin in a cluster with this feature level and restore mark.
pub fn check_begin(name: &str, cluster_level: u32, mark: Option<&Value>) -> Result<(), Status> {
    if name.len() > MAX_NAME_BYTES || !name.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return Err(Status::bad_request(format!("an import's name has at most {MAX_NAME_BYTES} letters and digits")));
    }
    // The writes bypass admission, and an older proxy would serve a route without its authentication.
    if cluster_level < level::RETURNING_NODES {
        let message = format!(
            "an import needs feature level {}, and the cluster has {cluster_level}; finish the upgrade of all nodes",
            level::RETURNING_NODES
        );
        return Err(Status::new(Reason::Conflict, message));
    }
    let subject = match mark.map(import_of) {
        Some(None) => "a restore",
        Some(Some(other)) if other != name => "an import of another source or namespace",
        _ => return Ok(()),
    };
    let message = format!("{subject} is unfinished; wait for it, run it again, or run `shoal restore --abandon`");
    Err(Status::new(Reason::Conflict, message))
}

/// Rejects a deletion, and a write over another object. Returns the precondition that holds this until the commit.
pub(super) fn check_write(store: &Store, key: &ObjectKey, value: Option<&[u8]>) -> Result<Expect, Status> {
    let value = value.ok_or_else(|| Status::new(Reason::Forbidden, format!("an import cannot delete {key}")))?;
    let Some(record) = store.get(key) else { return Ok(Expect::Absent) };
    let current = parse(&record.value)?;
    let wanted = parse(value).unwrap_or_default();
    let is_same = if is_allocation(key) {
        holder(key, &current) == holder(key, &wanted)
    } else {
        text(&current, "/metadata/uid") == text(&wanted, "/metadata/uid")
    };
    if !is_same {
        return Err(Status::new(Reason::Conflict, format!("another client created {key} during the import")));
    }
    Ok(Expect::Revision(record.modified))
}

fn encode_write(key: &ObjectKey, object: &Value) -> Result<RestoreWrite, String> {
    if !may_touch(key) {
        return Err("the object is managed by the cluster".to_owned());
    }
    if (text(object, "/metadata/name"), text(object, "/metadata/namespace")) != (&*key.name, &*key.namespace) {
        return Err("the name of the object does not match its key".to_owned());
    }
    // The copy releases the encoder's spare capacity, which is many times the size of most objects.
    let value = Bytes::copy_from_slice(&encode_restored(key, object)?.value);
    Ok(RestoreWrite { key: key.clone(), value: Some(value) })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use shoal_kube::resource::id;

    #[test]
    fn import_takes_over_only_its_own_mark() {
        for (name, cluster_level, data, expected) in [
            ("a", level::OWN, None, true),
            ("a", level::OWN, Some(json!({ "import": "a" })), true),
            ("a", level::OWN, Some(json!({ "import": "b" })), false),
            ("a", level::OWN, Some(json!({})), false),
            ("a", level::OWN, Some(json!({ "namespace": "a" })), false),
            ("a", level::PROCEDURES, None, false),
            ("a b", level::OWN, None, false),
        ] {
            let mark = data.map(|data| json!({ "data": data }));
            assert_eq!(check_begin(name, cluster_level, mark.as_ref()).is_ok(), expected, "{name} {mark:?}");
        }
    }

    #[test]
    fn import_batches_put_owners_first_and_omit_unstorable_objects() {
        let config_map = |name: &str, owner: &str, data: Value| {
            let owners = json!([{ "apiVersion": "v1", "kind": "ConfigMap", "name": owner, "uid": owner }]);
            let metadata = json!({ "name": name, "namespace": "kube-system", "uid": name, "ownerReferences": owners });
            let object = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data });
            (ObjectKey::new(id::CONFIG_MAPS, "kube-system", name), object)
        };
        let objects = BTreeMap::from([
            config_map("a", "b", json!({})),
            config_map("b", "absent", json!({})),
            config_map("large", "b", json!({ "a": "x".repeat(crate::encode::MAX_OBJECT_BYTES) })),
            config_map("shoal-users", "b", json!({})),
        ]);
        let ImportBatches { stages, rejected } = ImportBatches::new(&objects).unwrap();
        assert_eq!(stages.iter().map(|stage| &*stage[0].0[0].key.name).collect::<Vec<_>>(), ["b", "a"]);
        assert_eq!(rejected.iter().map(|(key, _)| &*key.name).collect::<Vec<_>>(), ["large", "shoal-users"]);
    }
}
