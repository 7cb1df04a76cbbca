//! The handlers for get, list and watch.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::components;
use super::streams::{OpenStreams, StreamHold};
use crate::codec::answer::{self, ApiResponse, Payload};
use crate::codec::compress_watch::StreamingList;
use crate::codec::negotiate::{Accepted, Encoding};
use crate::codec::protobuf::{self, ProtobufCache};
use crate::codec::shapes::TableOptions;
use crate::codec::stream::{self, FrameCache};
use crate::request::body;
use crate::request::incoming::Incoming;
use crate::request::route::RequestTarget;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_registry::options::{self, ListOptions, WatchOptions};
use shoal_registry::query::Query;
use shoal_registry::{Registry, unreadable};
use shoal_world::entropy::Entropy;

/// The minimum duration of a watch without `timeoutSeconds`.
const WATCH_AT_LEAST: Duration = Duration::from_mins(30);

/// Returns one object or subresource.
pub async fn get(registry: &Registry, target: &RequestTarget, query: &Query) -> Result<ApiResponse, Status> {
    if target.resource.id == id::COMPONENT_STATUSES {
        return Box::pin(component_statuses(registry, target)).await;
    }
    if target.subresource_name() == "scale" {
        let scale = Box::pin(registry.scale(&target.object())).await?;
        return Ok(ApiResponse::ok(Payload::Scale(scale.to_string().into())));
    }
    let version = options::revision("GetOptions", query)?;
    let (record, stale) = registry.get(&target.object(), version).await?;
    if record.value.len() > shoal_world::pool::INLINE_BYTES {
        // Until its first wait, a get runs on the task of its HTTP/2 connection, which a conversion would block.
        tokio::task::yield_now().await;
    }
    let warning = unreadable::warning(&record)?;
    let object = registry.conversions().present(&target.resource, &record).await?;
    let payload = Payload::Object(Arc::clone(&target.resource), object);
    Ok(ApiResponse { record: Some(record), ..ApiResponse::ok(payload) }.warn(stale).warn(warning))
}

/// Returns a collection.
pub async fn list(registry: &Registry, target: &RequestTarget, query: &Query) -> Result<ApiResponse, Status> {
    if target.resource.id == id::COMPONENT_STATUSES {
        return component_statuses(registry, target).await;
    }
    let options = ListOptions::from_query(query)?;
    let listing = registry.list(&target.resource, &target.namespace, &options).await?;
    let (stale, left_out) = (listing.stale, unreadable::left_out(&listing.unreadable));
    Ok(ApiResponse::ok(Payload::List(Arc::clone(&target.resource), listing)).warn(stale).warn(left_out))
}

async fn component_statuses(registry: &Registry, target: &RequestTarget) -> Result<ApiResponse, Status> {
    let resource = &target.resource;
    let listing = components::list(registry, resource).await?;
    let Some(name) = &target.name else {
        return Ok(ApiResponse::ok(Payload::List(Arc::clone(resource), listing)));
    };
    let found = listing.records.iter().find(|record| *record.key().name == **name);
    let found = found.ok_or_else(|| Status::not_found("", resource.id.plural, name))?;
    Ok(ApiResponse::ok(Payload::Object(Arc::clone(resource), found.record().value.clone())))
}

/// The negotiated form of watch events, and the caches that all watches share.
pub struct WatchEncoding {
    /// The encoding and the shape.
    pub accepted: Accepted,
    /// The options of the table shape.
    pub table: TableOptions,
    /// Objects in protobuf.
    pub messages: Arc<ProtobufCache>,
    /// Encoded events.
    pub frames: Arc<FrameCache>,
}

/// Starts a watch.
pub async fn watch(
    registry: &Registry,
    streams: &OpenStreams,
    target: &RequestTarget,
    incoming: Incoming,
    encoding: WatchEncoding,
) -> Result<ApiResponse, Status> {
    let options = WatchOptions::from_query(&incoming.query)?;
    let StreamHold { share, gauge, stop, closing, .. } = streams.hold(&incoming)?;
    let events = registry.watch(&target.resource, &target.namespace, target.name.as_deref(), &options).await?;
    let stale = events.stale;
    let WatchEncoding { accepted, table, messages, frames } = encoding;
    let style = stream::Style {
        resource: Arc::clone(&target.resource),
        accepted,
        messages,
        frames,
        table,
        bookmarks: options.bookmarks,
        timeout: timeout(&options, &*registry.world().entropy),
        world: registry.world().clone(),
        stop,
        held: gauge,
    };
    let media = if accepted.encoding == Encoding::Protobuf { protobuf::WATCH } else { "application/json" };
    let lines = futures::StreamExt::map(stream::lines(events, style), move |line: io::Result<Bytes>| {
        let _held = &share;
        line
    });
    let lines = futures::StreamExt::take_until(lines, closing.cancelled_owned());
    let mut response = answer::typed(media, body::stream(lines));
    if options.initial_events == Some(true) {
        response.extensions_mut().insert(StreamingList);
    }
    Ok(ApiResponse::ok(Payload::Whole(response)).warn(stale))
}

fn timeout(options: &WatchOptions, entropy: &dyn Entropy) -> Duration {
    if options.timeout_seconds > 0 {
        return Duration::from_secs(options.timeout_seconds.min(86_400));
    }
    let mut bytes = [0u8; 2];
    entropy.fill(&mut bytes);
    WATCH_AT_LEAST + Duration::from_secs(u64::from(u16::from_le_bytes(bytes)) % WATCH_AT_LEAST.as_secs())
}
