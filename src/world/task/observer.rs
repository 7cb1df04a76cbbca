//! The observer of one task: catches its panics, records its failures and applies its policy.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::restart::{RestartBackoff, RestartPolicy};
use super::{TaskError, TaskReport, TaskState, Tasks};
use shoal_fault::fault;

/// Maximum length of a recorded failure message, in characters.
const MAX_REASON: usize = 500;

/// A task's row in the registry.
pub(super) struct TaskEntry {
    pub(super) name: String,
    policy: RestartPolicy,
    history: Mutex<History>,
    panic_request: Notify,
}

struct History {
    state: TaskState,
    started: Instant,
    restarts: u64,
    backoff: RestartBackoff,
    last_failure: Option<String>,
}

/// Keeps a task in its registry until dropped.
pub struct TaskObserver {
    tasks: Tasks,
    id: u64,
    entry: Arc<TaskEntry>,
}

impl TaskEntry {
    pub(super) fn new(name: String, policy: RestartPolicy) -> Self {
        let history = History {
            state: TaskState::Running,
            started: Instant::now(),
            restarts: 0,
            backoff: RestartBackoff::default(),
            last_failure: None,
        };
        Self { name, policy, history: Mutex::new(history), panic_request: Notify::new() }
    }

    pub(super) fn report(&self) -> TaskReport {
        let history = self.history.lock();
        let is_stable = history.state == TaskState::Running && history.started.elapsed() >= RestartBackoff::MAX;
        TaskReport {
            name: self.name.clone(),
            policy: self.policy,
            state: history.state,
            restarts: history.restarts,
            recent_failures: if is_stable { 0 } else { history.backoff.failures() },
            last_failure: history.last_failure.clone(),
        }
    }

    pub(super) fn request_panic(&self) {
        self.panic_request.notify_one();
    }
}

impl TaskObserver {
    pub(super) fn new(tasks: Tasks, id: u64, entry: Arc<TaskEntry>) -> Self {
        Self { tasks, id, entry }
    }

    /// Runs `future` once. Returns the message of its error or panic.
    #[fault("ignore-task-panic", before outcome? => if outcome.is_err() { std::future::pending::<()>().await; })]
    pub async fn attempt(&self, future: impl Future<Output = Result<(), TaskError>>) -> Result<(), String> {
        let outcome = catch_panic(async {
            tokio::select! {
                biased;
                () = self.panic_requested() => std::panic::resume_unwind(Box::new("injected panic")),
                result = future => result,
            }
        })
        .await;
        outcome?.map_err(|error| describe(&*error))
    }

    /// Waits for [`Tasks::inject_panic`]. Cancel-safe.
    pub async fn panic_requested(&self) {
        self.entry.panic_request.notified().await;
    }

    /// Records a failure. Returns the delay before the restart, or `None` if there is no restart.
    pub fn failed(&self, reason: &str) -> Option<Duration> {
        if self.tasks.0.entries.lock().is_shutting_down {
            return None;
        }
        let task = self.entry.name.as_str();
        let mut history = self.entry.history.lock();
        history.last_failure = Some(reason.chars().take(MAX_REASON).collect());
        if self.entry.policy == RestartPolicy::Fatal {
            history.state = TaskState::Failed;
            tracing::error!(task, reason, "an essential task failed; the node process exits");
            self.tasks.0.fatal.send_modify(|first| {
                first.get_or_insert_with(|| format!("task {task} failed: {reason}"));
            });
            return None;
        }
        let ran = history.started.elapsed();
        let delay = history.backoff.next_delay(ran);
        history.state = TaskState::Restarting;
        tracing::error!(task, reason, delay_ms = delay.as_millis(), "task failed; restarting it");
        Some(delay)
    }

    /// Records that the task runs again after a failure.
    pub fn restarted(&self) {
        let mut history = self.entry.history.lock();
        history.state = TaskState::Running;
        history.started = Instant::now();
        history.restarts += 1;
    }
}

impl Drop for TaskObserver {
    fn drop(&mut self) {
        self.tasks.0.entries.lock().by_id.remove(&self.id);
    }
}

/// Runs `future` and turns a panic into its message.
pub async fn catch_panic<F: Future>(future: F) -> Result<F::Output, String> {
    AssertUnwindSafe(future).catch_unwind().await.map_err(|payload| {
        let formatted = payload.downcast_ref::<String>().map(String::as_str);
        let message = formatted.or_else(|| payload.downcast_ref::<&str>().copied());
        format!("panicked: {}", message.unwrap_or("no message"))
    })
}

/// Formats an error with its causes.
fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |error| error.source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
