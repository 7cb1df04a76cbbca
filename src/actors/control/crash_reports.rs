//! Sends the crashes of controllers to the other replicas, expires them, and writes the event of each skip.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

use super::guard::ControllerGuard;
use crate::executor::Executor;
use crate::service::Service as Task;
use crate::supervisor::Child;
use shoal_controllers::crashes::CrashList;
use shoal_mesh::address::{Address, Class, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::router::{Handler, Protocol};
use shoal_mesh::sender::Senders;
use shoal_model::NodeId;
use shoal_plan::write;
use shoal_registry::Registry;
use shoal_registry::identity::CONTROLLER_PREFIX;
use shoal_world::task::TaskError;
use shoal_world::tick;

/// While there are crashes, they are sent this often, so that a replica that was down learns of them.
const INTERVAL: Duration = Duration::from_secs(2);

/// The protocol, its handler and its sender.
pub struct CrashReports {
    pub guard: Arc<ControllerGuard>,
    pub registry: Arc<Registry>,
    pub mesh: Mesh,
}

impl Protocol for CrashReports {
    const ACTOR: &'static str = "control/crashes";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = CrashList;
    type Answer = ();

    fn senders(_: &CrashList) -> Senders {
        Senders::Voters
    }
}

#[async_trait]
impl Handler<CrashReports> for ControllerGuard {
    async fn handle(&self, _: &NodeId, crashes: CrashList) -> Result<(), Rejection> {
        self.update(|list| list.merge(crashes));
        Ok(())
    }
}

impl CrashReports {
    /// Serves the protocol, and returns the task. A worker runs no controllers and has neither.
    pub fn child(self) -> Option<Child> {
        if self.registry.store().is_worker() {
            return None;
        }
        self.mesh.exports().serve::<Self>(Self::ACTOR, self.guard.clone());
        let reports = Arc::new(self);
        Some(Task::child(Self::ACTOR, move || Arc::clone(&reports).run()))
    }

    async fn run(self: Arc<Self>) -> Result<(), TaskError> {
        let store = self.registry.store();
        let mut crashes = self.guard.subscribe();
        let mut announced = BTreeSet::new();
        loop {
            crashes.wait_for(|list| !list.is_empty()).await?;
            let skips = self.guard.active_skips(store);
            let existing: Vec<_> = skips.iter().filter_map(|(work, object)| Some((work, object.as_ref()?))).collect();
            let active: Vec<_> = existing.iter().map(|(work, _)| *work).collect();
            self.guard.update(|list| list.expire(self.registry.world().clock.now(), &active));
            let list = crashes.borrow().clone();
            self.send(&list).await;
            announced.retain(|work| active.contains(&work));
            for (work, object) in existing {
                if announced.contains(work) || store.leader().as_deref() != Some(&*self.mesh.me().0) {
                    continue;
                }
                let event = write::event(object, true, "ControllerCrashed", work.describe_skip());
                let identity = format!("{CONTROLLER_PREFIX}{}", work.controller);
                if Executor::execute(&*self.registry, &identity, 0, event).await.is_ok() {
                    announced.insert(work.clone());
                }
            }
            tick::sleep(INTERVAL).await;
        }
    }

    /// Failures are ignored. An older release rejects the call, and a replica that is down gets a later one.
    async fn send(&self, list: &CrashList) {
        let others = self.registry.store().members().into_iter().filter(|replica| replica.node != *self.mesh.me().0);
        let calls = others.map(|replica| async move {
            let to = Address::new(&NodeId(replica.node.into()), Self::ACTOR);
            let _ = self.mesh.call::<Self>(&to, list.clone(), INTERVAL).await;
        });
        futures::future::join_all(calls).await;
    }
}
