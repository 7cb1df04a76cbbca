//! JSON answers by shape: objects, their metadata alone, tables. Long lists are rendered while they are sent.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt as _;
use serde_json::{Value, json};

use super::media::list_metadata;
use super::negotiate::{Accepted, Shape};
use crate::request::body::{self, Body, Piece, Pieces};
use shoal_kube::json::{at, set};
use shoal_kube::object::managed_span;
use shoal_kube::print::{self, IncludeObject};
use shoal_kube::resource::Resource;
use shoal_kube::status::Status;
use shoal_model::Timestamp;
use shoal_registry::query::Query;
use shoal_registry::{Listing, parse};
use shoal_store::{Record, RecordHandle};
use shoal_world::pool;

/// Items that are rendered at a time. A list with no more is sent with its length.
const ITEMS_AT_ONCE: usize = 256;
/// Items that are rendered at a time go to the CPU pool if they are larger than this together. Ordinary lists stay
/// below it, so they do not wait for the pool.
const MAX_INLINE_BYTES: usize = 2 << 20;
const COMMA: Bytes = Bytes::from_static(b",");
const END: Bytes = Bytes::from_static(b"]}\n");

/// How a table, or metadata alone, is wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TableOptions {
    /// What each row carries of its object.
    pub include: IncludeObject,
    /// Leave the column definitions out (all but the first event of a watch).
    pub no_headers: bool,
    /// The `apiVersion` of the answer.
    pub api_version: &'static str,
}

impl TableOptions {
    /// What a request says.
    pub fn read(query: &Query, accepted: Accepted) -> Result<Self, Status> {
        let text = query.get("includeObject").unwrap_or_default();
        let include = IncludeObject::parse(text)
            .ok_or_else(|| Status::bad_request(format!("unrecognized includeObject value: {text:?}")))?;
        let api_version = if accepted.is_beta { "meta.k8s.io/v1beta1" } else { "meta.k8s.io/v1" };
        Ok(Self { include, no_headers: false, api_version })
    }

    /// As much of an object as its row needs.
    fn parse(self, object: &[u8]) -> Result<Value, Status> {
        if self.include == IncludeObject::Object { parse(object) } else { parse(&managed_span::strip(object)) }
    }

    fn versioned(self, mut table: Value) -> Bytes {
        set(&mut table, "apiVersion", self.api_version);
        table.to_string().into()
    }
}

/// How the objects of a list are written.
pub struct ListForm {
    /// Of which resource.
    pub resource: Arc<Resource>,
    /// What the items are.
    pub shape: Shape,
    /// For ages.
    pub now: Timestamp,
    /// For tables and metadata.
    pub with: TableOptions,
}

impl ListForm {
    /// The list as JSON.
    pub fn body(self, listing: Listing) -> Result<Body, Status> {
        let (head, records) = (Bytes::from(self.head(&listing)), listing.records);
        if self.shape == Shape::Object {
            let items = records.into_iter().flat_map(|record| [COMMA.into(), Piece::Stored(record)]).skip(1);
            return Ok(body::pieces(Pieces::new([head.into()].into_iter().chain(items).chain([END.into()]))));
        }
        if records.len() <= ITEMS_AT_ONCE {
            let mut pieces = self.items(head, &records)?;
            pieces.push(END);
            return Ok(body::pieces(Pieces::new(pieces)));
        }
        let count = records.len().div_ceil(ITEMS_AT_ONCE);
        let shared = Arc::new((self, records));
        let chunks = futures::stream::iter(0..count).then(move |nth| {
            let before = if nth == 0 { head.clone() } else { COMMA };
            let shared = Arc::clone(&shared);
            async move {
                tokio::task::yield_now().await;
                let (form, records) = &*shared;
                let records = records.chunks(ITEMS_AT_ONCE).nth(nth).unwrap_or_default();
                let render = async { form.items(before, records).map(|pieces| Bytes::from(pieces.concat())) };
                pool::run(pooled_size(records), render).await.map_err(io::Error::other)
            }
        });
        Ok(body::stream(chunks.chain(futures::stream::iter([Ok(END)]))))
    }

    /// All that comes before the first item.
    fn head(&self, listing: &Listing) -> String {
        let open = |kind: &str, version: &str, rest: &str| {
            format!(r#"{{"kind":"{kind}","apiVersion":"{version}","metadata":{},{rest}:["#, list_metadata(listing))
        };
        match self.shape {
            Shape::Object => open(&self.resource.list_kind, &self.resource.api_version(), r#""items""#),
            Shape::Metadata => open("PartialObjectMetadataList", self.with.api_version, r#""items""#),
            Shape::Table => {
                let empty = print::table(&self.resource, [], self.now, self.with.include, true, Value::Null);
                let rest = format!(r#""columnDefinitions":{},"rows""#, at(&empty, "/columnDefinitions"));
                open("Table", self.with.api_version, &rest)
            }
        }
    }

    /// `before`, then the items with commas between them.
    fn items(&self, before: Bytes, records: &[RecordHandle]) -> Result<Vec<Bytes>, Status> {
        let mut pieces = Vec::with_capacity(2 * records.len() + 2);
        pieces.push(before);
        for record in records {
            pieces.extend([self.item(&record.record())?, COMMA]);
        }
        pieces.truncate((2 * records.len()).max(1));
        Ok(pieces)
    }

    fn item(&self, record: &Record) -> Result<Bytes, Status> {
        match self.shape {
            Shape::Object => Ok(record.value.clone()),
            Shape::Metadata => metadata_only(&record.value, self.with),
            Shape::Table => {
                let object = self.with.parse(&record.value)?;
                Ok(print::table_row(&self.resource, &object, self.now, self.with.include).to_string().into())
            }
        }
    }
}

/// The size by which the rendering of `records` is assigned to the CPU pool: that of the largest part that is rendered
/// at a time, or zero if all parts are small.
pub fn pooled_size(records: &[RecordHandle]) -> usize {
    let bytes = |part: &[RecordHandle]| part.iter().map(RecordHandle::size).sum::<usize>();
    records.chunks(ITEMS_AT_ONCE).map(bytes).max().filter(|bytes| *bytes > MAX_INLINE_BYTES).unwrap_or(0)
}

/// The JSON of an object's metadata.
pub fn metadata_of(object: &[u8]) -> Result<String, Status> {
    let metadata = shoal_model::json_text::field(object, "metadata").map_err(|error| Status::internal(error.to_string()))?;
    metadata.map(str::to_owned).ok_or_else(|| Status::internal("missing field `metadata`"))
}

/// An object's metadata as `PartialObjectMetadata`.
pub fn metadata_only(object: &[u8], with: TableOptions) -> Result<Bytes, Status> {
    let (version, metadata) = (with.api_version, metadata_of(object)?);
    Ok(format!(r#"{{"kind":"PartialObjectMetadata","apiVersion":"{version}","metadata":{metadata}}}"#).into())
}

/// A table of one object.
pub fn table_of(resource: &Resource, object: &[u8], now: Timestamp, with: TableOptions) -> Result<Bytes, Status> {
    let object = with.parse(object)?;
    let metadata = json!({ "resourceVersion": object.pointer("/metadata/resourceVersion") });
    Ok(with.versioned(print::table(resource, [&object], now, with.include, !with.no_headers, metadata)))
}

/// The table of a `Scale`.
pub fn scale_table(scale: &[u8], now: Timestamp, with: TableOptions) -> Result<Bytes, Status> {
    Ok(with.versioned(print::scale_table(&parse(scale)?, now, with.include)))
}
