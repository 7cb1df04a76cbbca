//! Records OpenTelemetry spans of a request and of the work that follows from it.
//!
//! A span finds its trace through the causal ID, which already travels with every commit and command. The sampling
//! decision, the trace ID and the ID of the request's span are functions of it, so all nodes agree without a message.
//! Only the node that received a `traceparent` header knows the client's trace.
//!
//! Like the log, the tracer belongs to the process. Until [`install`] is called, a span costs one atomic load.

mod encoding;

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::Notify;

pub use encoding::export_request;
use encoding::{AttributeValue, SpanKind, SpanRecord};
use shoal_model::Timestamp;
use shoal_world::World;
use shoal_world::clock::Clock;

/// The sampling rate that selects every request.
pub const SAMPLE_ALL: u32 = 1_000_000;
/// Finished spans that wait for the exporter. Further spans are dropped and counted.
const MAX_QUEUED_SPANS: usize = 8_192;
/// The most recent requests with a `traceparent` whose follow-up work joins the client's trace.
const MAX_JOINED_TRACES: usize = 4_096;
/// Longer attribute values are truncated.
const MAX_ATTRIBUTE_BYTES: usize = 256;

static TRACER: OnceLock<Tracer> = OnceLock::new();

/// Samples traces and queues their spans.
pub struct Tracer {
    samples_per_million: u32,
    clock: Arc<dyn Clock>,
    next_span: AtomicU64,
    /// By causal ID, which rises with time.
    joined: Mutex<BTreeMap<u64, TraceParent>>,
    /// Encoded `Span` messages.
    queue: Mutex<VecDeque<Vec<u8>>>,
    queued: Notify,
    overflowed: AtomicU64,
}

/// A step that is being timed. It ends when it is dropped, and does nothing if its trace is not sampled.
#[must_use]
pub struct TraceSpan(Option<Box<(&'static Tracer, SpanRecord)>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct TraceParent {
    trace: u128,
    /// 0 if the request's span is the root.
    span: u64,
}

/// Turns tracing on for this process. Later calls return the first tracer.
pub fn install(samples_per_million: u32, world: &World) -> &'static Tracer {
    TRACER.get_or_init(|| Tracer::new(samples_per_million, world))
}

/// Begins a step of the request `cause`. 0 is no request, and is never traced.
pub fn span(cause: u64, name: &str) -> TraceSpan {
    TraceSpan(TRACER.get().and_then(|tracer| {
        let mut record = request_record(cause, name, tracer.context(cause)?, tracer.clock.now());
        record.kind = SpanKind::Internal;
        record.parent = record.id;
        record.id = mix(tracer.next_span.fetch_add(1, Ordering::Relaxed)).max(1);
        Some(Box::new((tracer, record)))
    }))
}

/// The span of the request itself, which is the parent of its steps. `name` is called only if it is sampled.
pub fn request_span(cause: u64, started: Timestamp, name: impl FnOnce() -> String) -> TraceSpan {
    TraceSpan(TRACER.get().and_then(|tracer| {
        let context = tracer.context(cause)?;
        Some(Box::new((tracer, request_record(cause, &name(), context, started))))
    }))
}

/// Adds the request `cause` to the client's trace, if `traceparent` returns a valid header with the sampled flag.
pub fn join<'a>(cause: u64, traceparent: impl FnOnce() -> &'a str) {
    let Some(tracer) = TRACER.get() else { return };
    let Some(parent) = TraceParent::parse_sampled(traceparent()) else { return };
    let mut joined = tracer.joined.lock();
    if joined.len() >= MAX_JOINED_TRACES {
        joined.pop_first();
    }
    joined.insert(cause, parent);
}

impl Tracer {
    /// Waits until a span is queued. Cancel-safe.
    pub async fn wait_for_spans(&self) {
        while self.queue.lock().is_empty() {
            self.queued.notified().await;
        }
    }

    /// Removes the oldest spans from the queue, for [`export_request`].
    pub fn take(&self, max: usize) -> Vec<Vec<u8>> {
        let mut queue = self.queue.lock();
        let count = max.min(queue.len());
        queue.drain(..count).collect()
    }

    /// The number of spans that were dropped because the queue was full.
    pub fn overflowed(&self) -> u64 {
        self.overflowed.load(Ordering::Relaxed)
    }

    fn new(samples_per_million: u32, world: &World) -> Self {
        let mut seed = [0; 8];
        world.entropy.fill(&mut seed);
        Self {
            samples_per_million,
            clock: Arc::clone(&world.clock),
            next_span: AtomicU64::new(u64::from_le_bytes(seed).rotate_left(32)),
            joined: Mutex::default(),
            queue: Mutex::default(),
            queued: Notify::new(),
            overflowed: AtomicU64::new(0),
        }
    }

    /// The trace of a request, if it is sampled.
    fn context(&self, cause: u64) -> Option<TraceParent> {
        let is_sampled = cause != 0 && mix(cause) % u64::from(SAMPLE_ALL) < u64::from(self.samples_per_million);
        // Collectors sample by the low bits of a trace ID, so the sequential causal ID is the high half.
        let own = TraceParent { trace: (u128::from(cause) << 64) | u128::from(mix(!cause)), span: 0 };
        self.joined.lock().get(&cause).copied().or(is_sampled.then_some(own))
    }

