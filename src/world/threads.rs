//! The two runtimes of a node process.
//!
//! Raft, gossip and the QUIC connections that carry them run on threads of their own. A request or
//! a controller that occupies every other thread therefore cannot delay a heartbeat, so it costs
//! neither the leader its term nor the node its membership.
//!
//! Outside a [`NodeRuntime`], as in the simulator and in most tests, there is only one runtime and
//! [`Threads::enter`] has no effect.

use std::cell::RefCell;
use std::future::Future;
use std::io;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};

use crate::memory::{self, Reclaimer};

/// The stack size of the runtime threads of the node process and the edge process, equal to Linux's default for a main
/// thread. Recursive decoders need it in unoptimized builds. Only the pages that a thread has touched use memory.
pub const STACK_BYTES: usize = 8 << 20;

/// One of the two runtimes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Threads {
    /// The API, the controllers, the agent and everything else.
    General,
    /// Raft, gossip and their connections. Nothing here may compute for long.
    Consensus,
}

struct Handles {
    general: Handle,
    consensus: Handle,
}

/// Idle timeout of the blocking pool. Jobs rotate among the threads, so with a longer timeout periodic jobs keep more
/// threads alive, each with its own pages of the allocator.
const BLOCKING_THREAD_IDLE: Duration = Duration::from_secs(2);

/// Limits the threads that one sweep starts while the blocking pool is busy.
const MAX_WOKEN_THREADS: usize = 64;

thread_local! {
    /// The runtimes of the node that this thread belongs to.
    static HANDLES: RefCell<Weak<OnceLock<Handles>>> = const { RefCell::new(Weak::new()) };
}

impl Threads {
    /// Calls `start`. The tasks that it spawns and the sockets that it opens belong to these threads.
    pub fn enter<T>(self, start: impl FnOnce() -> T) -> T {
        let handles = HANDLES.try_with(|handles| handles.borrow().upgrade()).ok().flatten();
        let _entered = handles.as_deref().and_then(OnceLock::get).map(|handles| match self {
            Self::General => handles.general.enter(),
            Self::Consensus => handles.consensus.enter(),
        });
        start()
    }

    /// The number of tasks on both runtimes; on the current one outside a [`NodeRuntime`].
    pub fn task_count() -> usize {
        let count = |runtime: &Handle| runtime.metrics().num_alive_tasks();
        match HANDLES.with_borrow(Weak::upgrade).as_deref().and_then(OnceLock::get) {
            Some(handles) => count(&handles.general) + count(&handles.consensus),
            None => Handle::try_current().as_ref().map_or(0, count),
        }
    }
}

/// Both runtimes of a node.
pub struct NodeRuntime {
    consensus: Runtime,
    general: Runtime,
    handles: Arc<OnceLock<Handles>>,
    _reclaimer: Reclaimer,
}

impl NodeRuntime {
    /// Starts the threads.
    ///
    /// # Errors
    /// If the process has too many threads or open files.
    pub fn new() -> io::Result<Self> {
        let handles = Arc::new(OnceLock::new());
        let counts: [Arc<AtomicUsize>; 2] = Default::default();
        let [general_count, consensus_count] = &counts;
        let builder = |count: &Arc<AtomicUsize>| {
            let handles = Arc::downgrade(&handles);
            let started = Arc::clone(count);
            let stopped = Arc::clone(count);
            let mut builder = Builder::new_multi_thread();
            builder.enable_all().thread_stack_size(STACK_BYTES).on_thread_start(move || {
                started.fetch_add(1, Ordering::Relaxed);
                HANDLES.set(handles.clone());
            });
            builder.on_thread_stop(move || {
                stopped.fetch_sub(1, Ordering::Relaxed);
            });
            builder.on_thread_park(memory::collect_if_due).thread_keep_alive(BLOCKING_THREAD_IDLE);
            builder
        };
        // At least two, because the state machine can wait for a lock that a reader holds.
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let workers = (cores / 2).clamp(2, 8);
        let consensus = builder(consensus_count).thread_name("shoal-consensus").worker_threads(workers).build()?;
        let general = builder(general_count).build()?;
        handles.get_or_init(|| Handles { general: general.handle().clone(), consensus: consensus.handle().clone() });
        let both = [general.handle().clone(), consensus.handle().clone()];
        let reclaimer = Reclaimer::start(move |is_sweep| {
            both.iter().for_each(wake_workers);
            // Less often than their idle timeout, which this restarts.
            if is_sweep {
                for (runtime, count) in both.iter().zip(&counts) {
                    wake_blocking_threads(runtime, count.load(Ordering::Relaxed));
                }
            }
        })?;
        Ok(Self { consensus, general, handles, _reclaimer: reclaimer })
    }

    /// Runs `node` on the calling thread. What it spawns runs on [`Threads::General`].
    pub fn block_on<F: Future>(&self, node: F) -> F::Output {
        HANDLES.set(Arc::downgrade(&self.handles));
        self.general.block_on(node)
    }

    /// Stops both runtimes. Each waits at most `timeout` for its blocking work.
    pub fn shutdown_timeout(self, timeout: Duration) {
        self.consensus.shutdown_timeout(timeout);
        self.general.shutdown_timeout(timeout);
    }
}

/// Wakes idle threads with empty tasks. A thread that is missed collects when it next sleeps.
fn wake_workers(runtime: &Handle) {
    for _ in 0..runtime.metrics().num_workers() {
        runtime.spawn(async {});
    }
}

/// Makes the idle threads of the blocking pool collect. Periodic jobs keep some of them alive, with the pages of a burst.
///
/// `threads` counts all threads of the runtime. Only tokio's unstable API distinguishes idle from busy threads, so each
/// busy thread causes one more thread, which ends after [`BLOCKING_THREAD_IDLE`].
fn wake_blocking_threads(runtime: &Handle, threads: usize) {
    for _ in 0..threads.saturating_sub(runtime.metrics().num_workers()).min(MAX_WOKEN_THREADS) {
        runtime.spawn_blocking(|| {
            memory::collect_if_due();
            // Otherwise this thread could take the job of another.
            std::thread::sleep(Duration::from_millis(10));
        });
    }
}

/// For tests: blocks every thread of [`Threads::General`] until it is dropped.
pub struct Stall {
    _releases: Vec<std::sync::mpsc::Sender<()>>,
}

impl Stall {
    /// Returns when all threads are blocked. Call it from [`NodeRuntime::block_on`].
    pub fn begin() -> Self {
        let general = Threads::General.enter(Handle::current);
        let block_one = |_| {
            let (started, has_started) = std::sync::mpsc::channel();
            let (release, released) = std::sync::mpsc::channel();
            general.spawn(async move {
                let _ = started.send(());
                let _ = released.recv();
            });
            let _ = has_started.recv();
            release
        };
        Self { _releases: (0..general.metrics().num_workers()).map(block_one).collect() }
    }
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;

    use super::*;

    #[test]
    fn runtime_threads_have_more_than_the_default_stack() {
        fn use_stack(pages: usize) {
            let mut page = [0_u8; 4096];
            black_box(&mut page);
            if pages > 1 {
                use_stack(pages - 1);
            }
            black_box(&mut page);
        }
        let node = NodeRuntime::new().unwrap();
        for runtime in [&node.general, &node.consensus] {
            node.block_on(runtime.spawn_blocking(|| use_stack(768))).unwrap();
        }
    }
}
