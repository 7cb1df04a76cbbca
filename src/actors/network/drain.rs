//! The end of a pod behind services: no node leads anybody there any more when its containers are told to end.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use tokio::time::timeout;

use super::applied::AppliedRules;
use crate::cluster::senders;
use shoal_mesh::address::{Address, Class, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::member::Life;
use shoal_mesh::router::{Handler, Protocol};
use shoal_mesh::sender::Senders;
use shoal_model::{NodeId, Revision};
use shoal_plan::net::policies::addresses_of;
use shoal_plan::net::services::Services;
use shoal_store::Store;
use shoal_view::ObjectCache;

/// How often it is looked whether the endpoints are told of the pod's end.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// Time for the last connections to arrive and be accepted: closing a listener resets those that wait.
const IN_FLIGHT: Duration = Duration::from_millis(100);

/// Asks a node to say when its rules for services are those of a revision or later ones.
pub struct ServiceRulesReached;

impl Protocol for ServiceRulesReached {
    const ACTOR: &'static str = "network/services";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = Revision;
    type Answer = ();

    fn senders(_: &Revision) -> Senders {
        senders::REPORTS
    }
}

/// Answers for this node.
pub struct RulesOfNode {
    /// The objects that the rules are made from.
    pub cache: Arc<ObjectCache>,
    /// Where these come from.
    pub store: Store,
    /// The task that makes them.
    pub applied: Arc<AppliedRules>,
}

#[async_trait]
impl Handler<ServiceRulesReached> for RulesOfNode {
    async fn handle(&self, _from: &NodeId, revision: Revision) -> Result<(), Rejection> {
        self.store.applied(revision).await.map_err(|error| Rejection::Failed(error.to_string()))?;
        self.cache.reached(revision).await;
        self.applied.reached().await;
        Ok(())
    }
}

/// Takes pods out of services.
pub struct ServiceExit {
    /// Services and their endpoints.
    pub cache: Arc<ObjectCache>,
    /// The other nodes.
    pub mesh: Mesh,
    /// Longest wait for all of it.
    pub within: Duration,
}

impl ServiceExit {
    /// Returns when no node that is heard leads anybody to the pod, or after the longest wait. A pod behind no service waits for
    /// nothing.
    pub async fn leave(&self, uid: &str) {
        let gone = async {
            let Some(revision) = self.told(uid).await else { return };
            let view = self.mesh.view().borrow().clone();
            let live = view.members.iter().filter(|(_, member)| member.life == Life::Alive);
            let ask = live.map(|(node, _)| {
                let to = Address { node: node.clone(), actor: ServiceRulesReached::ACTOR.into() };
                async move {
                    let mut members = self.mesh.view();
                    let silent = async {
                        drop(
                            members
                                .wait_for(|view| view.members.get(node).is_none_or(|one| one.life != Life::Alive))
                                .await,
                        )
                    };
                    tokio::select! {
                        _ = self.mesh.call::<ServiceRulesReached>(&to, revision, self.within) => {}
                        () = silent => {}
                    }
                }
            });
            // Who does not answer cannot be waited for.
            join_all(ask).await;
            tokio::time::sleep(IN_FLIGHT).await;
        };
        let _ = timeout(self.within, gone).await;
    }

    /// A revision at which all endpoints say that the pod is going; `None` where it is no endpoint.
    async fn told(&self, uid: &str) -> Option<Revision> {
        loop {
            let snapshot = self.cache.snapshot();
            let pod = snapshot.by_uid(uid)?;
            let leads = snapshot.projection::<Services>().leads_to(&pod.key.namespace, &addresses_of(pod))?;
            if !leads {
                return Some(snapshot.revision());
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}
