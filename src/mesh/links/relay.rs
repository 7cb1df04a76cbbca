//! Peers that cannot be dialled, reached through nodes that can: which relay is asked, and when the direct way is back.
//!
//! A relayed connection is one between two nodes like any other, certificates checked by both; only its packets travel
//! on a byte stream to the relay and on another from there. Rooms: `carry` the relay's part, `arrive` the far end's,
//! `pump` packets between a tunnel and a stream.
//!
//! A relay carries only between members, only over direct connections of its own, and what comes over a relayed
//! connection is never carried: there are no chains, hence no loops.

mod arrive;
mod carry;
mod pump;

#[cfg(test)]
mod tests;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::link::Link;
use super::{Links, open};
use crate::address::{CallError, Class, Rejection};
use crate::fabric::{Channel, Close, Duplex};
use crate::member::{Life, Member};
use crate::router::ActorRouter;
use crate::sender::Senders;
use crate::wire::Frame;
use shoal_model::message_pack::decode_named;
use shoal_model::{Backoff, NodeId, SharedSort as _};

pub use carry::{Carrying, MAX_CARRIED, MAX_CARRIED_OF};

/// The actor that carries between two others.
pub const CARRY: &str = "relay";
/// The actor at the far end of a tunnel.
pub const ARRIVE: &str = "relay-end";
/// Version of the headers of both.
const VERSION: u16 = 1;

/// A direct dial without an answer for this long is no longer waited for alone.
pub const RELAY_AFTER: Duration = Duration::from_millis(500);
/// Most relays asked for one dial.
pub const MAX_ASKED: usize = 3;
/// A further relay is asked when those before have not answered for this long.
const STAGGER: Duration = Duration::from_millis(150);
/// How long asking one relay may take; it may have to dial first.
const ASK_WITHIN: Duration = Duration::from_secs(2);
/// How long a handshake through a tunnel may take.
const DIAL_THROUGH_WITHIN: Duration = Duration::from_millis(1500);
/// How long all of it may take.
const RELAY_WITHIN: Duration = Duration::from_secs(3);
/// A peer that needed a relay within this time is dialled both ways at once.
pub const REMEMBERED: Duration = Duration::from_mins(1);
/// The direct way is tried again after this time, after twice as long each time it fails.
pub const DIRECT_FIRST: Duration = Duration::from_secs(5);
/// The longest wait until the direct way is tried again.
pub const DIRECT_MAX: Duration = Duration::from_secs(30);
/// A tunnel stays for this long after its connection has ended, so that the other end is told.
const FAREWELL: Duration = Duration::from_millis(500);

/// Asks a relay for a stream to `target`.
#[derive(Debug, Serialize, Deserialize)]
struct Carry {
    target: NodeId,
}

/// Tells the far end whose packets come.
#[derive(Debug, Serialize, Deserialize)]
struct Arrive {
    origin: NodeId,
}

/// Exports both actors of this module.
pub(super) fn export(exports: &ActorRouter, links: &Links) {
    exports.serve_streams(CARRY, VERSION..=VERSION, Senders::Members, Arc::new(carry::Relay::of(links)));
    exports.serve_streams(ARRIVE, VERSION..=VERSION, Senders::Members, Arc::new(arrive::FarEnd::of(links)));
}

/// Whether `actor` may not be asked over a relayed connection.
pub(super) fn needs_direct(actor: &str) -> bool {
    actor == CARRY || actor == ARRIVE
}

fn read<T: DeserializeOwned>(header: &[u8]) -> Result<T, Rejection> {
    decode_named(header).map_err(|error| Rejection::UnknownMessage(error.to_string()))
}

type Tunnelled = Pin<Box<dyn Future<Output = ()> + Send>>;

impl Links {
    /// Whether the connection to `peer` goes through another node; `None` where there is none.
    pub fn is_relayed(&self, peer: &NodeId) -> Option<bool> {
        self.present(peer).map(|link| link.channel.is_relayed())
    }

    /// Whether others may reach `peer`, so that asking them is worth while.
    pub(super) fn may_relay(&self, peer: &NodeId) -> bool {
        self.0.fabric.has_tunnels() && self.is_member(peer)
    }

    fn is_member(&self, node: &NodeId) -> bool {
        self.0.view.borrow().reaches(node)
    }

    /// Connects to `peer` through the first relay that can.
    pub(super) async fn dial_relayed(&self, peer: &NodeId) -> Option<Arc<Link>> {
        let asked = async {
            let mut asked: FuturesUnordered<_> =
                self.relays(peer).into_iter().zip(0..).map(|(relay, turn)| self.ask(relay, peer, turn)).collect();
            while let Some(answer) = asked.next().await {
                let Some((relay, stream)) = answer else { continue };
                if let Some(link) = self.dial_through(peer, relay, stream).await {
                    return Some(link);
                }
            }
            None
        };
        timeout(RELAY_WITHIN, asked).await.ok().flatten()
    }

