//! The task that owns the core: carries its effects out over a [`Carrier`] and publishes what it sees.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::effect::{Effect, Recipient, Seed};
use super::modes::Membership;
use crate::member::{GossipClock, Meta, SharedView, View};
use shoal_model::{NodeId, Timestamp};

/// Most commands that wait; whoever sends more waits for room.
pub const MAX_COMMANDS: usize = 64;
/// How often the view is published at most, for every hundred members: it is made anew, and its readers look at all of it.
const PUBLISH_PERIOD: Duration = Duration::from_millis(5);
/// The same while many members arrive and nothing else happens; at most [`ARRIVALS_WITHIN`].
const ARRIVALS_PERIOD: Duration = Duration::from_millis(100);
const ARRIVALS_WITHIN: Duration = Duration::from_secs(1);

/// Carries datagrams between members. They may be lost, doubled and reordered, never changed.
#[async_trait]
pub trait Carrier: Send + Sync + 'static {
    /// Sends a datagram, or drops it; must not wait for the network for long.
    async fn send(&self, to: &Recipient, datagram: Bytes);

    /// Whether `node` is reached without its addresses.
    fn is_connected(&self, node: &NodeId) -> bool;

    /// The round-trip time to `node`, if it is known.
    fn round_trip(&self, _node: &NodeId) -> Option<Duration> {
        None
    }

    /// Waits for a datagram and gives the sender's certain name. Cancel-safe.
    async fn receive(&self) -> (NodeId, Bytes);
}

/// What the driver is asked.
#[derive(Debug)]
pub enum DriverCommand {
    /// Tell this about this node. What is too large is dropped and logged.
    Tell(Meta),
    /// Ask these first.
    Join(Vec<Seed>),
    /// Say goodbye; answered once the goodbyes are sent. The driver ends.
    Leave(oneshot::Sender<()>),
}

/// Runs `core` until it has left or nobody can command it any more. `started` is this node's clock at the call: the
/// core's time goes on from there with tokio's clock, so that steps of the wall clock do not look like pauses.
pub async fn run(
    core: Membership,
    carrier: Arc<dyn Carrier>,
    started: Timestamp,
    mut commands: mpsc::Receiver<DriverCommand>,
    view: watch::Sender<SharedView>,
) {
    let mut driver =
        Driver { core, carrier, started, origin: Instant::now(), view, publish_at: None, transitions: None };
    driver.carry_out().await;
    loop {
        let due = driver.next_wake();
        tokio::select! {
            biased;
            command = commands.recv() => match command {
                None => return,
                Some(command) => if driver.command(command).await { return },
            },
            (from, datagram) = driver.carrier.receive() => {
                let now = driver.now();
                driver.core.received(now, &from, &datagram);
                if let Some(round_trip) = driver.carrier.round_trip(&from) {
                    driver.core.set_round_trip(&from, round_trip);
                }
            }
            () = tokio::time::sleep_until(due) => {
                let now = driver.now();
                driver.core.due(now);
            }
        }
        driver.carry_out().await;
    }
}

struct Driver {
    core: Membership,
    carrier: Arc<dyn Carrier>,
    started: Timestamp,
    origin: Instant,
    view: watch::Sender<SharedView>,
    /// When a changed view is published.
    publish_at: Option<Instant>,
    /// See [`Membership::transitions_while_crowded`]: as of the last view.
    transitions: Option<u64>,
}

impl Driver {
    fn now(&self) -> Timestamp {
        self.started + self.origin.elapsed()
    }

    fn next_wake(&self) -> Instant {
        let idle = Duration::from_secs(1);
        let core = self.core.next_due().map_or(idle, |due| due.since(self.started));
        let core = self.origin + core;
        self.publish_at.map_or(core, |at| at.min(core))
    }

    /// Says whether the driver ends.
    async fn command(&mut self, command: DriverCommand) -> bool {
        let now = self.now();
        match command {
            DriverCommand::Tell(meta) => {
                if let Err(error) = self.core.tell(now, meta) {
                    tracing::warn!(%error, "failed to publish the node's metadata by gossip");
                }
            }
            DriverCommand::Join(seeds) => self.core.join(now, seeds),
            DriverCommand::Leave(done) => {
                self.core.leave(now);
                self.carry_out().await;
                // The caller may have given up.
                let _ = done.send(());
                return true;
            }
        }
        false
    }

    async fn carry_out(&mut self) {
        let effects: Vec<Effect> = self.core.drain().collect();
        let now = Instant::now();
        for effect in effects {
            match effect {
                Effect::Send { to, bytes } => {
                    if self.publish_at.is_some() && self.lacks_way(&to) {
                        self.publish();
                    }
                    self.carrier.send(&to, bytes).await;
                }
                Effect::Changed => {
                    let at = now + self.publish_within();
                    self.publish_at = Some(self.publish_at.map_or(at, |planned| planned.min(at)));
                }
            }
        }
        if self.publish_at.is_some_and(|at| at <= now) {
            self.publish();
        }
    }

    /// Whether it is a member that must be dialled, and whose addresses the view does not have.
    fn lacks_way(&self, to: &Recipient) -> bool {
        let Recipient::Member(node) = to else { return false };
        let is_shown = self.view.borrow().members.get(node).is_some_and(|one| !one.meta.addresses.is_empty());
        !is_shown && !self.carrier.is_connected(node)
    }

    fn publish_within(&self) -> Duration {
        let hundreds = u32::try_from(self.view.borrow().members.len() / 100).unwrap_or(u32::MAX);
        let only_arrivals = self.transitions.is_some() && self.transitions == self.core.transitions_while_crowded();
        if only_arrivals { ARRIVALS_WITHIN.min(ARRIVALS_PERIOD * hundreds) } else { PUBLISH_PERIOD * hundreds }
    }

    fn publish(&mut self) {
        (self.publish_at, self.transitions) = (None, self.core.transitions_while_crowded());
        let clock = Some(GossipClock { started: self.started, origin: self.origin });
        self.view.send_replace(Arc::new(View { clock, ..self.core.view() }));
    }
}
