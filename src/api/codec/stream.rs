//! A watch as a stream of JSON lines, or of protobuf messages with their lengths, with bookmarks and an end.

mod frames;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use tokio::time::{Sleep, sleep};
use tokio_util::sync::CancellationToken;

pub use self::frames::FrameCache;
use self::frames::FrameSource;
use super::negotiate::{Accepted, Encoding, Shape};
use super::protobuf::{self, ProtobufCache};
use super::shapes::{TableOptions, metadata_only, table_of};
use crate::metrics::GaugeGuard;
use shoal_kube::resource::Resource;
use shoal_kube::status::Status;
use shoal_registry::{EventKind, Events, WatchEvent};
use shoal_world::{World, pool};

/// How often a quiet watch is told how far it has come.
pub const BOOKMARK_EVERY: Duration = Duration::from_mins(1);
/// How many bytes of events are gathered before they are handed to the connection.
const CHUNK_BYTES: usize = 64 << 10;

/// How a watch is streamed.
pub struct Style {
    /// Of which resource.
    pub resource: Arc<Resource>,
    /// What events carry, and how they are written.
    pub accepted: Accepted,
    /// Where objects in protobuf come from.
    pub messages: Arc<ProtobufCache>,
    /// What other watches have made of the same changes.
    pub frames: Arc<FrameCache>,
    /// How tables are wanted.
    pub table: TableOptions,
    /// Whether bookmarks are wanted.
    pub bookmarks: bool,
    /// When the watch ends.
    pub timeout: Duration,
    /// Time and randomness.
    pub world: World,
    /// Ends every watch when the process stops.
    pub stop: CancellationToken,
    /// Counts the watch while it lasts.
    pub held: GaugeGuard,
}

struct State {
    events: Events,
    style: Style,
    headers_sent: bool,
    ended: bool,
    deadline: std::pin::Pin<Box<Sleep>>,
    bookmark: std::pin::Pin<Box<Sleep>>,
}

enum Next {
    Event(WatchEvent),
    Failed(Status),
    End,
}

/// The lines of a watch.
pub fn lines(events: Events, style: Style) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static {
    let deadline = Box::pin(sleep(style.timeout));
    let bookmark = Box::pin(sleep(BOOKMARK_EVERY));
    let is_pooled = events.has_long_selector();
    let state = State { events, style, headers_sent: false, ended: false, deadline, bookmark };
    futures::stream::unfold(state, move |mut state| async move {
        let chunk = if is_pooled { Box::pin(pool::offload(state.chunk())).await? } else { state.chunk().await? };
        let _still_counted = &state.style.held;
        Some((Ok(chunk), state))
    })
}

impl State {
    /// The next lines: one event, and what can be had after it without waiting.
    async fn chunk(&mut self) -> Option<Bytes> {
        if self.ended {
            return None;
        }
        let (mut frames, mut bytes) = (Vec::new(), 0);
        let mut next = Some(self.next().await);
        while let Some(frame) = next.and_then(|found| self.framed(found)) {
            bytes += frame.len();
            frames.push(frame);
            let more = !self.ended && bytes < CHUNK_BYTES;
            next =
                more.then(|| self.events.ready()).flatten().map(|event| event.map_or_else(Next::Failed, Next::Event));
        }
        if frames.len() > 1 { Some(frames.concat().into()) } else { frames.pop() }
    }

    fn framed(&mut self, found: Next) -> Option<Bytes> {
        let frame = match found {
            Next::End => None,
            Next::Failed(status) => Some(Err(status)),
            Next::Event(event) => Some(self.frame(&event)),
        };
        self.ended = !matches!(frame, Some(Ok(_)));
        frame.map(|frame| frame.unwrap_or_else(|status| self.style.failure(&status)))
    }

    async fn next(&mut self) -> Next {
        loop {
            let bookmarks = self.style.bookmarks;
            tokio::select! {
                biased;
                () = self.style.stop.cancelled() => return Next::End,
                () = &mut self.deadline => return Next::End,
                () = &mut self.bookmark, if bookmarks => {
                    let due = self.bookmark.deadline() + BOOKMARK_EVERY;
                    self.bookmark.as_mut().reset(due);
                    if let Some(event) = self.events.bookmark() {
                        return Next::Event(event);
                    }
                }
                event = self.events.next() => {
                    return event.map_or(Next::End, |event| event.map_or_else(Next::Failed, Next::Event));
                }
            }
        }
    }

    fn frame(&mut self, event: &WatchEvent) -> Result<Bytes, Status> {
        let style = &self.style;
        let is_row = style.accepted.shape == Shape::Table && event.kind != EventKind::Bookmark;
        let no_headers = is_row && std::mem::replace(&mut self.headers_sent, true);
        let table = TableOptions { no_headers, ..style.table };
        let Some(record) = event.shared() else { return style.frame(event, table) };
        let source = FrameSource {
            record: Arc::clone(record),
            resource: Arc::clone(&style.resource),
            form: (event.kind, style.accepted, table),
            second: if is_row { style.world.clock.now().0 / 1_000_000 } else { 0 },
        };
        style.frames.get(source, || style.frame(event, table))
    }
}

impl Style {
    fn frame(&self, event: &WatchEvent, table: TableOptions) -> Result<Bytes, Status> {
        let object = event.object().clone();
        if self.accepted.encoding == Encoding::Protobuf {
            let object = match self.accepted.shape {
                Shape::Metadata => protobuf::partial(table.api_version, &object)?,
                _ => protobuf::object(&self.messages, &self.resource, &object, event.record())?,
            };
            return Ok(protobuf::event(event.kind.as_str(), &object).into());
        }
        let object = match (self.accepted.shape, event.kind) {
            (Shape::Object, _) => object,
            (Shape::Metadata, _) => metadata_only(&object, table)?,
            (Shape::Table, EventKind::Bookmark) => bookmark_table(event, &object, table.api_version),
            (Shape::Table, _) => table_of(&self.resource, &object, self.world.clock.now(), table)?,
        };
        Ok(line(event.kind.as_str(), &object))
    }

    fn failure(&self, status: &Status) -> Bytes {
        let status = status.to_value().to_string();
        let message = protobuf::plain(status.as_bytes()).ok().flatten();
        match message.filter(|_| self.accepted.encoding == Encoding::Protobuf) {
            Some(message) => protobuf::event("ERROR", &message).into(),
            None => line("ERROR", status.as_bytes()),
        }
    }
}

fn bookmark_table(event: &WatchEvent, object: &[u8], api_version: &str) -> Bytes {
    let text = String::from_utf8_lossy(object);
    let table = format!(
        r#"{{"kind":"Table","apiVersion":"{api_version}","metadata":{{"resourceVersion":"{}"}},"columnDefinitions":[],"rows":[{{"cells":[],"object":{text}}}]}}"#,
        event.revision
    );
    table.into()
}

fn line(kind: &str, object: &[u8]) -> Bytes {
    [br#"{"type":""#, kind.as_bytes(), br#"","object":"#, object, b"}\n"].concat().into()
}
