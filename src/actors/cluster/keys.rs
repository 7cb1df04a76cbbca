//! The authority's key among those who may lead: whoever leads gives it to a node before that votes, and again whenever
//! it changes. It travels over the mesh only, and lies in private files only.

pub mod repair;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;

use super::quorum_controller::KeyHolders;
use super::senders;
use shoal_mesh::address::{Address, Class, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::identity::{Error, HeldKeys, Identity, Keys, Lifetimes, LiveIdentity};
use shoal_mesh::router::{ActorRouter, Handler, Protocol};
use shoal_mesh::sender::Senders;
use shoal_model::NodeId;
use shoal_world::World;

/// How long one gift may take.
const GIVE_WITHIN: Duration = Duration::from_secs(2);

/// The messages.
pub struct KeyCalls;

impl Protocol for KeyCalls {
    const ACTOR: &'static str = "authority/keys";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = Keys;
    type Answer = HeldKeys;

    fn senders(_: &Keys) -> Senders {
        senders::KEYS
    }
}

/// This node's part: it takes the keys from the leader, and gives them where it leads.
#[derive(Clone)]
pub struct KeyRing {
    /// Keys on disk.
    pub identity: Arc<Mutex<Identity>>,
    /// What this node believes.
    pub live: LiveIdentity,
    /// How long this node's certificate lives.
    pub lifetimes: Lifetimes,
    /// The way to the others.
    pub mesh: Mesh,
    /// Clock.
    pub world: World,
}

impl KeyRing {
    /// Lets the leader give this node the keys.
    pub fn export(&self, exports: &ActorRouter) {
        exports.serve::<KeyCalls>(KeyCalls::ACTOR, Arc::new(self.clone()));
    }

    /// Keeps the keys, and shows from now on that this node votes: before whoever gave them lets it.
    fn take(&self, keys: Keys) -> Result<HeldKeys, Error> {
        let now = self.world.clock.now();
        let mut identity = self.identity.lock();
        let held = identity.distribute_key(keys, now)?;
        self.live.trust(identity.bundle())?;
        if identity.stale(&self.lifetimes, now).is_some() {
            identity.reissue(&self.lifetimes, now)?;
            self.live.renew(identity.node())?;
        }
        Ok(held)
    }
}

#[async_trait]
impl Handler<KeyCalls> for KeyRing {
    async fn handle(&self, from: &NodeId, keys: Keys) -> Result<HeldKeys, Rejection> {
        let held = self.take(keys).map_err(|error| Rejection::Failed(error.to_string()))?;
        tracing::info!(leader = %from, authority = %held.authority, "received the CA key; this node can now become the leader");
        Ok(held)
    }
}

#[async_trait]
impl KeyHolders for KeyRing {
    fn held(&self) -> Option<HeldKeys> {
        self.identity.lock().held()
    }

    async fn give(&self, node: &str) -> Result<HeldKeys, String> {
        let keys = self.identity.lock().keys().ok_or("the CA key is not on this node")?;
        let to = Address::new(&NodeId(node.into()), KeyCalls::ACTOR);
        self.mesh.call::<KeyCalls>(&to, keys, GIVE_WITHIN).await.map_err(|failure| failure.to_string())
    }

    fn dismiss(&self) {
        let mut identity = self.identity.lock();
        if let Err(error) = identity.dismiss() {
            tracing::warn!(%error, "failed to delete the CA key from this node");
        }
        // Wakes the renewal: the certificate says that this node votes.
        let _ = self.live.trust(identity.bundle());
    }
}
