//! Conversion between the version of an object that is stored and the version that a client requested.
//!
//! A stored custom object is pruned and defaulted by the schema of its own `apiVersion`, converted, and then pruned by
//! the schema of the target version, as in Kubernetes (`apiextensions-apiserver/pkg/apiserver/customresource_handler.go`).
//! Only the conversion itself is pluggable, through [`Converter`]. Stored bytes that need none of these steps are
//! passed on without a copy.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{self, BoxFuture, WeakShared};
use parking_lot::{Mutex, RwLock};
use serde_json::Value;

use crate::errors::parse;
use shoal_kube::json::text;
use shoal_kube::managed::versions::VersionConverter;
use shoal_kube::resource::Resource;
use shoal_kube::status::Status;
use shoal_store::Record;
use shoal_world::pool;

/// Limit on the objects in one batch.
pub(crate) const BATCH_OBJECTS: usize = 128;
/// A batch ends with the object that takes it over this many bytes.
const BATCH_BYTES: usize = 1 << 20;
/// Number of converted changes that are cached for other watches.
const RECENT_CHANGES: usize = BATCH_OBJECTS;
/// Size limit of a cached change, in bytes.
const RECENT_BYTES_MAX: usize = 64 << 10;

/// The version to convert to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TargetVersion {
    /// The version of the requested resource.
    Requested,
    /// Its storage version.
    Storage,
}

impl TargetVersion {
    /// The row of this version, for the requested `resource`.
    pub fn row(self, resource: &Resource) -> &Resource {
        match self {
            Self::Requested => resource,
            Self::Storage => resource.stored_row(),
        }
    }
}

/// Converts objects between the versions of a resource.
pub trait Converter: Send + Sync {
    /// Converts `objects` to the `target` version of `resource`, and returns them in the same order. Each has its own
    /// `apiVersion`, and none has that of the target. The future is dropped if the request is cancelled.
    fn convert<'a>(
        &'a self,
        resource: &'a Resource,
        target: TargetVersion,
        objects: Vec<Value>,
    ) -> BoxFuture<'a, Result<Vec<Value>, Status>>;
}

/// Converts in this process: custom resources by the strategy `None`, and built-in kinds that have two API versions.
#[derive(Debug, Clone, Copy)]
pub struct LocalConverter;

impl Converter for LocalConverter {
    fn convert<'a>(
        &'a self,
        resource: &'a Resource,
        target: TargetVersion,
        objects: Vec<Value>,
    ) -> BoxFuture<'a, Result<Vec<Value>, Status>> {
        let convert = |object| match (resource.conversion, target) {
            (Some(_), TargetVersion::Storage) => resource.to_storage(object),
            _ => target.row(resource).to_shown(object),
        };
        Box::pin(future::ready(Ok(objects.into_iter().map(convert).collect())))
    }
}

/// Runs conversions for reads and writes. Clones share the converter. In all methods `resource` is the requested one.
#[derive(Clone, shoal_model::ThreadSafe)]
pub struct Conversions(Arc<Shared>);

struct Shared {
    converter: RwLock<Arc<dyn Converter>>,
    /// Indexed by revision.
    recent: Vec<Mutex<Option<ConvertedChange>>>,
}

/// The weak references keep the addresses, by which an entry is found, from being reused.
struct ConvertedChange {
    stored: Weak<Record>,
    resource: Weak<Resource>,
    progress: Progress,
}

/// The conversion of a batch of changes. Every watch that waits for it drives it, so a stalled client delays no other.
type ChangeBatch = BoxFuture<'static, Result<Arc<[Arc<Record>]>, Status>>;

#[derive(Clone)]
enum Progress {
    /// With the index of the change in the batch.
    Running(WeakShared<ChangeBatch>, usize),
    Done(Arc<Record>),
}

impl Default for Conversions {
    fn default() -> Self {
        Self::new(Arc::new(LocalConverter))
    }
}

impl VersionConverter for Conversions {
    fn convert_all<'a>(
        &'a self,
        row: &'a Resource,
        mut objects: Vec<Value>,
    ) -> BoxFuture<'a, Result<Vec<Value>, Status>> {
        Box::pin(async move {
            self.convert(row, TargetVersion::Requested, &mut objects).await?;
            Ok(objects)
        })
    }
}

impl Conversions {
    pub fn new(converter: Arc<dyn Converter>) -> Self {
        let recent = (0..RECENT_CHANGES).map(|_| Mutex::default()).collect();
        Self(Arc::new(Shared { converter: RwLock::new(converter), recent }))
    }

