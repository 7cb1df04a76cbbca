//! Answers in Kubernetes' protobuf form. What a version of an object looks like there is remembered for a while, so that a list
//! is copied together, as one in JSON is, and an event is encoded once for all who watch.

use std::collections::HashMap;
use std::sync::Arc;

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
use shoal_store::Record;
use shoal_world::memory::Sweep;

/// The media type.
pub const MEDIA: &str = media::PROTOBUF;
/// That of a watch.
pub const WATCH: &str = "application/vnd.kubernetes.protobuf;stream=watch";
/// Objects of a list that are encoded before others get their turn.
const AT_ONCE: usize = 32;

/// Remembers the messages of JSON values, at most so many bytes of them. What was not asked for in a while is forgotten first.
/// The JSON counts too, because the store keeps neither replaced versions nor the unpacked text of pods.
pub struct ProtobufCache {
    most: usize,
    kept: Mutex<Kept>,
}

/// By the place of the JSON in memory, which is held as long as it is remembered.
type Generation = HashMap<usize, Message>;

#[derive(Default)]
struct Kept {
    young: Generation,
    old: Generation,
    young_bytes: usize,
}

#[derive(Clone)]
struct Message {
    json: Bytes,
    bytes: Bytes,
}

impl ProtobufCache {
    /// A cache of at most `most` bytes of messages and their JSON.
    pub fn new(most: usize) -> Self {
        Self { most, kept: Mutex::default() }
    }

    /// The message of an object of a resource, whose JSON is `json`.
    ///
    /// # Errors
    /// 500 where the JSON is no such object.
    pub fn message(&self, resource: &Resource, json: &Bytes) -> Result<Bytes, Status> {
        // What is another face of a stored object is made anew for each answer.
        if resource.is_converted() {
            return form::encode(resource.type_name, json).map(Bytes::from);
        }
        if let Some(known) = self.kept.lock().find(json, self.most) {
            return Ok(known);
        }
        let bytes = Bytes::from(form::encode(resource.type_name, json)?);
        self.kept.lock().keep(Message { json: json.clone(), bytes: bytes.clone() }, self.most);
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

    fn find(&mut self, json: &Bytes, most: usize) -> Option<Bytes> {
        let place = json.as_ptr() as usize;
        let is_it = |found: &&Message| found.json.len() == json.len();
        if let Some(found) = self.young.get(&place).filter(is_it) {
            return Some(found.bytes.clone());
        }
        let found = self.old.get(&place).filter(is_it)?.clone();
        let bytes = found.bytes.clone();
        self.keep(found, most);
        Some(bytes)
    }

    /// Half of the room is for what is new or was asked for again; when that is full, it becomes the old half.
    fn keep(&mut self, message: Message, most: usize) {
        let size = message.bytes.len() + message.json.len();
        if self.young_bytes + size > most / 2 {
            self.age();
        }
        if size <= most / 2 {
            self.young_bytes += size;
            self.young.insert(message.json.as_ptr() as usize, message);
        }
    }
}

/// An object in its envelope.
///
/// # Errors
/// 500 where the JSON is no object of the resource.
pub fn object(cache: &ProtobufCache, resource: &Resource, json: &Bytes) -> Result<Bytes, Status> {
    Ok(enveloped(&resource.api_version(), resource.kind, &cache.message(resource, json)?))
}

/// An object's metadata as `PartialObjectMetadata` of `api_version`, in its envelope. Custom resources have that too.
///
/// # Errors
/// 500 where the JSON has no metadata.
pub fn partial(api_version: &str, json: &[u8]) -> Result<Bytes, Status> {
    Ok(enveloped(api_version, "PartialObjectMetadata", &partial_message(json)?))
}

fn partial_message(json: &[u8]) -> Result<Bytes, Status> {
    form::partial_metadata(metadata_of(json)?.as_bytes()).map(Bytes::from)
}

fn enveloped(api_version: &str, kind: &str, message: &[u8]) -> Bytes {
    let mut whole = form::envelope(api_version, kind, message.len());
    whole.extend_from_slice(message);
    whole.into()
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
    Ok(Some(enveloped(api_version, kind, &form::encode(name, json)?)))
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
    let message = |record: &Record| cache.message(resource, &record.value);
    list_of(&resource.api_version(), &resource.list_kind, listing, message).await
}

/// A `PartialObjectMetadataList` of `api_version`.
///
/// # Errors
/// As [`list`].
pub async fn partial_list(api_version: &str, listing: &Listing) -> Result<Response<Body>, Status> {
    list_of(api_version, "PartialObjectMetadataList", listing, |record| partial_message(&record.value)).await
}

async fn list_of(
    api_version: &str,
    kind: &str,
    listing: &Listing,
    message: impl Fn(&Record) -> Result<Bytes, Status>,
) -> Result<Response<Body>, Status> {
    let metadata = form::list_metadata(list_metadata(listing).to_string().as_bytes())?;
    let mut pieces = vec![Bytes::from(metadata)];
    for records in listing.records.chunks(AT_ONCE) {
        for record in records {
            let message = message(&record.record())?;
            pieces.extend([form::item_head(message.len()).into(), message]);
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
        let values: Vec<Bytes> = (0..100).map(json).collect();
        let cache = ProtobufCache::new(2000);
        let first = cache.message(maps, &values[0]).unwrap();
        for value in &values {
            cache.message(maps, value).unwrap();
            let again = cache.message(maps, &values[0]).unwrap();
            assert_eq!(again.as_ptr(), first.as_ptr(), "asked for all the time");
            let kept = cache.kept.lock();
            let size = |all: &Generation| all.values().map(|one| one.bytes.len() + one.json.len()).sum::<usize>();
            assert!(size(&kept.young) + size(&kept.old) <= 2000);
            assert_eq!(size(&kept.young), kept.young_bytes);
        }
        assert!(cache.kept.lock().find(&values[1], 2000).is_none());
    }
}
