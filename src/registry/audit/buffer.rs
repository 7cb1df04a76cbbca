//! The bounded queue between requests and one audit sink.

use std::ops::Range;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// When a sink gets a batch, and how much can wait for it.
#[derive(Debug, Clone, Copy)]
pub struct BatchLimits {
    /// An event that does not fit into this many bytes is dropped.
    pub max_bytes: usize,
    /// A batch of this many bytes is ready at once.
    pub batch_bytes: usize,
    /// A smaller batch is ready after this time.
    pub max_wait: Duration,
}

/// Events that wait for a sink, one JSON line each. It has one consumer.
#[derive(Debug)]
pub struct EventBuffer {
    /// Kubernetes' name of the sink: `log` or `webhook`.
    pub sink: &'static str,
    limits: BatchLimits,
    state: Mutex<State>,
    changed: Notify,
    closed: CancellationToken,
    drained: CancellationToken,
}

#[derive(Debug, Default)]
struct State {
    lines: Vec<u8>,
    /// The events of anonymous requests in `lines`, and their total size.
    anonymous: Vec<Range<usize>>,
    anonymous_bytes: usize,
    /// The same in the batch that the consumer took last.
    taken_anonymous: Vec<Range<usize>>,
    dropped: u64,
    last_cause: String,
}

const FULL: &str = "the sink is too slow, and its buffer is full";
const TOO_MANY_ANONYMOUS: &str = "there are too many anonymous requests; only their events are dropped";
/// The events of anonymous requests have a budget of their own, which is this fraction of `max_bytes`.
const ANONYMOUS_DIVISOR: usize = 8;

impl EventBuffer {
    /// Creates an empty buffer.
    pub fn new(sink: &'static str, limits: BatchLimits) -> Self {
        Self {
            sink,
            limits,
            state: Mutex::default(),
            changed: Notify::new(),
            closed: CancellationToken::new(),
            drained: CancellationToken::new(),
        }
    }

    /// Appends a line that ends with a newline, or counts it as dropped. It never waits.
    pub fn push(&self, line: &[u8]) {
        self.append(line, false);
    }

    /// Like [`Self::push`], for the event of a request without valid credentials. It takes no room from other events.
    pub fn push_anonymous(&self, line: &[u8]) {
        self.append(line, true);
    }

    fn append(&self, line: &[u8], is_anonymous: bool) {
        let mut state = self.state.lock();
        let before = state.lines.len();
        let after = before + line.len();
        let (used, limit, cause) = if is_anonymous {
            (state.anonymous_bytes, self.limits.max_bytes / ANONYMOUS_DIVISOR, TOO_MANY_ANONYMOUS)
        } else {
            (before - state.anonymous_bytes, self.limits.max_bytes, FULL)
        };
        if used + line.len() > limit {
            state.dropped += 1;
            // A flood must not hide the loss of other events.
            if !is_anonymous || state.last_cause.is_empty() {
                cause.clone_into(&mut state.last_cause);
            }
            return;
        }
        if is_anonymous {
            state.anonymous.push(before..after);
            state.anonymous_bytes += line.len();
        }
        state.lines.extend_from_slice(line);
        drop(state);
        if before == 0 || (before < self.limits.batch_bytes && after >= self.limits.batch_bytes) {
            self.changed.notify_one();
        }
    }

    /// Waits for the next batch, and swaps it into `batch`, whose memory is reused. Sets no timer while the buffer is empty.
    /// Returns false if the buffer is closed and empty.
    pub async fn next_batch(&self, batch: &mut Vec<u8>) -> bool {
        batch.clear();
        batch.shrink_to(2 * self.limits.batch_bytes);
        self.wait_for_bytes(1).await;
        // The timeout only ends the wait for a full batch.
        let _ = tokio::time::timeout(self.limits.max_wait, self.wait_for_bytes(self.limits.batch_bytes)).await;
        self.take(batch);
        if batch.is_empty() && self.is_closed() {
            self.drained.cancel();
            return false;
        }
        true
    }

    /// Swaps all waiting lines into the empty `batch`.
    pub fn take(&self, batch: &mut Vec<u8>) {
        let mut state = self.state.lock();
        std::mem::swap(&mut state.lines, batch);
        state.taken_anonymous = std::mem::take(&mut state.anonymous);
        state.anonymous_bytes = 0;
    }

