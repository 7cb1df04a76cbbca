//! Drives membership over the links of a mesh: what gossip sends, receives and sees.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use rand::Rng as _;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::handle::Surroundings;
use crate::links::datagrams::Datagrams;
use crate::membership::{Carrier, DriverCommand, MAX_COMMANDS, Membership, MembershipSettings, Recipient, Seed, run};
use shoal_model::NodeId;

/// Dials of seeds that are under way at once; further ones are dropped.
const MAX_DIALS: usize = 64;

/// Runs membership until the mesh ends.
pub async fn drive(surroundings: Surroundings) -> std::io::Error {
    drive_with(MembershipSettings::default(), surroundings).await
}

/// The same with other settings.
pub async fn drive_with(settings: MembershipSettings, surroundings: Surroundings) -> std::io::Error {
    let Surroundings { me, generation, peers, view, meta, datagrams, leave, world } = surroundings;
    let started = world.clock.now();
    let seed = world.entropy.fork().next_u64();
    let first = meta.borrow().clone();
    let Ok(mut core) = Membership::new(&me, generation, first, settings, seed, started) else {
        return std::io::Error::other("the node's metadata is too large for gossip");
    };
    core.join(started, peers.into_iter().map(|(node, address)| Seed { node, address }));
    let (commands, commanded) = mpsc::channel(MAX_COMMANDS);
    let carrier = Arc::new(Wire { datagrams, dials: Mutex::new(JoinSet::new()) });
    let forwarded = forward(meta, leave, commands);
    tokio::select! {
        () = run(core, carrier, started, commanded, view) => {}
        () = forwarded => {}
    }
    // A node that has left stays until it is stopped.
    std::future::pending().await
}

/// Hands over what the node tells and its goodbye.
async fn forward(
    mut meta: tokio::sync::watch::Receiver<crate::member::Meta>,
    mut leave: mpsc::Receiver<tokio::sync::oneshot::Sender<()>>,
    commands: mpsc::Sender<DriverCommand>,
) {
    loop {
        let command = tokio::select! {
            changed = meta.changed() => match changed {
                Ok(()) => DriverCommand::Tell(meta.borrow_and_update().clone()),
                Err(_) => return std::future::pending().await,
            },
            said = leave.recv() => match said {
                Some(said) => DriverCommand::Leave(said),
                None => return std::future::pending().await,
            },
        };
        if commands.send(command).await.is_err() {
            return;
        }
    }
}

struct Wire {
    datagrams: Datagrams,
    dials: Mutex<JoinSet<()>>,
}

#[async_trait]
impl Carrier for Wire {
    async fn send(&self, to: &Recipient, datagram: Bytes) {
        match to {
            Recipient::Member(node) | Recipient::Seed(Seed { node: Some(node), .. }) => {
                self.datagrams.send(node, datagram);
            }
            Recipient::Seed(Seed { node: None, address }) => {
                let (datagrams, at) = (self.datagrams.clone(), *address);
                let mut dials = self.dials.lock();
                crate::joined::reap(&mut dials);
                if dials.len() < MAX_DIALS {
                    dials.spawn(async move {
                        let _ = datagrams.send_to_address(at, datagram).await;
                    });
                }
            }
        }
    }

    fn is_connected(&self, node: &NodeId) -> bool {
        self.datagrams.remote(node).is_some()
    }

    fn round_trip(&self, node: &NodeId) -> Option<Duration> {
        self.datagrams.round_trip(node)
    }

    async fn receive(&self) -> (NodeId, Bytes) {
        match self.datagrams.receive().await {
            Some(received) => received,
            None => std::future::pending().await,
        }
    }
}
