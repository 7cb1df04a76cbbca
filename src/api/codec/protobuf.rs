//! Answers in Kubernetes' protobuf form. What a version of an object looks like there is remembered for a while, so that a list
//! is copied together, as one in JSON is, and an event is encoded once for all who watch.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use http::Response;
use parking_lot::Mutex;

use super::media::{self, list_metadata};
use super::shapes::metadata_of;
use crate::request::body::{self, Body, Pieces};
use shoal_kube::protobuf as form;
use shoal_kube::resource::Resource;
use shoal_kube::status::Status;
use shoal_registry::Listing;
use shoal_store::{Record, RecordHandle};
use shoal_world::memory::Sweep;

/// The media type.
pub const MEDIA: &str = media::PROTOBUF;
/// That of a watch.
pub const WATCH: &str = "application/vnd.kubernetes.protobuf;stream=watch";
/// Objects of a list that are encoded before others get their turn.
const AT_ONCE: usize = 128;
/// The memory of a cache entry besides its message, including the allocation of a dropped record.
const ENTRY_BYTES: usize = 320;

/// Caches the messages of stored versions, up to a number of bytes. It holds neither the versions nor their JSON.
pub struct ProtobufCache {
    most: usize,
    kept: Mutex<Kept>,
}

/// By the address of the version.
type Generation = HashMap<usize, Message>;

#[derive(Default)]
struct Kept {
    young: Generation,
    old: Generation,
    young_bytes: usize,
}

struct Message {
    /// Prevents the reuse of the address.
    _version: Weak<dyn Send + Sync>,
    bytes: Bytes,
}

impl ProtobufCache {
    /// A cache of at most `most` bytes.
    pub fn new(most: usize) -> Self {
        Self { most, kept: Mutex::default() }
    }

    /// A version of an object of `resource`, as an item of a list.
    fn item(&self, resource: &Resource, version: &RecordHandle) -> Result<Bytes, Status> {
        // A converted record exists only for one response.
        if resource.is_converted() {
            return encode_item(resource.type_name, &version.record().value);
        }
        match version {
            RecordHandle::Whole(record) => self.cached(record, || encode_item(resource.type_name, &record.value)),
            RecordHandle::Packed(packed) => self.cached(packed, || encode_item(resource.type_name, &packed.json())),
        }
    }

    fn cached<T: Send + Sync + 'static>(
        &self,
        version: &Arc<T>,
        encode: impl FnOnce() -> Result<Bytes, Status>,
    ) -> Result<Bytes, Status> {
        let address = Arc::as_ptr(version).addr();
        if let Some(known) = self.kept.lock().find(address, self.most) {
            return Ok(known);
        }
        let bytes = encode()?;
        let weak: Weak<T> = Arc::downgrade(version);
        self.kept.lock().keep(address, Message { _version: weak, bytes: bytes.clone() }, self.most);
        Ok(bytes)
    }
}

/// A message that was not asked for between two sweeps is dropped.
impl Sweep for ProtobufCache {
    fn sweep(&self) {
        let unused = self.kept.lock().age();
        drop(unused);
    }
}

impl Kept {
    /// Makes the young half the old one, and returns the former old half.
    fn age(&mut self) -> Generation {
        self.young_bytes = 0;
        std::mem::replace(&mut self.old, std::mem::take(&mut self.young))
    }

    fn find(&mut self, address: usize, most: usize) -> Option<Bytes> {
        if let Some(found) = self.young.get(&address) {
            return Some(found.bytes.clone());
        }
        let found = self.old.remove(&address)?;
        let bytes = found.bytes.clone();
        self.keep(address, found, most);
        Some(bytes)
    }

    /// Half of the room is for what is new or was asked for again; when that is full, it becomes the old half.
    fn keep(&mut self, address: usize, message: Message, most: usize) {
        let size = message.bytes.len() + ENTRY_BYTES;
        if self.young_bytes + size > most / 2 {
            self.age();
        }
        if size <= most / 2 {
            self.young_bytes += size;
            self.young.insert(address, message);
        }
    }
}

/// An object in its envelope. It is cached only if `json` is the value of `record`.
///
/// # Errors
/// 500 where the JSON is no object of the resource.
pub fn object(
    cache: &ProtobufCache,
    resource: &Resource,
    json: &Bytes,
    record: Option<&Arc<Record>>,
) -> Result<Bytes, Status> {
    let item = match record.filter(|record| record.value.as_ptr_range() == json.as_ptr_range()) {
        Some(record) => cache.item(resource, &RecordHandle::from(Arc::clone(record)))?,
        None => encode_item(resource.type_name, json)?,
    };
    Ok(form::enveloped(&resource.api_version(), resource.kind, &item).into())
}

