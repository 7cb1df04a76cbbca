//! The notices with which a node process announces its graceful shutdown to the replicas.
//!
//! A replica then closes the API connections that the node proxies, and delays requests for the node's pods until its next
//! process runs. Notices are not stored, and 0.2.0 rejects them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::address_handover::AddressHandover;
use crate::cluster::senders;
use shoal_mesh::address::{Address, Class, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::router::{Handler, Protocol};
use shoal_mesh::sender::Senders;
use shoal_model::NodeId;
use shoal_store::Store;

/// How long a notice is valid. It covers the rest of the shutdown and the start of the next process.
pub const NOTICE_LIFETIME: Duration = Duration::from_secs(20);
/// How long a replica may take to acknowledge a notice.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_millis(500);

/// The progress of a node process that has announced its shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopPhase {
    /// It accepts nothing new, or has exited.
    Closed,
    /// The node has a newer process, which may still be starting.
    Replaced,
}

/// A notice. It is always about its sender.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct StopNotice {
    /// The gossip generation of the process that stops.
    generation: u64,
}

/// The notices that this node has received: at most one for each member.
pub struct StoppingNodes {
    mesh: Mesh,
    notices: watch::Sender<Notices>,
    /// The handover of the floating API address at a shutdown.
    pub address: AddressHandover,
}

type Notices = BTreeMap<NodeId, (StopNotice, Instant)>;

/// Receives the notices. It has no handle on the mesh that owns it.
struct Receiver(watch::Sender<Notices>);

impl StopNotice {
    /// `generation` is the sender's current one, according to gossip.
    fn phase(self, age: Duration, generation: u64) -> Option<StopPhase> {
        let phase = if generation > self.generation { StopPhase::Replaced } else { StopPhase::Closed };
        (age < NOTICE_LIFETIME).then_some(phase)
    }
}

impl StoppingNodes {
    /// Begins to accept notices.
    pub fn serve(mesh: &Mesh) -> Arc<Self> {
        let notices = watch::Sender::new(Notices::new());
        mesh.exports().serve::<Receiver>(Receiver::ACTOR, Arc::new(Receiver(notices.clone())));
        Arc::new(Self { mesh: mesh.clone(), notices, address: AddressHandover::serve(mesh) })
    }

    /// Announces the shutdown of this node process. A replica that misses it sees a crash.
    pub async fn announce(&self, store: &Store) {
        let notice = StopNotice { generation: self.generation(self.mesh.me()) };
        let view = self.mesh.view().borrow().clone();
        let mut calls = Vec::new();
        for replica in store.members() {
            let to = Address::new(&NodeId(replica.node.into()), Receiver::ACTOR);
            if view.reaches(&to.node) {
                calls.push(async move { self.mesh.call::<Receiver>(&to, notice, ANNOUNCE_TIMEOUT).await });
            }
        }
        join_all(calls).await;
    }

    /// Returns `None` if `node` has not announced a shutdown recently.
    pub fn phase(&self, node: &NodeId) -> Option<StopPhase> {
        let (notice, received) = self.notices.borrow().get(node).copied()?;
        notice.phase(received.elapsed(), self.generation(node))
    }

    /// Waits until `node` is in [`StopPhase::Closed`].
    pub async fn until_closed(&self, node: &NodeId) {
        let mut notices = self.notices.subscribe();
        while self.phase(node) != Some(StopPhase::Closed) {
            // The sender lives in `self`, so waiting cannot fail.
            let _ = notices.changed().await;
        }
    }

    fn generation(&self, node: &NodeId) -> u64 {
        self.mesh.view().borrow().members.get(node).map_or(0, |member| member.generation)
    }
}

impl Protocol for Receiver {
    const ACTOR: &'static str = "api/stopping";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = StopNotice;
    type Answer = ();

    fn senders(_: &StopNotice) -> Senders {
        senders::STOP_NOTICES
    }
}

#[async_trait]
impl Handler<Receiver> for Receiver {
    async fn handle(&self, from: &NodeId, notice: StopNotice) -> Result<(), Rejection> {
        self.0.send_modify(|notices| {
            notices.retain(|_, (_, received)| received.elapsed() < NOTICE_LIFETIME);
            notices.insert(from.clone(), (notice, Instant::now()));
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stop_notice_applies_to_one_process_for_a_limited_time() {
        for (age_seconds, generation, expected) in [
            (19, 7, Some(StopPhase::Closed)),
            (0, 6, Some(StopPhase::Closed)),
            (1, 8, Some(StopPhase::Replaced)),
            (20, 7, None),
            (20, 8, None),
        ] {
            let notice = StopNotice { generation: 7 };
            let phase = notice.phase(Duration::from_secs(age_seconds), generation);
            assert_eq!(phase, expected, "{notice:?} after {age_seconds} s at generation {generation}");
        }
    }
}
