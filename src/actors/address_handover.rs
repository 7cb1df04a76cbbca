//! Lets a node process that stops keep the floating API address until its successor has it.
//!
//! While no machine has the address, a new connection can fail with "no route to host" instead of waiting. 0.2.0 rejects the
//! question, which ends the wait.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::cluster::senders;
use shoal_mesh::address::{Address, Class, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::router::{Handler, Protocol};
use shoal_mesh::sender::Senders;
use shoal_model::NodeId;
use shoal_store::Store;

/// The kernel removes an address that has not been renewed for about this time.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Both sides of a handover.
pub struct AddressHandover {
    mesh: Mesh,
    /// The address that this node holds.
    pub held: watch::Sender<Option<IpAddr>>,
    /// Cancelled when this node no longer waits for a successor.
    pub ended: CancellationToken,
}

/// Reports the address that this node holds. It has no handle on the mesh that owns it.
struct Holder(watch::Receiver<Option<IpAddr>>);

impl AddressHandover {
    /// Begins to answer other nodes.
    pub fn serve(mesh: &Mesh) -> Self {
        let (held, receiver) = watch::channel(None);
        mesh.exports().serve::<Holder>(Holder::ACTOR, Arc::new(Holder(receiver)));
        Self { mesh: mesh.clone(), held, ended: CancellationToken::new() }
    }

    /// If this node holds the address, waits until another node leads and has announced it.
    pub async fn wait_for_leader(&self, store: &Store) {
        let _end = self.ended.clone().drop_guard();
        let Some(address) = *self.held.borrow() else { return };
        let taken_over = async {
            while self.is_pending(address, store.leader()).await {
                sleep(POLL_INTERVAL).await;
            }
        };
        if timeout(HANDOVER_TIMEOUT, taken_over).await.is_err() {
            tracing::warn!(%address, "releasing the floating API address, although no new leader holds it");
        }
    }

    async fn is_pending(&self, address: IpAddr, leader: Option<String>) -> bool {
        let successor = leader.map(|name| NodeId(name.into())).filter(|node| node != self.mesh.me());
        let Some(successor) = successor else { return true };
        let to = Address::new(&successor, Holder::ACTOR);
        self.mesh.call::<Holder>(&to, (), HANDOVER_TIMEOUT).await.is_ok_and(|held| held != Some(address))
    }
}

impl Protocol for Holder {
    const ACTOR: &'static str = "api/address";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = ();
    type Answer = Option<IpAddr>;

    fn senders((): &()) -> Senders {
        senders::ADDRESS_HANDOVER
    }
}

#[async_trait]
impl Handler<Holder> for Holder {
    async fn handle(&self, _: &NodeId, (): ()) -> Result<Option<IpAddr>, Rejection> {
        Ok(*self.0.borrow())
    }
}