    /// Whom to ask: those with a direct connection and a good name first, at random among equals.
    fn relays(&self, peer: &NodeId) -> Vec<NodeId> {
        if !self.may_relay(peer) {
            return Vec::new();
        }
        let view = self.0.view.borrow().clone();
        let direct = self.0.peers.lock().direct();
        let fits = |one: &&Member| one.node != *peer && one.node != self.0.context.me && !self.is_refused(&one.node);
        let connected = direct.iter().filter(|node| view.reaches(node)).filter_map(|node| view.members.get(node));
        let mut candidates: Vec<_> = connected.filter(fits).collect();
        if candidates.len() < MAX_ASKED {
            candidates = view.reachable().filter(fits).collect();
        }
        candidates.shuffle(&mut *self.0.rng.lock());
        candidates.shared_sort_by_key(|member| (!direct.contains(&member.node), member.life == Life::Suspect));
        candidates.into_iter().take(MAX_ASKED).map(|member| member.node.clone()).collect()
    }

    async fn ask(&self, relay: NodeId, peer: &NodeId, turn: u32) -> Option<(NodeId, Duplex)> {
        sleep(STAGGER * turn).await;
        match self.lead_to(&relay, CARRY, &Carry { target: peer.clone() }, Instant::now() + ASK_WITHIN).await {
            Ok(stream) => Some((relay, stream)),
            Err(error) => {
                tracing::debug!(%peer, %relay, %error, "failed to open a stream through a relay");
                None
            }
        }
    }

    /// A byte stream to an actor of this module, over a direct connection.
    async fn lead_to(
        &self,
        node: &NodeId,
        actor: &str,
        header: &(impl Serialize + Sync),
        until: Instant,
    ) -> Result<Duplex, CallError> {
        let body = rmp_serde::to_vec_named(header).map_err(|error| Rejection::Failed(error.to_string()))?;
        let link = timeout_at(until, self.direct(node)).await.map_err(|_| CallError::Unreachable(node.clone()))?;
        let link = link.ok_or_else(|| CallError::Unreachable(node.clone()))?;
        let busy = Arc::new(link.busy());
        let left = until.saturating_duration_since(Instant::now()).as_millis().max(1);
        let deadline_ms = u32::try_from(left).unwrap_or(u32::MAX);
        let body = Bytes::from(body);
        let frame = Frame::Open { actor: actor.into(), class: Class::Control, version: VERSION, deadline_ms, body };
        let duplex = timeout_at(until, link.channel.open()).await.map_err(|_| CallError::Shed(node.clone()))?;
        let duplex = duplex.map_err(|_| CallError::Lost(node.clone()))?;
        Ok(open::ask(&link, busy, duplex, &frame, until).await?.1)
    }

    async fn dial_through(&self, peer: &NodeId, relay: NodeId, stream: Duplex) -> Option<Arc<Link>> {
        let tunnel = self.0.fabric.tunnel()?;
        let at = tunnel.at();
        let mut tunnelled: Tunnelled = Box::pin(self.clone().run_tunnel(relay.clone(), pump::run(tunnel, stream)));
        let dialled = tokio::select! {
            biased;
            () = &mut tunnelled => return None,
            dialled = timeout(DIAL_THROUGH_WITHIN, self.0.fabric.dial(peer, at)) => dialled.ok()?,
        };
        let channel = dialled
            .inspect_err(|error| tracing::debug!(%peer, %relay, %error, "failed to connect through a relay"))
            .ok()?;
        if channel.peer() != peer {
            channel.close(Close::Refused);
            return None;
        }
        let link = self.adopt(channel.clone(), true)?;
        self.counters().relayed.add_one();
        tracing::info!(%peer, %relay, "a peer is not directly reachable; relaying through another node");
        self.0.tasks.spawn(async move {
            tokio::select! {
                () = tunnelled => {}
                () = bid_farewell(channel) => {}
            }
        });
        Some(link)
    }

    /// Runs a tunnel until it ends, or until gossip tells that the node which carries it has.
    async fn run_tunnel(self, relay: NodeId, pump: impl Future<Output = ()> + Send) {
        tokio::select! {
            () = pump => {}
            () = self.ends(&relay) => {}
        }
    }

    /// Waits until `node` is no longer a member that may be talked to.
    async fn ends(&self, node: &NodeId) {
        let mut view = self.0.view.clone();
        if view.wait_for(|view| !view.reaches(node)).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Tries now and then to do without the relay, while `link` is used.
    pub(super) async fn straighten(self, link: Arc<Link>) {
        let mut wait = DIRECT_FIRST;
        loop {
            let jitter = self.0.rng.lock().random_range(0.75..1.25);
            tokio::select! {
                () = link.is_done_with() => return,
                () = sleep(wait.mul_f64(jitter)) => {}
            }
            let addresses = (self.0.directory)(&link.peer);
            if self.dial_direct(&link.peer, &addresses).await.is_some() {
                tracing::info!(peer = %link.peer, "a peer is directly reachable again");
                return;
            }
            wait = Backoff::new(DIRECT_FIRST, DIRECT_MAX).after(wait);
        }
    }

    /// A direct connection has gone silent: replaces it by a relayed one, where a relay can reach the peer.
    pub(super) async fn reroute(self, peer: NodeId) {
        tracing::debug!(%peer, "a peer stopped responding; trying relays");
        let _ = self.dial_relayed(&peer).await;
    }
}

async fn bid_farewell(channel: Arc<dyn Channel>) {
    channel.closed().await;
    sleep(FAREWELL).await;
}
