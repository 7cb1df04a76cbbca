//! Returns unused memory to the operating system.
//!
//! The allocator releases free pages only during later allocations, and each thread has its own cache. An idle node
//! would therefore keep its peak. One thread of the node process prompts the others to collect, and expires the entries
//! of caches that have no timer of their own.

mod expiring;

use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;

pub use self::expiring::ExpiringCache;

/// The interval between two calls of [`Sweep::sweep`], and the longest one between two collections.
pub const SWEEP_INTERVAL: Duration = Duration::from_secs(20);
/// The interval between two collections while the process grows.
const TICK: Duration = Duration::from_secs(1);
/// After this time without growth, the thread wakes only to sweep.
const IDLE_AFTER: Duration = Duration::from_secs(30);
/// Growth that is worth a collection, in pages.
const GROWTH_PAGES: u64 = 256;
/// Time for the other threads to collect.
const COLLECT_WAIT: Duration = Duration::from_millis(20);

static COLLECTOR: OnceLock<fn(Collection)> = OnceLock::new();
static CACHES: Mutex<Vec<Weak<dyn Sweep>>> = Mutex::new(Vec::new());
/// Counts the collections.
static ROUND: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static COLLECTED_ROUND: Cell<u64> = const { Cell::new(0) };
}

/// What the allocator is asked to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Collection {
    /// Empty the cache of the calling thread.
    Thread,
    /// Also return all free pages to the operating system. This can take long.
    Process,
    /// Also return the free memory of C libraries.
    Full,
}

/// A cache that drops the entries that are no longer used.
pub trait Sweep: Send + Sync {
    /// Called every [`SWEEP_INTERVAL`] in a node process, and never in the simulator.
    fn sweep(&self);
}

/// The thread that prompts the collections. It ends when this is dropped.
pub(crate) struct Reclaimer {
    _stop: mpsc::Sender<()>,
}

/// Names the allocator's collection function. Only the binary knows its allocator.
pub fn set_collector(collect: fn(Collection)) {
    COLLECTOR.get_or_init(|| collect);
}

/// Shares `cache`, and sweeps it for as long as it exists.
pub fn swept<T: Sweep + 'static>(cache: T) -> Arc<T> {
    let cache = Arc::new(cache);
    let mut caches = CACHES.lock();
    caches.retain(|known| known.strong_count() > 0);
    caches.push(Arc::<T>::downgrade(&cache));
    cache
}

/// Collects the calling thread's pages, once in each round. Call it before the thread sleeps.
pub fn collect_if_due() {
    let round = ROUND.load(Ordering::Relaxed);
    if COLLECTED_ROUND.replace(round) != round {
        collect(Collection::Thread);
    }
}

impl Reclaimer {
    /// `wake_threads` must make idle threads call [`collect_if_due`]. Its argument says whether the caches were just swept.
    pub fn start(wake_threads: impl Fn(bool) + Send + 'static) -> io::Result<Self> {
        let (stop, stopped) = mpsc::channel();
        std::thread::Builder::new().name("shoal-memory".into()).spawn(move || reclaim(&stopped, wake_threads))?;
        Ok(Self { _stop: stop })
    }
}

fn reclaim(stopped: &mpsc::Receiver<()>, wake_threads: impl Fn(bool)) {
    let mut since_sweep = Duration::ZERO;
    let mut resident = 0;
    let mut had_grown = false;
    let mut since_growth = Duration::ZERO;
    loop {
        let wait = if since_growth < IDLE_AFTER { TICK } else { SWEEP_INTERVAL.saturating_sub(since_sweep) };
        if stopped.recv_timeout(wait) != Err(RecvTimeoutError::Timeout) {
            return;
        }
        since_sweep += wait;
        let is_sweep_due = since_sweep >= SWEEP_INTERVAL;
        if is_sweep_due {
            since_sweep = Duration::ZERO;
            sweep_caches();
        }
        let has_grown = anonymous_pages().is_some_and(|pages| pages > resident + GROWTH_PAGES);
        since_growth = if has_grown { Duration::ZERO } else { since_growth + wait };
        // The buffers of a burst are freed after the last tick that sees growth.
        if std::mem::replace(&mut had_grown, has_grown) || has_grown || is_sweep_due {
            ROUND.fetch_add(1, Ordering::Relaxed);
            wake_threads(is_sweep_due);
            std::thread::sleep(COLLECT_WAIT);
            collect(if has_grown && !is_sweep_due { Collection::Process } else { Collection::Full });
            resident = anonymous_pages().unwrap_or(resident);
        }
    }
}

fn sweep_caches() {
    let caches: Vec<_> = CACHES.lock().iter().filter_map(Weak::upgrade).collect();
    caches.iter().for_each(|cache| cache.sweep());
}

fn collect(collection: Collection) {
    if let Some(collect) = COLLECTOR.get() {
        collect(collection);
    }
}

fn anonymous_pages() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/self/statm").ok()?;
    let field = |index: usize| text.split(' ').nth(index)?.parse::<u64>().ok();
    // The resident pages, less those of files.
    field(1)?.checked_sub(field(2)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Counted(Arc<AtomicU64>);

    impl Sweep for Counted {
        fn sweep(&self) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn cache_is_swept_until_it_is_dropped() {
        let sweeps = Arc::new(AtomicU64::new(0));
        let cache = swept(Counted(sweeps.clone()));
        sweep_caches();
        drop(cache);
        sweep_caches();
        assert_eq!((sweeps.load(Ordering::Relaxed), Arc::strong_count(&sweeps)), (1, 1));
    }
}
