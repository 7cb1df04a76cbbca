//! The long-lived tasks of a store, which are supervised and stop with it.

use tokio::sync::watch;

use super::Error;
use shoal_world::task::{RestartPolicy, Tasks, spawn_bounded};

/// Spawns the tasks of one store.
pub struct Background {
    tasks: Tasks,
    failed: watch::Receiver<Option<Error>>,
}

impl Background {
    /// Tasks are registered in `tasks`, and stop when `failed` holds an error.
    pub fn new(tasks: &Tasks, failed: &watch::Sender<Option<Error>>) -> Self {
        Self { tasks: tasks.clone(), failed: failed.subscribe() }
    }

    /// Runs the future that `make` returns, and a new one after each panic.
    pub fn spawn<F>(&self, name: &'static str, mut make: impl FnMut() -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let task = self.tasks.run(name, RestartPolicy::OnFailure, move || {
            let attempt = make();
            async move {
                attempt.await;
                Ok(())
            }
        });
        let mut failed = self.failed.clone();
        // `task` catches every panic, so the join handle has nothing to report.
        spawn_bounded(async move {
            tokio::select! {
                biased;
                _ = failed.wait_for(Option::is_some) => {}
                () = task => {}
            }
        });
    }
}