    /// Replaces the converter.
    pub fn set_converter(&self, converter: Arc<dyn Converter>) {
        *self.0.converter.write() = converter;
    }

    /// Decodes a record in the requested version.
    ///
    /// # Errors
    /// `StorageReadError` if the record cannot be decoded, or the converter's error.
    pub async fn read(&self, resource: &Resource, record: &Record) -> Result<Value, Status> {
        self.convert_one(resource, TargetVersion::Requested, decode(resource, record)?).await
    }

    /// Decodes a record in the current storage version.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn read_stored(&self, resource: &Resource, record: &Record) -> Result<Value, Status> {
        self.read(resource.stored_row(), record).await
    }

    /// Converts an object from the requested to the storage version.
    ///
    /// # Errors
    /// The converter's.
    pub async fn to_storage(&self, resource: &Resource, object: Value) -> Result<Value, Status> {
        self.convert_one(resource, TargetVersion::Storage, object).await
    }

    /// Converts an object from the storage to the requested version.
    ///
    /// # Errors
    /// The converter's.
    pub async fn to_requested(&self, resource: &Resource, object: Value) -> Result<Value, Status> {
        self.convert_one(resource, TargetVersion::Requested, object).await
    }

    /// The JSON that a client gets for a record.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn present(&self, resource: &Resource, record: &Record) -> Result<Bytes, Status> {
        if !resource.needs_conversion(&record.value, record.modified) {
            return Ok(record.value.clone());
        }
        Box::pin(pool::run(record.value.len(), async { encode(&self.read(resource, record).await?) })).await
    }

    /// Replaces records by what a client gets for them, in batches. A replaced record is only fit for a response.
    ///
    /// # Errors
    /// As [`Self::read`]. Some records may have been replaced by then.
    pub async fn present_all(&self, resource: &Resource, records: &mut [Arc<Record>]) -> Result<(), Status> {
        if resource.custom().is_none() && resource.stored_as.is_none() {
            return Ok(());
        }
        Box::pin(self.present_each(resource, records.iter_mut().collect())).await
    }

    /// Like [`Self::present_all`], for recent changes: all watches of a resource share one conversion of each.
    pub(crate) async fn present_changes(
        &self,
        resource: &Arc<Resource>,
        records: Vec<&mut Arc<Record>>,
    ) -> Result<(), Status> {
        let mut waiting = Vec::new();
        let mut missing = Vec::new();
        for record in records {
            if !resource.needs_conversion(&record.value, record.modified) {
                continue;
            }
            match self.cached(resource, record) {
                Some(Progress::Done(converted)) => *record = converted,
                Some(Progress::Running(batch, index)) => match batch.upgrade() {
                    Some(batch) => waiting.push((record, batch, index)),
                    None => missing.push(record),
                },
                None => missing.push(record),
            }
        }
        if !missing.is_empty() {
            let stored = missing.iter().map(|record| Arc::clone(record)).collect();
            let batch = self.clone().convert_changes(Arc::clone(resource), stored).shared();
            for (index, record) in missing.into_iter().enumerate() {
                self.remember(resource, record, batch.downgrade().map(|batch| Progress::Running(batch, index)));
                waiting.push((record, batch.clone(), index));
            }
        }
        for (record, batch, index) in waiting {
            let converted = batch.await?;
            *record = converted.get(index).cloned().ok_or_else(|| Status::internal("a converted change is missing"))?;
        }
        Ok(())
    }

    fn convert_changes(self, resource: Arc<Resource>, stored: Vec<Arc<Record>>) -> ChangeBatch {
        Box::pin(async move {
            let mut converted = stored.clone();
            let result = self.present_each(&resource, converted.iter_mut().collect()).await;
            // A failure is not cached: the next watch tries again.
            for (stored, converted) in stored.iter().zip(&converted) {
                let is_cached = result.is_ok() && converted.value.len() <= RECENT_BYTES_MAX;
                self.remember(&resource, stored, is_cached.then(|| Progress::Done(Arc::clone(converted))));
            }
            result.map(|()| Arc::from(converted))
        })
    }

    fn remember(&self, resource: &Arc<Resource>, stored: &Arc<Record>, progress: Option<Progress>) {
        if let Some(slot) = self.slot(stored) {
            *slot.lock() = progress.map(|progress| ConvertedChange {
                stored: Arc::downgrade(stored),
                resource: Arc::downgrade(resource),
                progress,
            });
        }
    }

    fn slot(&self, record: &Record) -> Option<&Mutex<Option<ConvertedChange>>> {
        self.0.recent.get(usize::try_from(record.modified.0 % RECENT_CHANGES as u64).ok()?)
    }

    fn cached(&self, resource: &Arc<Resource>, record: &Arc<Record>) -> Option<Progress> {
        let slot = self.slot(record)?.lock();
        let entry = slot.as_ref()?;
        let is_same = entry.stored.as_ptr() == Arc::as_ptr(record) && entry.resource.as_ptr() == Arc::as_ptr(resource);
        is_same.then(|| entry.progress.clone())
    }

    /// Like [`Self::present_all`], for records that are not in one slice.
    pub(crate) async fn present_each(
        &self,
        resource: &Resource,
        mut records: Vec<&mut Arc<Record>>,
    ) -> Result<(), Status> {
        records.retain(|record| resource.needs_conversion(&record.value, record.modified));
        let mut records = records.into_iter().peekable();
        while records.peek().is_some() {
            let mut batch = Vec::new();
            let mut bytes = 0;
            while let Some(record) = records.next_if(|_| batch.len() < BATCH_OBJECTS && bytes < BATCH_BYTES) {
                bytes += record.value.len();
                batch.push(record);
            }
            pool::run(bytes, self.present_batch(resource, batch)).await?;
            if records.peek().is_some() {
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    async fn present_batch(&self, resource: &Resource, batch: Vec<&mut Arc<Record>>) -> Result<(), Status> {
        let mut objects: Vec<Value> = batch.iter().map(|record| decode(resource, record)).collect::<Result<_, _>>()?;
        self.convert(resource, TargetVersion::Requested, &mut objects).await?;
        for (record, object) in batch.into_iter().zip(objects) {
            *record = Record::copied(record.key.clone(), record.modified, encode(&object)?);
        }
        Ok(())
    }

    async fn convert_one(
        &self,
        resource: &Resource,
        target: TargetVersion,
        mut object: Value,
    ) -> Result<Value, Status> {
        if has_other_version(resource, target, &object) {
            Box::pin(self.convert(resource, target, std::slice::from_mut(&mut object))).await?;
        }
        Ok(object)
    }

    /// Converts the objects that are not in the target version yet, with one call of the converter.
    async fn convert(&self, resource: &Resource, target: TargetVersion, objects: &mut [Value]) -> Result<(), Status> {
        let mut slots: Vec<&mut Value> =
            objects.iter_mut().filter(|object| has_other_version(resource, target, object)).collect();
        if slots.is_empty() {
            return Ok(());
        }
        let converter = Arc::clone(&*self.0.converter.read());
        let results = converter.convert(resource, target, slots.iter_mut().map(|slot| slot.take()).collect()).await?;
        let row = target.row(resource);
        let failure =
            |cause: String| Status::internal(format!("failed to convert {} to {}: {cause}", row.id, row.version));
        if results.len() != slots.len() {
            return Err(failure(format!("the converter returned {} objects for {}", results.len(), slots.len())));
        }
        for (slot, mut object) in slots.into_iter().zip(results) {
            if row.custom().is_some() {
                let version = text(&object, "/apiVersion");
                if !row.is_version(version) {
                    return Err(failure(format!("the converter returned an object with apiVersion {version:?}")));
                }
                match target {
                    TargetVersion::Requested => row.rules.normalize(row, &mut object),
                    // Kubernetes applies these defaults at every read. Storing them lets reads use the bytes as they are.
                    TargetVersion::Storage => shoal_kube::default::apply(row, &mut object),
                }
            }
            *slot = object;
        }
        Ok(())
    }
}

fn has_other_version(resource: &Resource, target: TargetVersion, object: &Value) -> bool {
    if resource.custom().is_none() {
        return resource.conversion.is_some();
    }
    !target.row(resource).is_version(object.get("apiVersion").and_then(Value::as_str).unwrap_or_default())
}

/// Decodes a record in its own version.
fn decode(resource: &Resource, record: &Record) -> Result<Value, Status> {
    let mut object = parse(&record.value)?;
    resource.normalize_stored(&mut object, record.modified);
    Ok(object)
}

fn encode(object: &Value) -> Result<Bytes, Status> {
    serde_json::to_vec(object).map(Bytes::from).map_err(|error| Status::internal(error.to_string()))
}
