//! A transport between replicas that records when a snapshot is sent, so that a fault can interrupt the transfer.

use std::io;
use std::time::Duration;

use async_trait::async_trait;

use super::workload::Shared;
use shoal_actors::cluster::replicas::MeshPeers;
use shoal_store::{Peer, PeerAnswer, PeerRequest, Peers};

/// The product's transport, observed.
pub struct ObservedPeers {
    /// Carries the requests.
    pub peers: MeshPeers,
    /// Receives the observations in [`Shared::transfers`].
    pub shared: Shared,
}

#[async_trait]
impl Peers for ObservedPeers {
    async fn call(&self, target: &Peer, request: PeerRequest) -> io::Result<PeerAnswer> {
        let _transfer = match &request {
            PeerRequest::Chunk { to, .. } => Some(InFlight::new(&self.shared, *to)),
            _ => None,
        };
        self.peers.call(target, request).await
    }

    fn round_trip(&self, target: &Peer) -> Option<Duration> {
        self.peers.round_trip(target)
    }
}

/// Marks a chunk as in flight until its call returns or is cancelled.
struct InFlight<'a> {
    shared: &'a Shared,
    receiver: u64,
}

impl<'a> InFlight<'a> {
    fn new(shared: &'a Shared, receiver: u64) -> Self {
        shared.transfers.lock().insert(receiver);
        Self { shared, receiver }
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.shared.transfers.lock().remove(&self.receiver);
    }
}
