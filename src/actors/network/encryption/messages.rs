//! The mesh protocol with which two nodes agree on their path. Messages have no response and may be lost.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::sync::mpsc;
use tokio::time::timeout;

use shoal_mesh::address::{Address, Class, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::router::{Handler, Protocol};
use shoal_mesh::sender::Senders;
use shoal_model::NodeId;
use shoal_plan::net::wireguard::TunnelMessage;

/// Maximum number of messages that wait for a connection.
const MAX_IN_FLIGHT: usize = 256;
/// Allows for a failed direct dial and a dial through a relay.
const SEND_TIMEOUT: Duration = Duration::from_secs(4);

struct TunnelMessages;

impl Protocol for TunnelMessages {
    const ACTOR: &'static str = "network/tunnel-paths";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = TunnelMessage;
    type Answer = ();

    /// The engine decides what each sender may change.
    fn senders(_: &TunnelMessage) -> Senders {
        Senders::Members
    }
}

struct Inbox(mpsc::Sender<(String, TunnelMessage)>);

#[async_trait]
impl Handler<TunnelMessages> for Inbox {
    async fn handle(&self, from: &NodeId, message: TunnelMessage) -> Result<(), Rejection> {
        if !message.is_within_limits() {
            return Err(Rejection::UnknownMessage("the message exceeds a limit".into()));
        }
        self.0.try_send((from.to_string(), message)).map_err(|_| Rejection::Busy)
    }
}

/// Queues each received message with the name in its sender's certificate.
pub(super) fn serve(mesh: &Mesh, received: mpsc::Sender<(String, TunnelMessage)>) {
    mesh.exports().serve::<TunnelMessages>(TunnelMessages::ACTOR, Arc::new(Inbox(received)));
}

/// Sends the queued messages concurrently, until the queue is closed.
pub(super) async fn send(mesh: &Mesh, mut unsent: mpsc::Receiver<(String, TunnelMessage)>) {
    let mut in_flight = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(()) = in_flight.next() => {}
            next = unsent.recv(), if in_flight.len() < MAX_IN_FLIGHT => {
                let Some((node, message)) = next else { return };
                in_flight.push(send_one(mesh, NodeId(node.into()), message));
            }
        }
    }
}

async fn send_one(mesh: &Mesh, node: NodeId, message: TunnelMessage) {
    let to = Address::new(&node, TunnelMessages::ACTOR);
    if let Ok(Err(error)) = timeout(SEND_TIMEOUT, mesh.cast::<TunnelMessages>(&to, message)).await {
        tracing::debug!(%node, %error, "failed to send a message about a WireGuard path");
    }
}
