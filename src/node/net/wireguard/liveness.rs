//! Decides when to probe a path, and whether it works.

use std::time::Duration;

/// Consecutive probes without a reply after which a path is down. Probes are counted, not seconds, so that a stall of
/// this process is not taken for a fault.
const MAX_MISSES: u32 = 4;
/// Consecutive replies after which a path may replace one that works.
const STABLE_REPLIES: u32 = 3;
const RETRY: Duration = Duration::from_secs(1);
const FAST_RETRY: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Verdict {
    #[default]
    Unknown,
    Up,
    Down,
}

/// The probe state of one path.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    verdict: Verdict,
    misses: u32,
    replies: u32,
    is_urgent: bool,
    last_probe: Option<Duration>,
}

impl Liveness {
    /// For a path that an earlier process established.
    pub fn presumed_up() -> Self {
        Self { verdict: Verdict::Up, ..Self::default() }
    }

    /// When the next probe is due. `interval` applies while the verdict is not in question.
    pub fn due(&self, interval: Duration) -> Duration {
        let delay = match self.misses {
            0..=MAX_MISSES if self.is_urgent => FAST_RETRY,
            1..=MAX_MISSES => RETRY,
            _ => interval,
        };
        self.last_probe.map_or(Duration::ZERO, |last| last + delay)
    }

    /// Whether to send a probe now.
    pub fn poll(&mut self, interval: Duration, now: Duration) -> bool {
        if now < self.due(interval) {
            return false;
        }
        if self.misses > 0 {
            self.replies = 0;
        }
        if self.misses >= MAX_MISSES {
            self.verdict = Verdict::Down;
        }
        self.misses = self.misses.saturating_add(1);
        self.last_probe = Some(now);
        true
    }

    pub fn on_reply(&mut self) {
        // The other end may still be searching, and discard the new session.
        self.is_urgent = self.is_down() || (self.is_up() && self.is_urgent && self.replies + 1 < STABLE_REPLIES);
        self.verdict = Verdict::Up;
        self.misses = 0;
        self.replies = STABLE_REPLIES.min(self.replies + 1);
    }

    /// Probes at once, unless a series of probes is in progress.
    pub fn check(&mut self) {
        if !(1..=MAX_MISSES).contains(&self.misses) {
            self.last_probe = None;
        }
    }

    /// Starts a fast series of probes, because the session is new or was discarded.
    pub fn verify(&mut self) {
        self.is_urgent = true;
        self.last_probe = None;
        if self.is_down() {
            self.misses = 0;
        }
    }

    pub fn is_up(&self) -> bool {
        self.verdict == Verdict::Up
    }

    pub fn is_down(&self) -> bool {
        self.verdict == Verdict::Down
    }

    pub fn is_stable(&self) -> bool {
        self.replies >= STABLE_REPLIES
    }
}
