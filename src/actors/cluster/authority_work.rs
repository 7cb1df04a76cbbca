//! Work that is done where the cluster's authority is: on all objects of a resource when it comes here, and again when one of them has
//! changed or was not finished.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use ractor::ActorProcessingErr;
use tokio::task::{AbortHandle, JoinSet};

use super::authority_service::AuthorityService;
use crate::service::Service as Task;
use crate::supervisor::Child;
use shoal_kube::status::Status;
use shoal_model::{ObjectKey, ResourceId, Scope};
use shoal_registry::Registry;
use shoal_registry::slow_calls::until_slow;
use shoal_store::Record;
use shoal_view::Watcher;
use shoal_world::tick;

/// How often is looked whether the authority works here now.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The interval of [`AuthorityWork::keep`] while the store does not change. Only the age of keys matters then.
const KEEP_INTERVAL: Duration = Duration::from_secs(10);

/// The interval of [`AuthorityWork::prune`], and of a pass over all objects.
const PRUNE_EVERY: Duration = Duration::from_hours(1);

/// Maximum number of objects that wait for a slow webhook in the background. Further ones are awaited.
const MAX_SLOW_OBJECTS: usize = 512;

/// What is done.
#[async_trait]
pub trait AuthorityWork: Send + Sync + 'static {
    /// Its name in the tree of actors.
    const NAME: &'static str;
    /// Whose objects it is about.
    const RESOURCE: ResourceId;

    /// What is to be done about an object, if anything. A failure is tried again.
    async fn work(&self, record: &Record) -> Result<(), Status>;

    /// What is to be done every second, whatever has changed.
    async fn keep(&self) -> Result<(), Status> {
        Ok(())
    }

    /// Whether a change to another resource has made the objects due since the last call.
    fn take_outside_change(&self) -> bool {
        false
    }

    /// Removes expired state, once an hour.
    async fn prune(&self) -> Result<(), Status> {
        Ok(())
    }
}

/// Where it is done.
#[derive(Clone)]
pub struct AuthorityPlace {
    /// Says whether the authority works here.
    pub authority_service: Arc<AuthorityService>,
    /// Objects.
    pub registry: Arc<Registry>,
}

impl AuthorityPlace {
    /// The work as a child of a supervisor.
    pub fn child<W: AuthorityWork>(self, work: W) -> Child {
        let work = Arc::new(work);
        Task::child(W::NAME, move || {
            let (place, work) = (self.clone(), Arc::clone(&work));
            async move { place.run(&work).await }
        })
    }

    async fn run<W: AuthorityWork>(self, work: &Arc<W>) -> Result<(), ActorProcessingErr> {
        let (store, all) = (self.registry.store(), Scope::resource(W::RESOURCE, None));
        let mut watcher = Watcher::new(Arc::new(store.clone()), all.clone()).without_list();
        watcher.changed().await;
        // Whether there may be an object that nobody has looked at.
        let mut due = true;
        let mut slow = SlowObjects::default();
        let mut pruned = tokio::time::Instant::now();
        let mut kept_revision = None;
        let mut kept_at = pruned;
        loop {
            if self.authority_service.is_open() {
                let revision = store.revision();
                let is_outdated =
                    kept_revision.replace(revision) != Some(revision) || kept_at.elapsed() >= KEEP_INTERVAL;
                if is_outdated {
                    kept_at = tokio::time::Instant::now();
                }
                if is_outdated && let Err(error) = work.keep().await {
                    kept_revision = None;
                    tracing::warn!(what = W::NAME, error = error.message, "the operation must be retried");
                }
                if pruned.elapsed() >= PRUNE_EVERY {
                    pruned = tokio::time::Instant::now();
                    // The token in a Secret needs renewal even if no Secret ever changes.
                    due = true;
                    if let Err(error) = work.prune().await {
                        tracing::warn!(what = W::NAME, error = error.message, "failed to prune expired state");
                    }
                }
                due |= work.take_outside_change();
                due = due && !slow.work_on(work, &store.list(&all, None, None, 0)?.records).await;
            } else {
                due = true;
            }
            tokio::select! {
                _ = watcher.next() => due = true,
                () = tick::sleep(LOOK_EVERY) => {}
            }
        }
    }
}

/// The objects whose writes wait for a slow webhook. Their work continues in the background until this is dropped.
#[derive(Default)]
struct SlowObjects {
    tasks: JoinSet<bool>,
    running: BTreeMap<ObjectKey, AbortHandle>,
}

impl SlowObjects {
    /// Works on `records` in order, and returns whether all are done. A slow one counts as done only in a later pass.
    async fn work_on<W: AuthorityWork>(&mut self, work: &Arc<W>, records: &[Arc<Record>]) -> bool {
        while self.tasks.try_join_next().is_some() {}
        self.running.retain(|_, task| !task.is_finished());
        let mut is_done = true;
        for record in records {
            is_done &= !self.running.contains_key(&record.key) && self.start(work, record).await;
        }
        is_done
    }

    async fn start<W: AuthorityWork>(&mut self, work: &Arc<W>, record: &Arc<Record>) -> bool {
        let mut attempt = Box::pin(attempt(Arc::clone(work), Arc::clone(record)));
        match until_slow(&mut attempt).await {
            Some(is_done) => is_done,
            None if self.running.len() >= MAX_SLOW_OBJECTS => attempt.await,
            None => {
                self.running.insert(record.key.clone(), self.tasks.spawn(attempt));
                false
            }
        }
    }
}

/// Returns whether the work succeeded.
async fn attempt<W: AuthorityWork>(work: Arc<W>, record: Arc<Record>) -> bool {
    let result = work.work(&record).await;
    if let Err(error) = &result {
        tracing::warn!(object = %record.key, error = error.message, "the operation must be retried");
    }
    result.is_ok()
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use tokio::time::sleep;

    use super::*;
    use shoal_kube::resource::id;
    use shoal_model::Revision;
    use shoal_registry::slow_calls;

    const SLOW: Duration = Duration::from_secs(30);

    /// Writes each object once. The write of `slow` waits for a webhook.
    #[derive(Default)]
    struct WritesOnce(Mutex<Vec<String>>);

    #[async_trait]
    impl AuthorityWork for WritesOnce {
        const NAME: &'static str = "writes-once";
        const RESOURCE: ResourceId = id::SECRETS;

        async fn work(&self, record: &Record) -> Result<(), Status> {
            let name = record.key.name.to_string();
            if self.0.lock().contains(&name) {
                return Ok(());
            }
            if name == "slow" {
                slow_calls::track(sleep(SLOW)).await;
            }
            self.0.lock().push(name);
            Ok(())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_webhook_on_one_secret_delays_no_other() {
        let record = |name| Record::copied(ObjectKey::new(id::SECRETS, "default", name), Revision(1), "{}".into());
        let records = ["a", "slow", "z"].map(record);
        let work = Arc::new(WritesOnce::default());
        let mut slow = SlowObjects::default();
        for _ in 0..2 {
            assert!(!slow.work_on(&work, &records).await);
            assert_eq!(*work.0.lock(), ["a", "z"]);
        }
        sleep(2 * SLOW).await;
        assert!(slow.work_on(&work, &records).await);
        assert_eq!(*work.0.lock(), ["a", "z", "slow"]);
    }
}
