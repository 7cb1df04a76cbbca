//! Supervised tasks: every long-lived task of a node has a name, a restart policy and an observer.
//!
//! [`Tasks`] is the node's registry. It sees each task return, fail or panic, applies the task's
//! [`RestartPolicy`], and reports the state of all tasks to `shoal status`, `/readyz` and
//! `/metrics`. Work that ends with its request or connection uses [`spawn_bounded`] instead.
//! `tests/tidy.rs` rejects `tokio::spawn` in the rest of the node's code.

mod blocking;
mod observer;
mod restart;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;

pub use blocking::{BlockingTask, spawn_blocking};
use observer::TaskEntry;
pub use observer::{TaskObserver, catch_panic};
pub use restart::{RestartBackoff, RestartPolicy};

/// The error of a task.
pub type TaskError = Box<dyn std::error::Error + Send + Sync>;

/// The registry of one node's tasks. Clones share it.
#[derive(Clone, Default)]
pub struct Tasks(Arc<Registry>);

#[derive(Default)]
struct Registry {
    entries: Mutex<Entries>,
    /// The first failure of a task with [`RestartPolicy::Fatal`].
    fatal: watch::Sender<Option<String>>,
}

#[derive(Default)]
struct Entries {
    next_id: u64,
    by_id: BTreeMap<u64, Arc<TaskEntry>>,
    is_shutting_down: bool,
}

/// The state of a task. Ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TaskState {
    /// The task is running.
    Running,
    /// The task failed and waits for its restart.
    Restarting,
    /// The task failed and is not restarted; the node process exits.
    Failed,
}

/// The state of all tasks that share one name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskReport {
    /// The name, for example `agent/pod-watch`.
    pub name: String,
    /// What follows a failure.
    pub policy: RestartPolicy,
    /// The worst state among the tasks.
    pub state: TaskState,
    /// Restarts since the tasks were registered.
    pub restarts: u64,
    /// Consecutive failures; zero once the task has run for [`RestartBackoff::MAX`].
    pub recent_failures: u32,
    /// The error or panic message of the last failure.
    pub last_failure: Option<String>,
}

/// Aborts its task when dropped.
#[must_use = "dropping the handle aborts the task; call `detach` to let it run"]
pub struct TaskHandle(Option<JoinHandle<()>>);

impl Tasks {
    /// Spawns the future that `make` returns, and a new one whenever `policy` asks for a restart.
    pub fn spawn<F>(
        &self,
        name: impl Into<String>,
        policy: RestartPolicy,
        mut make: impl FnMut() -> F + Send + 'static,
    ) -> TaskHandle
    where
        F: Future<Output = Result<(), TaskError>> + Send + 'static,
    {
        self.spawn_boxed(name.into(), policy, Box::new(move || Box::pin(make())))
    }

    /// Not generic, so that the supervision is compiled once.
    fn spawn_boxed(
        &self,
        name: String,
        policy: RestartPolicy,
        make: Box<dyn FnMut() -> BoxFuture<'static, Result<(), TaskError>> + Send>,
    ) -> TaskHandle {
        TaskHandle(Some(spawn_bounded(self.run(name, policy, make))))
    }

    /// Spawns a task that cannot be restarted: an error or a panic ends the node process.
    pub fn spawn_essential(
        &self,
        name: impl Into<String>,
        future: impl Future<Output = Result<(), TaskError>> + Send + 'static,
    ) -> TaskHandle {
        let observer = self.observe(name, RestartPolicy::Fatal);
        TaskHandle(Some(spawn_bounded(async move {
            if let Err(reason) = observer.attempt(future).await {
                observer.failed(&reason);
            }
        })))
    }

    /// Like [`Tasks::spawn`], as a future for a `JoinSet` or a `select!`. The task is listed from
    /// this call until the future completes or is dropped. The future does not panic.
    pub fn run<N, M, F>(&self, name: N, policy: RestartPolicy, mut make: M) -> impl Future<Output = ()> + use<N, M, F>
    where
        N: Into<String>,
        M: FnMut() -> F,
        F: Future<Output = Result<(), TaskError>>,
    {
        let observer = self.observe(name, policy);
        async move {
            loop {
                let make = &mut make;
                let outcome = observer.attempt(async move { make().await }).await;
                let reason = match outcome {
                    Ok(()) if policy == RestartPolicy::Always => "the task exited unexpectedly".to_owned(),
                    Ok(()) => return,
                    Err(reason) => reason,
                };
                let Some(delay) = observer.failed(&reason) else { return };
                tokio::time::sleep(delay).await;
                observer.restarted();
            }
        }
    }

    /// Registers a task that the caller runs and restarts itself, such as an actor.
    pub fn observe(&self, name: impl Into<String>, policy: RestartPolicy) -> TaskObserver {
        let entry = Arc::new(TaskEntry::new(name.into(), policy));
        let mut entries = self.0.entries.lock();
        let id = entries.next_id;
        entries.next_id += 1;
        entries.by_id.insert(id, Arc::clone(&entry));
        TaskObserver::new(self.clone(), id, entry)
    }

    /// Lists the tasks, sorted by name.
    pub fn report(&self) -> Vec<TaskReport> {
        let mut by_name: BTreeMap<String, TaskReport> = BTreeMap::new();
        for entry in self.0.entries.lock().by_id.values() {
            let mut report = entry.report();
            if let Some(namesake) = by_name.remove(&report.name) {
                report.state = report.state.max(namesake.state);
                report.restarts += namesake.restarts;
                report.recent_failures = report.recent_failures.max(namesake.recent_failures);
                report.last_failure = report.last_failure.or(namesake.last_failure);
            }
            by_name.insert(report.name.clone(), report);
        }
        by_name.into_values().collect()
    }

    /// Waits until a task with [`RestartPolicy::Fatal`] fails; returns its name and cause. Cancel-safe.
    pub async fn fatal_failure(&self) -> String {
        let mut fatal = self.0.fatal.subscribe();
        // The sender lives in `self`, so the wait cannot fail.
        let failure = fatal.wait_for(Option::is_some).await.map(|failure| failure.clone());
        failure.ok().flatten().unwrap_or_default()
    }

    /// Marks the start of an orderly stop. From now on a task that ends is not a failure.
    pub fn begin_shutdown(&self) {
        self.0.entries.lock().is_shutting_down = true;
    }

    /// Makes the tasks called `name` panic at their next poll, for tests and the simulator.
    /// Returns false if there is no such task.
    pub fn inject_panic(&self, name: &str) -> bool {
        let entries = self.0.entries.lock();
        let named: Vec<_> = entries.by_id.values().filter(|entry| entry.name == name).collect();
        named.iter().for_each(|entry| entry.request_panic());
        !named.is_empty()
    }
}

impl TaskHandle {
    /// Lets the task run until it completes or its runtime stops. It stays supervised.
    pub fn detach(mut self) {
        self.0 = None;
    }
}

impl Drop for TaskHandle {
    fn drop(&mut self) {
        if let Some(task) = &self.0 {
            task.abort();
        }
    }
}

/// Spawns work that ends with its request, session or connection. A panic affects only that work.
pub fn spawn_bounded<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    // Without the type of the future, tokio's task code is compiled once per output type instead of once per call.
    tokio::spawn(Box::pin(future) as BoxFuture<'static, F::Output>)
}

#[cfg(test)]
mod tests;