    /// The positions of the events of anonymous requests in the last batch, in ascending order.
    pub fn take_anonymous_ranges(&self) -> Vec<Range<usize>> {
        std::mem::take(&mut self.state.lock().taken_anonymous)
    }

    /// Counts the events in `lines`, which the sink failed to store.
    pub fn count_dropped(&self, lines: &[u8], cause: String) {
        let count = lines.split_inclusive(|byte| *byte == b'\n').count();
        let mut state = self.state.lock();
        let is_new = state.last_cause != cause;
        state.dropped += count as u64;
        state.last_cause.clone_from(&cause);
        drop(state);
        if is_new {
            tracing::warn!(sink = self.sink, %cause, "dropping audit events");
        }
    }

    /// The number of dropped events, and the cause of the last drop.
    pub fn dropped(&self) -> (u64, String) {
        let state = self.state.lock();
        (state.dropped, state.last_cause.clone())
    }

    /// Whether the node is stopping.
    pub fn is_closed(&self) -> bool {
        self.closed.is_cancelled()
    }

    /// Waits for `duration`, or until the node stops.
    pub async fn pause(&self, duration: Duration) {
        self.closed.run_until_cancelled(tokio::time::sleep(duration)).await;
    }

    /// Makes the waiting events ready, and waits until the sink has processed them.
    pub async fn close(&self) {
        self.closed.cancel();
        self.drained.cancelled().await;
    }

    async fn wait_for_bytes(&self, bytes: usize) {
        while !self.is_closed() && self.state.lock().lines.len() < bytes {
            self.closed.run_until_cancelled(self.changed.notified()).await;
        }
    }
}

/// Splits `lines` after the last line that ends within `max_bytes`, or after the first line if none does.
pub fn split_lines(lines: &[u8], max_bytes: usize) -> (&[u8], &[u8]) {
    let is_end = |byte: &u8| *byte == b'\n';
    let within = lines.get(..max_bytes).unwrap_or(lines);
    let end = within.iter().rposition(is_end).or_else(|| lines.iter().position(is_end));
    lines.split_at(end.map_or(lines.len(), |end| end + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: BatchLimits = BatchLimits { max_bytes: 8, batch_bytes: 4, max_wait: Duration::from_secs(1) };

    #[tokio::test(start_paused = true)]
    async fn audit_buffer_delays_only_a_small_batch() {
        let buffer = EventBuffer::new("log", LIMITS);
        let mut batch = Vec::new();
        for (line, wait) in [("a\n", LIMITS.max_wait), ("abc\n", Duration::ZERO)] {
            let started = tokio::time::Instant::now();
            buffer.push(line.as_bytes());
            assert!(buffer.next_batch(&mut batch).await);
            assert_eq!((&batch[..], started.elapsed()), (line.as_bytes(), wait));
        }
    }

    #[test]
    fn audit_buffer_drops_and_counts_events_beyond_its_limit() {
        let buffer = EventBuffer::new("log", LIMITS);
        ["abc\n", "abcde\n", "de\n", "f\n"].iter().for_each(|line| buffer.push(line.as_bytes()));
        let mut batch = Vec::new();
        buffer.take(&mut batch);
        assert_eq!(batch, b"abc\nde\n");
        assert_eq!(buffer.dropped(), (2, FULL.to_owned()));
    }

    #[test]
    fn audit_buffer_gives_anonymous_events_their_own_budget() {
        let buffer = EventBuffer::new("log", BatchLimits { max_bytes: 32, ..LIMITS });
        let other = format!("{}\n", "x".repeat(31));
        for _ in 0..2 {
            (0..100).for_each(|_| buffer.push_anonymous(b"a\n"));
            buffer.push(other.as_bytes());
            let mut batch = Vec::new();
            buffer.take(&mut batch);
            assert_eq!(batch, format!("a\na\n{other}").as_bytes());
            assert_eq!(buffer.take_anonymous_ranges(), [0..2, 2..4]);
        }
        assert_eq!(buffer.dropped(), (196, TOO_MANY_ANONYMOUS.to_owned()));
    }

    #[test]
    fn audit_batch_is_split_between_lines() {
        for (max_bytes, first) in [(0, "ab\n"), (3, "ab\n"), (5, "ab\n"), (6, "ab\ncd\n"), (99, "ab\ncd\n")] {
            assert_eq!(split_lines(b"ab\ncd\n", max_bytes).0, first.as_bytes(), "{max_bytes}");
        }
    }
}
