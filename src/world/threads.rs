//! The runtimes of a node process.
//!
//! Raft, gossip and the QUIC connections that carry them run on threads of their own. A request or
//! a controller that occupies every other thread therefore cannot delay a heartbeat, so it costs
//! neither the leader its term nor the node its membership.
//!
//! A replica with peers also serves their writes and watches. It calls [`Threads::separate_api`], so that its clients do
//! not wait in the run queue of that work. The kernel shares the CPU among the runtimes, so none of them starves.
//!
//! Outside a [`NodeRuntime`], as in the simulator and in most tests, there is only one runtime and
//! [`Threads::enter`] has no effect.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::io;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use nix::libc;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinSet;

use crate::memory::{self, Reclaimer};

/// The stack size of the runtime threads of the node process and the edge process, equal to Linux's default for a main
/// thread. Recursive decoders need it in unoptimized builds. Only the pages that a thread has touched use memory.
pub const STACK_BYTES: usize = 8 << 20;

/// One of the runtimes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Threads {
    /// The controllers, the agent, other nodes' requests and everything else.
    General,
    /// Clients' requests, and the lease renewals of fenced pods. The same as `General` until [`Threads::separate_api`].
    Api,
    /// Raft, gossip and their connections. Nothing here may compute for long.
    Consensus,
}

struct Handles {
    general: Handle,
    consensus: Handle,
    api: OnceLock<Handle>,
    /// Weak, because a runtime must not be dropped on one of its threads.
    api_runtime: Weak<Mutex<Option<Runtime>>>,
    /// The number of threads of each runtime, in the order of [`Handles::all`].
    counts: [Arc<AtomicUsize>; 3],
}

/// The nice value of the consensus threads of a replica with peers: three times the CPU share of another thread.
const CONSENSUS_NICE: i32 = -5;

/// Idle timeout of the blocking pool. Jobs rotate among the threads, so with a longer timeout periodic jobs keep more
/// threads alive, each with its own pages of the allocator.
const BLOCKING_THREAD_IDLE: Duration = Duration::from_secs(2);

/// Limits the threads that one sweep starts while the blocking pool is busy.
const MAX_WOKEN_THREADS: usize = 64;

thread_local! {
    /// The runtimes of the node that this thread belongs to.
    static HANDLES: RefCell<Weak<OnceLock<Handles>>> = const { RefCell::new(Weak::new()) };
    /// Whether [`prioritize_consensus`] has made its one attempt on this thread.
    static IS_PRIORITIZED: Cell<bool> = const { Cell::new(false) };
}

impl Handles {
    /// Returns `None` outside a [`NodeRuntime`].
    fn with<T>(read: impl FnOnce(&Self) -> Option<T>) -> Option<T> {
        let handles = HANDLES.try_with(|handles| handles.borrow().upgrade()).ok()??;
        read(handles.get()?)
    }

    fn all(&self) -> impl Iterator<Item = &Handle> {
        [&self.general, &self.consensus].into_iter().chain(self.api.get())
    }
}

impl Threads {
    /// Calls `start`. The tasks that it spawns and the sockets that it opens belong to these threads.
    pub fn enter<T>(self, start: impl FnOnce() -> T) -> T {
        let handles = HANDLES.try_with(|handles| handles.borrow().upgrade()).ok().flatten();
        let _entered = handles.as_deref().and_then(OnceLock::get).map(|handles| match self {
            Self::General => handles.general.enter(),
            Self::Api => handles.api.get().unwrap_or(&handles.general).enter(),
            Self::Consensus => handles.consensus.enter(),
        });
        start()
    }

    /// Runs `work` as a task on these threads, or in place outside a [`NodeRuntime`]. Dropping the future cancels the
    /// work, and a panic reaches the caller. Returns `None` if the threads have stopped.
    pub async fn run<T: Send + 'static>(self, work: BoxFuture<'static, T>) -> Option<T> {
        if Handles::with(|_| Some(())).is_none() {
            return Some(work.await);
        }
        let mut task = JoinSet::new();
        self.enter(|| task.spawn(work));
        match task.join_next().await? {
            Ok(output) => Some(output),
            Err(error) => std::panic::resume_unwind(error.try_into_panic().ok()?),
        }
    }

    /// Gives [`Threads::Api`] threads of its own, and raises the priority of the consensus threads. A second call has
    /// no effect.
    ///
    /// # Errors
    /// If the process has too many threads or open files. Nothing has changed then.
    pub fn separate_api() -> io::Result<()> {
        let start = |handles: &Handles, runtime: &mut Option<Runtime>| -> io::Result<()> {
            if handles.api.get().is_none() {
                let [.., count] = &handles.counts;
                let started = builder(HANDLES.with_borrow(Weak::clone), count).thread_name("shoal-api").build()?;
                handles.api.get_or_init(|| started.handle().clone());
                *runtime = Some(started);
            }
            Ok(())
        };
        let outcome = Handles::with(|handles| {
            let owner = handles.api_runtime.upgrade()?;
            let mut runtime = owner.lock();
            Some(start(handles, &mut runtime))
        });
        outcome.unwrap_or(Ok(()))
    }

    /// The number of tasks on all runtimes; on the current one outside a [`NodeRuntime`].
    pub fn task_count() -> usize {
        let count = |runtime: &Handle| runtime.metrics().num_alive_tasks();
        Handles::with(|handles| Some(handles.all().map(count).sum::<usize>()))
            .unwrap_or_else(|| Handle::try_current().as_ref().map_or(0, count))
    }
}

