//! Tasks that belong to somebody: all of them end when their owner ends.

use parking_lot::Mutex;
use tokio::task::{AbortHandle, JoinSet};
use tokio_util::sync::CancellationToken;

use shoal_world::task::catch_panic;
use shoal_world::threads::Threads;

/// A set of tasks. Dropping or [`Tasks::end`]ing it ends all of them.
pub struct Tasks(Mutex<Option<JoinSet<()>>>, CancellationToken);

impl Tasks {
    /// An empty set.
    pub fn new() -> Self {
        Self(Mutex::new(Some(JoinSet::new())), CancellationToken::new())
    }

    /// Starts a task; `None` where the set has ended, the task is then dropped.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> Option<AbortHandle> {
        self.spawn_on(Threads::Consensus, task)
    }

    /// Like [`Tasks::spawn`], on the given threads. An actor's handler belongs on [`Threads::General`].
    pub fn spawn_on(&self, threads: Threads, task: impl Future<Output = ()> + Send + 'static) -> Option<AbortHandle> {
        let mut tasks = self.0.lock();
        let set = tasks.as_mut()?;
        while set.try_join_next().is_some() {}
        let panicked = self.1.clone();
        let watched = async move {
            if let Err(reason) = catch_panic(task).await {
                tracing::error!(reason, "a mesh task failed");
                panicked.cancel();
            }
        };
        Some(threads.enter(|| set.spawn(watched)))
    }

    /// Waits until a task has panicked.
    pub async fn panicked(&self) {
        self.1.cancelled().await;
    }

    /// Ends all tasks and takes no more.
    pub fn end(&self) {
        let tasks = self.0.lock().take();
        drop(tasks);
    }
}
