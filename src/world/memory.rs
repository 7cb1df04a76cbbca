//! Returns unused memory to the operating system.
//!
//! The allocator releases free pages only during later allocations, and each thread releases only its own. An idle node
//! would therefore keep its peak. One thread of the node process prompts the others to collect, and expires the entries
//! of caches that have no timer of their own.

use std::cell::Cell;
use std::io;
use std::ops::Range;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use nix::sys::mman::{MmapAdvise, madvise};
use parking_lot::{Mutex, MutexGuard};

/// The interval between two calls of [`Sweep::sweep`], and the longest one between two collections.
pub const SWEEP_INTERVAL: Duration = Duration::from_secs(20);
/// The interval between two collections while the process grows.
const TICK: Duration = Duration::from_secs(1);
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
    /// Give up the empty pages of the calling thread.
    Thread,
    /// Also return all free pages to the operating system. This can take long.
    Process,
}

/// A cache that drops the entries that are no longer used.
pub trait Sweep: Send + Sync {
    /// Called every [`SWEEP_INTERVAL`] in a node process, and never in the simulator.
    fn sweep(&self);
}

/// A small collection whose entries outlive the requests that add them.
///
/// Each such entry is allocated among short-lived data, and would keep a whole page of the allocator resident after a
/// burst. A sweep therefore replaces the collection by a copy, whose allocations are adjacent.
pub struct Defragmented<T> {
    value: Mutex<T>,
    was_used: AtomicBool,
    copy: fn(&T) -> T,
}

impl<T: Send + 'static> Defragmented<T> {
    /// `copy` must return an equal value in new allocations. It runs under the lock.
    pub fn new(value: T, copy: fn(&T) -> T) -> Arc<Self> {
        swept(Self { value: Mutex::new(value), was_used: AtomicBool::new(false), copy })
    }

    /// Locks the collection.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        let value = self.value.lock();
        self.was_used.store(true, Ordering::Relaxed);
        value
    }
}

impl<T: Send> Sweep for Defragmented<T> {
    fn sweep(&self) {
        let mut value = self.value.lock();
        if self.was_used.swap(false, Ordering::Relaxed) {
            let copy = (self.copy)(&value);
            let _dropped_without_the_lock = std::mem::replace(&mut *value, copy);
            drop(value);
        }
    }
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
    let mut is_starting = true;
    while stopped.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
        since_sweep += TICK;
        let is_sweep_due = since_sweep >= SWEEP_INTERVAL;
        if is_sweep_due {
            since_sweep = Duration::ZERO;
            sweep_caches();
        }
        let has_grown = resident_pages().is_some_and(|pages| pages > resident + GROWTH_PAGES);
        if !has_grown && std::mem::take(&mut is_starting) {
            unmap_code();
        }
        // The buffers of a burst are freed after the last tick that sees growth.
        if std::mem::replace(&mut had_grown, has_grown) || has_grown || is_sweep_due {
            ROUND.fetch_add(1, Ordering::Relaxed);
            wake_threads(is_sweep_due);
            std::thread::sleep(COLLECT_WAIT);
            collect(Collection::Process);
            resident = resident_pages().unwrap_or(resident);
        }
    }
}

/// Unmaps the binary's code and constants, of which the start has touched much that is never used again. The pages stay
/// in the page cache, and those in use are mapped again. This happens only once, because the kernel protects mapped code
/// under memory pressure.
fn unmap_code() {
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap_or_default();
    for range in unmodified_mappings(&maps, (unmap_code as *const ()).addr()) {
        if let Some(start) = NonNull::new(std::ptr::without_provenance_mut(range.start)) {
            // SAFETY: the range is a read-only mapping of a file without private copies, so it reads the same afterwards.
            let _ = unsafe { madvise(start, range.len(), MmapAdvise::MADV_DONTNEED) };
        }
    }
}

/// The code of the file that is mapped at `address`, and its first segment. Later read-only segments hold relocated data.
fn unmodified_mappings(maps: &str, address: usize) -> Vec<Range<usize>> {
    let parse = |line| {
        let [range, access, offset, device, inode] = str::split_whitespace(line).take(5).collect::<Vec<_>>()[..] else {
            return None;
        };
        let (start, end) = range.split_once('-')?;
        let range = usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?;
        let is_unmodified = access == "r-xp" || (access == "r--p" && usize::from_str_radix(offset, 16) == Ok(0));
        (is_unmodified && inode != "0").then_some((range, (device, inode)))
    };
    let all: Vec<_> = maps.lines().filter_map(parse).collect();
    let own = all.iter().find(|(range, _)| range.contains(&address)).map(|(_, file)| *file);
    all.into_iter().filter(|(_, file)| Some(*file) == own).map(|(range, _)| range).collect()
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

fn resident_pages() -> Option<u64> {
    std::fs::read_to_string("/proc/self/statm").ok()?.split(' ').nth(1)?.parse().ok()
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
    fn unmapping_spares_relocated_data_and_other_files() {
        let maps = "1000-2000 r--p 00000000 fe:00 7 /shoal\n2000-3000 r-xp 00001000 fe:00 7 /shoal\n\
                    3000-4000 r--p 00002000 fe:00 7 /shoal\n4000-5000 rw-p 00003000 fe:00 7 /shoal\n\
                    5000-6000 r-xp 00000000 00:00 0\n6000-7000 r-xp 00001000 fe:00 8 /libc.so\n";
        assert_eq!(unmodified_mappings(maps, 0x2100), [0x1000..0x2000, 0x2000..0x3000]);
        assert!(unmodified_mappings(maps, 0x5100).is_empty(), "code that was copied to anonymous memory");
    }

    #[test]
    fn defragmented_value_is_copied_once_after_each_use() {
        let value = Mutex::new((String::new(), 0));
        let copy = |(text, copies): &(String, u32)| (text.clone(), copies + 1);
        let shared = Defragmented { value, was_used: AtomicBool::new(false), copy };
        shared.sweep();
        shared.lock().0.push('a');
        shared.sweep();
        shared.sweep();
        assert_eq!(*shared.lock(), ("a".to_owned(), 1));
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