/// The runtimes of a node.
pub struct NodeRuntime {
    consensus: Runtime,
    general: Runtime,
    api: Arc<Mutex<Option<Runtime>>>,
    handles: Arc<OnceLock<Handles>>,
    _reclaimer: Reclaimer,
}

impl NodeRuntime {
    /// Starts the threads.
    ///
    /// # Errors
    /// If the process has too many threads or open files.
    pub fn new() -> io::Result<Self> {
        let handles = Arc::new(OnceLock::<Handles>::new());
        let counts: [Arc<AtomicUsize>; 3] = Default::default();
        let [general_count, consensus_count, _] = &counts;
        // At least two, because the state machine can wait for a lock that a reader holds.
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let workers = (cores / 2).clamp(2, 8);
        let consensus = builder(Arc::downgrade(&handles), consensus_count)
            .thread_name("shoal-consensus")
            .worker_threads(workers)
            .on_thread_unpark(prioritize_consensus)
            .build()?;
        let general = builder(Arc::downgrade(&handles), general_count).build()?;
        let api = Arc::new(Mutex::new(None));
        handles.get_or_init(|| Handles {
            general: general.handle().clone(),
            consensus: consensus.handle().clone(),
            api: OnceLock::new(),
            api_runtime: Arc::downgrade(&api),
            counts,
        });
        let shared = Arc::clone(&handles);
        let reclaimer = Reclaimer::start(move |is_sweep| {
            let Some(handles) = shared.get() else { return };
            handles.all().for_each(wake_workers);
            // Less often than their idle timeout, which this restarts.
            if is_sweep {
                for (runtime, count) in handles.all().zip(&handles.counts) {
                    wake_blocking_threads(runtime, count.load(Ordering::Relaxed));
                }
            }
        })?;
        Ok(Self { consensus, general, api, handles, _reclaimer: reclaimer })
    }

    /// Runs `node` on the calling thread. What it spawns runs on [`Threads::General`].
    pub fn block_on<F: Future>(&self, node: F) -> F::Output {
        HANDLES.set(Arc::downgrade(&self.handles));
        self.general.block_on(node)
    }

    /// Stops all runtimes. Each waits at most `timeout` for its blocking work.
    pub fn shutdown_timeout(self, timeout: Duration) {
        let api = self.api.lock().take();
        for runtime in api.into_iter().chain([self.consensus, self.general]) {
            runtime.shutdown_timeout(timeout);
        }
    }
}

fn builder(handles: Weak<OnceLock<Handles>>, count: &Arc<AtomicUsize>) -> Builder {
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
}

/// Gives this thread [`CONSENSUS_NICE`] after [`Threads::separate_api`]. Threads and processes that it starts do not
/// inherit the value. The priority stays as it is if the operator has chosen one, and without `CAP_SYS_NICE`.
fn prioritize_consensus() {
    if IS_PRIORITIZED.get() || Handles::with(|handles| handles.api.get().map(|_| ())).is_none() {
        return;
    }
    IS_PRIORITIZED.set(true);
    let policy = libc::SCHED_OTHER | libc::SCHED_RESET_ON_FORK;
    let parameters: libc::c_int = 0;
    // SAFETY: the kernel reads a `sched_param` from the pointer, which is one integer. musl has no wrappers of these calls.
    unsafe {
        if libc::getpriority(libc::PRIO_PROCESS, 0) == 0
            && libc::syscall(libc::SYS_sched_getscheduler, 0) == libc::c_long::from(libc::SCHED_OTHER)
            && libc::syscall(libc::SYS_sched_setscheduler, 0, policy, &raw const parameters) == 0
        {
            libc::setpriority(libc::PRIO_PROCESS, 0, CONSENSUS_NICE);
        }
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
    fn separate_api_threads_run_while_the_general_threads_are_blocked() {
        let is_separate = || Threads::Api.run(Box::pin(async { std::thread::current().name() == Some("shoal-api") }));
        NodeRuntime::new().unwrap().block_on(async {
            assert_eq!(is_separate().await, Some(false));
            let _stall = Stall::begin();
            for _ in 0..2 {
                Threads::separate_api().unwrap();
                let limited = Threads::Consensus.enter(|| tokio::time::timeout(Duration::from_secs(60), is_separate()));
                assert_eq!(limited.await.unwrap(), Some(true));
            }
        });
    }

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