/// An object's metadata as `PartialObjectMetadata` of `api_version`, in its envelope. Custom resources have that too.
///
/// # Errors
/// 500 where the JSON has no metadata.
pub fn partial(api_version: &str, json: &[u8]) -> Result<Bytes, Status> {
    Ok(form::enveloped(api_version, "PartialObjectMetadata", &partial_item(json)?).into())
}

fn partial_item(json: &[u8]) -> Result<Bytes, Status> {
    Ok(form::item(&form::partial_metadata(metadata_of(json)?.as_bytes())?).into())
}

fn encode_item(type_name: &str, json: &[u8]) -> Result<Bytes, Status> {
    Ok(form::item(&form::encode(type_name, json)?).into())
}

#[derive(serde::Deserialize)]
struct TypeMeta<'a> {
    #[serde(rename = "apiVersion")]
    api_version: &'a str,
    kind: &'a str,
}

/// Whatever the JSON says that it is, in its envelope; `None` where that has no form in protobuf.
///
/// # Errors
/// 500 where it is not what it says.
pub fn plain(json: &[u8]) -> Result<Option<Bytes>, Status> {
    let Ok(TypeMeta { api_version, kind }) = serde_json::from_slice(json) else { return Ok(None) };
    let Some(name) = form::type_of(api_version, kind) else { return Ok(None) };
    Ok(Some(form::enveloped(api_version, kind, &encode_item(name, json)?).into()))
}

/// A list. Others get their turn while it is encoded.
///
/// # Errors
/// 500 where an object of it cannot be encoded.
pub async fn list(
    cache: &ProtobufCache,
    resource: &Arc<Resource>,
    listing: &Listing,
) -> Result<Response<Body>, Status> {
    let item = |version: &RecordHandle| cache.item(resource, version);
    list_of(&resource.api_version(), &resource.list_kind, listing, item).await
}

/// A `PartialObjectMetadataList` of `api_version`.
///
/// # Errors
/// As [`list`].
pub async fn partial_list(api_version: &str, listing: &Listing) -> Result<Response<Body>, Status> {
    list_of(api_version, "PartialObjectMetadataList", listing, |version| partial_item(&version.record().value)).await
}

async fn list_of(
    api_version: &str,
    kind: &str,
    listing: &Listing,
    item: impl Fn(&RecordHandle) -> Result<Bytes, Status>,
) -> Result<Response<Body>, Status> {
    let metadata = form::list_metadata(list_metadata(listing).to_string().as_bytes())?;
    let mut pieces = vec![Bytes::from(metadata)];
    for records in listing.records.chunks(AT_ONCE) {
        for record in records {
            pieces.push(item(record)?);
        }
        tokio::task::yield_now().await;
    }
    let length = pieces.iter().map(Bytes::len).sum();
    pieces.insert(0, form::envelope(api_version, kind, length).into());
    Ok(media::typed(MEDIA, body::pieces(Pieces::new(pieces))))
}

/// An event of a watch, with its length before it.
pub fn event(kind: &str, object: &[u8]) -> Vec<u8> {
    let event = form::watch_event(kind, object);
    let length = u32::try_from(event.len()).unwrap_or(u32::MAX);
    [&length.to_be_bytes()[..], &event].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_kube::catalog::Catalog;
    use shoal_kube::resource::id;

    #[test]
    fn what_was_asked_for_lately_is_remembered_within_the_bound() {
        let catalog = Catalog::built_in();
        let maps = catalog.by_id(id::CONFIG_MAPS).unwrap();
        let json = |n: usize| Bytes::from(format!(r#"{{"metadata":{{"name":"{n:0>100}"}}}}"#));
        let record = |n: usize| Record::copied(maps.key("default", "a"), shoal_model::Revision(1), json(n));
        let records: Vec<Arc<Record>> = (0..100).map(record).collect();
        let cache = ProtobufCache::new(4000);
        let item = |record: &Arc<Record>| cache.item(maps, &RecordHandle::Whole(Arc::clone(record))).unwrap();
        let first = item(&records[0]);
        for record in &records {
            item(record);
            assert_eq!(item(&records[0]).as_ptr(), first.as_ptr(), "asked for all the time");
            assert_eq!(Arc::strong_count(record), 1);
            let kept = cache.kept.lock();
            let size = |all: &Generation| all.values().map(|one| one.bytes.len() + ENTRY_BYTES).sum::<usize>();
            assert!(size(&kept.young) + size(&kept.old) <= 4000);
            assert_eq!(size(&kept.young), kept.young_bytes);
        }
        assert!(cache.kept.lock().find(Arc::as_ptr(&records[1]).addr(), 4000).is_none());
        // A new record must not get the message of a dropped one.
        for n in 0..10 {
            assert_eq!(item(&record(n)), encode_item(maps.type_name, &json(n)).unwrap());
        }
    }
}
