//! What follows a failed dial: the backoff before the next one, the log and the counters.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

use super::{BACKOFF_FIRST, Links, Peer};
use crate::fabric::{DialError, OWN_CERTIFICATE_REVOKED};
use shoal_model::{Backoff, NodeId};

impl Peer {
    pub(super) fn failed(&mut self, addresses: Vec<SocketAddr>, now: Instant, jitter: f64, max_wait: Duration) {
        let wait = Backoff::new(BACKOFF_FIRST, max_wait).delay(self.failures);
        self.failures += 1;
        self.not_before = Some(now + wait.mul_f64(jitter));
        self.failed_at = addresses;
    }
}

impl Links {
    /// Logs a failed dial. A failure that needs an operator is logged once at a higher level.
    pub(super) fn tell(&self, peer: &NodeId, error: &DialError) {
        let failures = self.0.peers.lock().0.get(peer).map_or(0, |peer| peer.failures);
        if matches!(error, DialError::Refused { reason, .. } if reason == OWN_CERTIFICATE_REVOKED) {
            let rejections = &self.counters().rejected_as_revoked;
            if rejections.get() == 0 {
                tracing::error!(%peer, "this node's certificate is revoked: the node was removed from the cluster");
            }
            rejections.add_one();
        }
        if matches!(error, DialError::Version { .. }) && failures == 0 {
            tracing::warn!(%peer, %error, "the peer has an incompatible mesh protocol version or cluster identity");
        } else {
            tracing::debug!(%peer, %error, "failed to connect to a peer");
        }
    }
}