    fn push(&self, span: Vec<u8>) {
        let mut queue = self.queue.lock();
        if queue.len() >= MAX_QUEUED_SPANS {
            self.overflowed.fetch_add(1, Ordering::Relaxed);
            return;
        }
        queue.push_back(span);
        self.queued.notify_one();
    }
}

impl TraceSpan {
    /// Adds an attribute, unless it is empty. Pass names only: no object content, header or error message.
    pub fn with(mut self, key: &'static str, value: &dyn Display) -> Self {
        if let Some(open) = &mut self.0 {
            let mut text = value.to_string();
            text.truncate(text.floor_char_boundary(MAX_ATTRIBUTE_BYTES));
            if !text.is_empty() {
                open.1.attributes.push((key, AttributeValue::Text(text)));
            }
        }
        self
    }

    /// Adds an integer attribute.
    pub fn with_number(mut self, key: &'static str, value: u64) -> Self {
        if let Some(open) = &mut self.0 {
            open.1.attributes.push((key, AttributeValue::Integer(value)));
        }
        self
    }

    /// Ends the span, with the status `ERROR` if `has_failed`.
    pub fn end(mut self, has_failed: bool) {
        if let Some(open) = &mut self.0 {
            open.1.has_failed = has_failed;
        }
    }
}

impl Drop for TraceSpan {
    fn drop(&mut self) {
        if let Some((tracer, record)) = self.0.as_deref() {
            tracer.push(record.encode(tracer.clock.now()));
        }
    }
}

impl TraceParent {
    /// Parses a header of <https://www.w3.org/TR/trace-context/>. `None` if it is invalid or lacks the sampled flag.
    fn parse_sampled(header: &str) -> Option<Self> {
        let mut parts = header.split('-');
        let mut field = |digits: usize| {
            let is_hex = |part: &&str| part.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
            u128::from_str_radix(parts.next().filter(|part| part.len() == digits).filter(is_hex)?, 16).ok()
        };
        let (version, trace, span, flags) = (field(2)?, field(32)?, field(16)?, field(2)?);
        // A later version may append fields.
        let is_complete = version != 0 || parts.next().is_none();
        let is_valid = version != 0xff && is_complete && trace != 0 && span != 0;
        (is_valid && flags & 1 == 1).then_some(Self { trace, span: span as u64 })
    }
}

fn request_record(cause: u64, name: &str, context: TraceParent, started: Timestamp) -> SpanRecord {
    SpanRecord {
        trace: context.trace,
        id: cause,
        parent: context.span,
        name: name.to_owned(),
        kind: SpanKind::Server,
        started,
        attributes: vec![("shoal.cause", AttributeValue::Text(format!("{cause:016x}")))],
        has_failed: false,
    }
}

/// The finalizer of SplitMix64, a bijection that spreads sequential numbers evenly. All releases must use the same one.
fn mix(number: u64) -> u64 {
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_world::clock::SystemClock;
    use shoal_world::disk::real::RealDisk;
    use shoal_world::entropy::SeededEntropy;

    fn tracer(samples_per_million: u32) -> Tracer {
        let entropy = Arc::new(SeededEntropy::new(1));
        let world =
            World { clock: Arc::new(SystemClock), entropy, disk: Arc::new(RealDisk), tasks: Default::default() };
        Tracer::new(samples_per_million, &world)
    }

    #[test]
    fn trace_sampling_follows_the_rate() {
        for (rate, expected) in [(0, 0..=0), (100_000, 900..=1_100), (SAMPLE_ALL, 10_000..=10_000)] {
            let tracer = tracer(rate);
            let sampled = (0..=10_000).filter(|cause| tracer.context(*cause).is_some()).count();
            assert!(expected.contains(&sampled), "{rate}: {sampled}");
        }
    }

    #[test]
    fn trace_queue_drops_and_counts_beyond_its_limit() {
        let tracer = tracer(0);
        (0..MAX_QUEUED_SPANS + 3).for_each(|_| tracer.push(Vec::new()));
        assert_eq!(tracer.overflowed(), 3);
        assert_eq!([tracer.take(2).len(), tracer.take(usize::MAX).len()], [2, MAX_QUEUED_SPANS - 2]);
    }

    #[test]
    fn traceparent_must_be_valid_and_sampled() {
        let (trace, span) = ("0000000000000000000000000000000a", "000000000000000b");
        for (header, is_accepted) in [
            (format!("00-{trace}-{span}-01"), true),
            (format!("00-{trace}-{span}-03"), true),
            (format!("01-{trace}-{span}-01-later"), true),
            (format!("00-{trace}-{span}-00"), false),
            (format!("00-{trace}-{span}-01-later"), false),
            (format!("ff-{trace}-{span}-01"), false),
            (format!("00-{}-{span}-01", trace.to_uppercase()), false),
            (format!("00-{trace}-0000000000000000-01"), false),
            (format!("00-{trace}-+00000000000000b-01"), false),
            (format!("00-{span}-{span}-01"), false),
            (String::new(), false),
        ] {
            let expected = is_accepted.then_some(TraceParent { trace: 10, span: 11 });
            assert_eq!(TraceParent::parse_sampled(&header), expected, "{header}");
        }
    }
}
