//! Gets the CA key back to a replica that started without it, because its file was damaged.
//!
//! A voter fetches the key from any replica, so a leader can get it from a follower, and the only voter from its standby. A
//! standby only reports the loss, and the leader decides whether to send the key again.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;

use super::KeyRing;
use crate::cluster::quorum_controller::{KeyHolders as _, LeaderState};
use crate::service::Service;
use crate::supervisor::Child;
use shoal_mesh::address::{Address, Class, Rejection};
use shoal_mesh::identity::{self, Keys, REPLACE_CA, has_lost_ca_key};
use shoal_mesh::router::{Handler, Protocol};
use shoal_mesh::sender::Senders;
use shoal_model::NodeId;
use shoal_store::Store;
use shoal_store::raft::ReplicaRole;
use shoal_world::task::TaskError;

const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The number of failed rounds before the first error is logged.
const QUIET_ROUNDS: u64 = 3;
/// The number of rounds between two errors.
const LOG_EVERY: u64 = 60;

/// Reports that the sender has lost the CA key. The response to a voter contains the receiver's keys.
pub struct LostKeyCalls;

impl Protocol for LostKeyCalls {
    const ACTOR: &'static str = "authority/lost-key";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = ();
    type Answer = Option<Keys>;

    /// The handler checks the Raft membership, because `Senders::Voters` also accepts a former voter's certificate.
    fn senders((): &()) -> Senders {
        Senders::Members
    }
}

/// Both sides of the protocol.
#[derive(Clone)]
pub struct KeyRepair {
    /// This node's keys.
    pub keys: KeyRing,
    /// The Raft membership.
    pub store: Store,
    /// The leader's record of the replicas that have the key.
    pub leader_state: Arc<Mutex<LeaderState>>,
}

impl KeyRepair {
    /// Serves the protocol, and returns the task that repairs this node's key.
    pub fn serve(self) -> Child {
        self.keys.mesh.exports().serve::<LostKeyCalls>(LostKeyCalls::ACTOR, Arc::new(self.clone()));
        Service::child("key-repair", move || self.clone().run())
    }

    async fn run(self) -> Result<(), TaskError> {
        let directory = self.keys.identity.lock().directory().to_owned();
        let consent = directory.join(REPLACE_CA);
        let mut round = 0;
        while self.keys.held().is_none() && (self.is_voter() || has_lost_ca_key(&directory)) && !self.fetch().await? {
            if round >= QUIET_ROUNDS && self.store.leads() && consent.exists() {
                self.replace_ca()?;
                std::fs::remove_file(&consent)?;
                break;
            }
            if round % LOG_EVERY == QUIET_ROUNDS && self.is_voter() {
                tracing::error!(
                    "this voter has no CA key, and no other node has sent it; start the other voters and standbys. If \
                     none has the key, run `touch {}` on the leader to generate a new CA. Clients then need a new \
                     kubeconfig, and nodes that are down must join again",
                    consent.display()
                );
            }
            if round == QUIET_ROUNDS {
                // Release 0.2.0 lacks this protocol, but sends the key to all voters when it becomes the leader.
                self.store.step_aside().await;
            }
            round += 1;
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        std::future::pending().await
    }

    fn is_voter(&self) -> bool {
        self.store.role() != ReplicaRole::Learner
    }

    /// Calls the other replicas. Returns whether this node has the key now or, as a standby, has informed the leader.
    async fn fetch(&self) -> Result<bool, identity::Error> {
        for replica in self.store.members().into_iter().filter(|replica| replica.raft_id != self.store.raft_id()) {
            let to = Address::new(&NodeId(replica.node.as_str().into()), LostKeyCalls::ACTOR);
            let Ok(keys) = self.keys.mesh.call::<LostKeyCalls>(&to, (), CALL_TIMEOUT).await else { continue };
            // A replica that has missed a step of a rotation must not undo it.
            if let Some(keys) = keys.filter(|keys| keys.belong_to(&self.keys.live.bundle())) {
                if self.keys.held().is_none() {
                    self.keys.take(keys)?;
                    tracing::info!(from = replica.node.as_str(), "fetched the CA key");
                }
                return Ok(true);
            }
            if replica.standing == ReplicaRole::Leader && !self.is_voter() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn replace_ca(&self) -> Result<(), identity::Error> {
        let mut identity = self.keys.identity.lock();
        identity.found_anew(&self.keys.lifetimes, self.keys.world.clock.now())?;
        tracing::warn!("generated a new CA, as requested");
        self.keys.live.trust(identity.bundle())?;
        self.keys.live.renew(identity.node())
    }
}

#[async_trait]
impl Handler<LostKeyCalls> for KeyRepair {
    async fn handle(&self, from: &NodeId, _request: ()) -> Result<Option<Keys>, Rejection> {
        // A replica that is cut off may still list a node that has lost its vote.
        let is_current = self.store.barrier().await.is_ok();
        let mut is_voter = false;
        for replica in self.store.members().into_iter().filter(|replica| *replica.node == *from.0) {
            self.leader_state.lock().forget_key_of(replica.raft_id);
            is_voter |= replica.standing != ReplicaRole::Learner;
        }
        Ok(if is_current && is_voter { self.keys.identity.lock().keys() } else { None })
    }
}
