//! Work that is done where the cluster's authority is: on all objects of a resource when it comes here, and again when one of them has
//! changed or was not finished.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use ractor::ActorProcessingErr;

use super::authority_service::AuthorityService;
use crate::service::Service as Task;
use crate::supervisor::Child;
use shoal_kube::status::Status;
use shoal_model::{ResourceId, Scope};
use shoal_registry::Registry;
use shoal_store::Record;
use shoal_view::Watcher;

/// How often is looked whether the authority works here now.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The interval of [`AuthorityWork::prune`].
const PRUNE_EVERY: Duration = Duration::from_hours(1);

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
            async move { place.run(&*work).await }
        })
    }

    async fn run<W: AuthorityWork>(self, work: &W) -> Result<(), ActorProcessingErr> {
        let (store, all) = (self.registry.store(), Scope::resource(W::RESOURCE, None));
        let mut watcher = Watcher::new(Arc::new(store.clone()), all.clone()).without_list();
        watcher.changed().await;
        // Whether there may be an object that nobody has looked at.
        let mut due = true;
        let mut pruned = tokio::time::Instant::now();
        loop {
            if self.authority_service.is_open() {
                if let Err(error) = work.keep().await {
                    tracing::warn!(what = W::NAME, error = error.message, "the operation must be retried");
                }
                if pruned.elapsed() >= PRUNE_EVERY {
                    pruned = tokio::time::Instant::now();
                    if let Err(error) = work.prune().await {
                        tracing::warn!(what = W::NAME, error = error.message, "failed to prune expired state");
                    }
                }
                due = due && !done(work, &store.list(&all, None, None, 0)?.records).await;
            } else {
                due = true;
            }
            tokio::select! {
                _ = watcher.next() => due = true,
                () = tokio::time::sleep(LOOK_EVERY) => {}
            }
        }
    }
}

/// Whether all of it was done.
async fn done<W: AuthorityWork>(work: &W, records: &[Arc<Record>]) -> bool {
    let mut done = true;
    for record in records {
        if let Err(error) = work.work(record).await {
            tracing::warn!(object = %record.key, error = error.message, "the operation must be retried");
            done = false;
        }
    }
    done
}
