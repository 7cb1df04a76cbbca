//! The end of a pod behind services: no node leads anybody there any more when its containers are told to end.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use tokio::time::timeout;

use super::applied::AppliedRules;
use crate::cluster::feed::server::FeedServer;
use crate::cluster::senders;
use shoal_mesh::address::{Address, CallError, Class, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::member::{Life, SharedView};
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

/// Asks a replica to say when the rules of all workers that follow it are those of a revision or later ones.
pub struct FollowersRulesReached;

impl Protocol for FollowersRulesReached {
    const ACTOR: &'static str = "network/services-of-followers";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = Revision;
    type Answer = ();

    fn senders(_: &Revision) -> Senders {
        senders::REPORTS
    }
}

/// Answers for a replica's followers. One round of questions serves all pods that end meanwhile.
pub struct RulesOfFollowers {
    feed: Arc<FeedServer>,
    store: Store,
    mesh: Mesh,
    within: Duration,
    /// The revision of the last round; held during one.
    asked: tokio::sync::Mutex<Revision>,
}

impl RulesOfFollowers {
    /// Answers from now on; a follower is waited for at most `within`.
    pub fn export(feed: Arc<FeedServer>, store: Store, mesh: Mesh, within: Duration) {
        let this = Self { feed, store, mesh: mesh.clone(), within, asked: tokio::sync::Mutex::new(Revision(0)) };
        mesh.exports().serve::<FollowersRulesReached>(FollowersRulesReached::ACTOR, Arc::new(this));
    }
}

#[async_trait]
impl Handler<FollowersRulesReached> for RulesOfFollowers {
    async fn handle(&self, _from: &NodeId, revision: Revision) -> Result<(), Rejection> {
        self.store.applied(revision).await.map_err(|error| Rejection::Failed(error.to_string()))?;
        let mut asked = self.asked.lock().await;
        if *asked < revision {
            let newest = self.store.revision();
            ask::<ServiceRulesReached>(&self.mesh, self.feed.followers(), newest, self.within).await;
            *asked = newest;
        }
        Ok(())
    }
}

/// Asks those of `nodes` that are heard, and waits for each while it is. False where one does not know the question.
async fn ask<P>(mesh: &Mesh, nodes: impl IntoIterator<Item = NodeId>, revision: Revision, within: Duration) -> bool
where
    P: Protocol<Request = Revision, Answer = ()>,
{
    let ask = |node: NodeId| async move {
        let (to, mut members) = (Address::new(&node, P::ACTOR), mesh.view());
        let is_silent = |view: &SharedView| view.members.get(&node).is_none_or(|one| one.life != Life::Alive);
        let silent = async { drop(members.wait_for(is_silent).await) };
        tokio::select! {
            biased;
            () = silent => true,
            answer = mesh.call::<P>(&to, revision, within) => {
                !matches!(answer, Err(CallError::Refused(Rejection::UnknownActor(_))))
            }
        }
    };
    !join_all(nodes.into_iter().map(ask)).await.contains(&false)
}

/// Takes pods out of services.
pub struct ServiceExit {
    /// Services and their endpoints.
    pub cache: Arc<ObjectCache>,
    /// Who the replicas are.
    pub store: Store,
    /// The other nodes.
    pub mesh: Mesh,
    /// `mesh.peers`: where there are more other nodes, each is asked by the replica that it follows.
    pub peers: usize,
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
            if !view.is_larger_than(self.peers + 1) || !self.ask_replicas(revision).await {
                ask::<ServiceRulesReached>(&self.mesh, view.members.keys().cloned(), revision, self.within).await;
            }
            tokio::time::sleep(IN_FLIGHT).await;
        };
        let _ = timeout(self.within, gone).await;
    }

    /// Asks the replicas, for themselves and their followers. False where one is of a release that does not ask its followers.
    async fn ask_replicas(&self, revision: Revision) -> bool {
        let replicas: Vec<NodeId> = self.store.members().into_iter().map(|one| NodeId(one.node.into())).collect();
        let (_, understood) = tokio::join!(
            ask::<ServiceRulesReached>(&self.mesh, replicas.clone(), revision, self.within),
            ask::<FollowersRulesReached>(&self.mesh, replicas, revision, self.within),
        );
        understood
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

#[cfg(test)]
mod tests;
