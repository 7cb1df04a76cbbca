//! Plugin configuration, compiled once per change.
//!
//! Every read compares the cached form with the collection's version in the local replica. The result is therefore exactly as
//! new as the replica that evaluates the write, and there is no watch or background task that could lag or stall.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;

use crate::errors::{parse, store_failure};
use shoal_kube::status::Status;
use shoal_model::{ResourceId, ResourceName, Revision, Scope};
use shoal_store::{CollectionVersion, Store};

/// Maximum number of namespaces that one projection caches.
const MAX_NAMESPACES: usize = 10_000;

/// The compiled form of the objects of one resource. Use an instance with only one store.
pub struct ConfigProjection<T> {
    resource: ResourceId,
    resource_name: ResourceName,
    compile: Box<dyn Fn(Value) -> Option<T> + Send + Sync>,
    /// Each namespace has its own lock, which is held while it compiles: concurrent requests share one compilation.
    namespaces: Mutex<BTreeMap<Box<str>, Arc<Mutex<CachedCollection<T>>>>>,
}

struct CachedCollection<T> {
    version: CollectionVersion,
    objects: CompiledObjects<T>,
}

/// The compiled objects of one namespace, ordered by name. Cheap to clone.
pub struct CompiledObjects<T>(Option<Arc<[CompiledObject<T>]>>);

struct CompiledObject<T> {
    name: Arc<str>,
    revision: Revision,
    /// `None` if the object cannot be parsed or is irrelevant. It is remembered so that it is not compiled again.
    value: Option<Arc<T>>,
}

impl<T> ConfigProjection<T> {
    /// `compile` runs once for each version of an object, and returns `None` to ignore the object.
    pub fn new(resource: ResourceId, compile: impl Fn(Value) -> Option<T> + Send + Sync + 'static) -> Self {
        Self { resource, resource_name: resource.into(), compile: Box::new(compile), namespaces: Mutex::default() }
    }

    /// The current objects of `namespace`, which is empty for a cluster-scoped resource. Allocates only after a change.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn get(&self, store: &Store, namespace: &str) -> Result<CompiledObjects<T>, Status> {
        // The version is read before the objects. A write in between leaves objects that are newer than their version, which
        // the next call detects.
        let version = store.collection_version(&self.resource_name, namespace);
        if version.is_empty() {
            return Ok(CompiledObjects(None));
        }
        let slot = self.slot(store, namespace);
        let mut cached = slot.lock();
        if cached.version != version {
            let objects = self.recompile(store, namespace, &cached.objects)?;
            *cached = CachedCollection { version, objects };
        }
        Ok(cached.objects.clone())
    }

    fn slot(&self, store: &Store, namespace: &str) -> Arc<Mutex<CachedCollection<T>>> {
        let mut namespaces = self.namespaces.lock();
        if let Some(slot) = namespaces.get(namespace) {
            return Arc::clone(slot);
        }
        // Sweeping whenever the size has doubled frees the entries of deleted namespaces at a low amortized cost.
        if namespaces.len().is_power_of_two() {
            namespaces.retain(|known, _| !store.collection_version(&self.resource_name, known).is_empty());
        }
        if namespaces.len() >= MAX_NAMESPACES {
            namespaces.pop_first();
        }
        let empty = CachedCollection { version: CollectionVersion::default(), objects: CompiledObjects(None) };
        Arc::clone(namespaces.entry(namespace.into()).or_insert(Arc::new(Mutex::new(empty))))
    }

    fn recompile(
        &self,
        store: &Store,
        namespace: &str,
        old: &CompiledObjects<T>,
    ) -> Result<CompiledObjects<T>, Status> {
        let page = store.list(&Scope::resource(self.resource, Some(namespace)), None, None, 0);
        let records = page.map_err(|error| store_failure(&error))?.records;
        let objects = records.iter().map(|record| {
            let value = match old.entry(&record.key.name) {
                Some(known) if known.revision == record.modified => known.value.clone(),
                _ => parse(&record.value).ok().and_then(&self.compile).map(Arc::new),
            };
            CompiledObject { name: Arc::clone(&record.key.name), revision: record.modified, value }
        });
        Ok(CompiledObjects(Some(objects.collect())))
    }
}

impl<T> CompiledObjects<T> {
    /// The objects with their names.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &T)> {
        self.entries().iter().filter_map(|entry| Some((&*entry.name, entry.value.as_deref()?)))
    }

    /// The object called `name`.
    pub fn get(&self, name: &str) -> Option<&T> {
        self.entry(name)?.value.as_deref()
    }

    fn entry(&self, name: &str) -> Option<&CompiledObject<T>> {
        let entries = self.entries();
        entries.get(entries.binary_search_by(|entry| (*entry.name).cmp(name)).ok()?)
    }

    fn entries(&self) -> &[CompiledObject<T>] {
        self.0.as_deref().unwrap_or_default()
    }
}

impl<T> Clone for CompiledObjects<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}
