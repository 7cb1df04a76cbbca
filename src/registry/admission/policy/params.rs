//! Reads the parameters of a binding from the local replica, and caches them until their collection changes.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use serde_json::Value;

use crate::admission::request::AdmissionRequest;
use crate::errors::store_failure;
use crate::options::Selection;
use crate::select::selected;
use shoal_kube::resource::Resource;
use shoal_kube::status::Status;
use shoal_model::selector::LabelSelector;
use shoal_model::{ResourceName, Scope};
use shoal_policy::definition::ParamRef;
use shoal_store::{CollectionVersion, Record};
use shoal_world::pool;

/// Maximum number of objects that a binding's selector may select.
const MAX_PARAMS: usize = 1000;
/// Maximum size of those objects together, in bytes of JSON. The users of a namespace can create them, and each request
/// decodes them unless they are cached.
const MAX_SELECTED_BYTES: usize = 8 << 20;
/// Maximum number of namespaces whose parameters one binding caches.
const MAX_CACHED_NAMESPACES: usize = 256;
/// Maximum size of the parameters that one binding caches, in bytes of JSON.
const MAX_CACHED_BYTES: usize = 2 << 20;

/// The parameters of one version of a binding, by namespace.
#[derive(Default)]
pub(super) struct ParamCache(Mutex<BTreeMap<String, CachedParams>>);

struct CachedParams {
    /// A changed definition or `paramKind` gives another resource. The reference keeps its address from being reused.
    resource: Weak<Resource>,
    version: CollectionVersion,
    bytes: usize,
    params: Arc<[Value]>,
}

impl ParamCache {
    /// Returns the objects of `resource` that `reference` selects for a request in `namespace`.
    ///
    /// # Errors
    /// If the reference is invalid, if the objects cannot be read, or if there are none and the binding requires one.
    pub async fn get(
        &self,
        request: &AdmissionRequest<'_>,
        namespace: &str,
        resource: &Arc<Resource>,
        reference: &ParamRef,
    ) -> Result<Arc<[Value]>, String> {
        let (namespace, labels) = reference.resolve(resource.namespaced, namespace)?;
        // The version is read before the objects, so a write in between invalidates the entry.
        let version = request.store.collection_version(&ResourceName::from(resource.storage()), namespace);
        let cached = self.0.lock().get(namespace).and_then(|cached| {
            let is_current = cached.version == version && cached.resource.as_ptr() == Arc::as_ptr(resource);
            is_current.then(|| Arc::clone(&cached.params))
        });
        let params = if let Some(params) = cached {
            params
        } else {
            let read = Box::pin(read(request, resource, namespace, &reference.name, labels));
            let (params, bytes) = read.await.map_err(|status| status.message)?;
            // Events are not in the log, so their collection has no version.
            if !request.store.of(resource.storage()).is_off_the_log() {
                let resource = Arc::downgrade(resource);
                self.insert(namespace, CachedParams { resource, version, bytes, params: Arc::clone(&params) });
            }
            params
        };
        reference.check_found(&params).map(|()| params)
    }

    fn insert(&self, namespace: &str, entry: CachedParams) {
        let mut cache = self.0.lock();
        cache.insert(namespace.to_owned(), entry);
        while cache.len() > MAX_CACHED_NAMESPACES
            || cache.values().map(|cached| cached.bytes).sum::<usize>() > MAX_CACHED_BYTES
        {
            cache.pop_first();
        }
    }
}

/// Returns the object `name`, or else the objects with `labels`, and their size in bytes.
async fn read(
    request: &AdmissionRequest<'_>,
    resource: &Resource,
    namespace: &str,
    name: &str,
    labels: &LabelSelector,
) -> Result<(Arc<[Value]>, usize), Status> {
    let records = if name.is_empty() {
        pool::offload(async { select(request, resource, namespace, labels) }).await?
    } else {
        Vec::from_iter(request.store.of(resource.storage()).get(&resource.key(namespace, name)))
    };
    let bytes = records.iter().map(|record| record.value.len()).sum();
    let decode = async {
        let mut params = Vec::with_capacity(records.len());
        for record in &records {
            params.push(request.conversions.read(resource, record).await?);
        }
        Ok((params.into(), bytes))
    };
    pool::run(bytes, decode).await
}

fn select(
    request: &AdmissionRequest<'_>,
    resource: &Resource,
    namespace: &str,
    labels: &LabelSelector,
) -> Result<Vec<Arc<Record>>, Status> {
    let selection = Selection { labels: labels.clone(), ..Selection::default() };
    let scope = Scope::resource(resource.storage(), Some(namespace));
    let mut records = Vec::new();
    let mut bytes = 0;
    let scanned = request.store.of(resource.storage()).scan(&scope, |record| {
        let has_capacity = records.len() <= MAX_PARAMS && bytes <= MAX_SELECTED_BYTES;
        // An object whose labels cannot be decoded is not selected, so that it cannot block requests.
        if has_capacity && selected(resource, &selection, &record) == Ok(true) {
            bytes += record.value.len();
            records.push(record);
        }
    });
    scanned.map_err(|error| store_failure(&error))?;
    if records.len() > MAX_PARAMS {
        return Err(Status::bad_request(format!("paramRef.selector selects more than {MAX_PARAMS} objects")));
    }
    if bytes > MAX_SELECTED_BYTES {
        return Err(Status::bad_request(format!("paramRef.selector selects more than {MAX_SELECTED_BYTES} bytes")));
    }
    Ok(records)
}
