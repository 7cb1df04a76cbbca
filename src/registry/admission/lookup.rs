//! Uncached reads of whole collections, for decisions that few requests need.

use serde_json::Value;

use crate::errors::{parse, store_failure};
use shoal_kube::status::Status;
use shoal_model::{ObjectKey, ResourceId, Scope};
use shoal_store::Store;

/// Lists and parses the objects of `resource`. Skips an object that cannot be parsed, so that it cannot block requests.
///
/// # Errors
/// If the store cannot be read.
pub fn readable(
    store: &Store,
    resource: ResourceId,
    namespace: Option<&str>,
) -> Result<Vec<(ObjectKey, Value)>, Status> {
    Ok(each_readable(store, resource, namespace)?.collect())
}

/// Like [`readable`], but parses lazily.
pub(super) fn each_readable(
    store: &Store,
    resource: ResourceId,
    namespace: Option<&str>,
) -> Result<impl Iterator<Item = (ObjectKey, Value)> + use<>, Status> {
    let page = store.list(&Scope::resource(resource, namespace), None, None, 0);
    let records = page.map_err(|error| store_failure(&error))?.records;
    Ok(records.into_iter().filter_map(|record| Some((record.key.clone(), parse(&record.value).ok()?))))
}
