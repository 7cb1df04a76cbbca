//! Replaces a silent connection by dialling the peer again.
//!
//! QUIC doubles its probe timeout without a limit (RFC 9002, 6.2.1). After a long network cut a connection therefore stays
//! silent for up to as long again, while a new connection works at once.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::Links;
use super::link::Link;
use shoal_model::SharedSort as _;

/// Interval between two dials, which is also the timeout of each.
const REDIAL_EVERY: Duration = Duration::from_secs(1);
/// Round trips that are added to the interval, so that the handshake with a distant peer can complete.
const HANDSHAKE_ROUND_TRIPS: u32 = 2;
/// A longer round trip counts as this long.
const MAX_ROUND_TRIP: Duration = Duration::from_secs(1);
/// Delay between the dials of two addresses of one peer (RFC 8305, 5).
const ADDRESS_DELAY: Duration = Duration::from_millis(250);

impl Links {
    /// Dials the peer of `link` directly until the link recovers, is replaced or ends.
    pub(super) async fn redial(self, link: Arc<Link>) {
        while link.is_in_place() && self.is_silent(&link) {
            let handshake = link.channel.round_trip().min(MAX_ROUND_TRIP) * HANDSHAKE_ROUND_TRIPS;
            let deadline = Instant::now() + self.allowing_for_load(REDIAL_EVERY) + handshake;
            let _ = timeout_at(deadline, self.dial_any_address(&link)).await;
            sleep_until(deadline).await;
        }
        link.finish_redial();
    }

    /// Whether `link` has received nothing for too long although it sent packets.
    pub(super) fn is_silent(&self, link: &Link) -> bool {
        link.is_silent(self.allowing_for_load(super::silence::SILENT_FOR), Instant::now())
    }

    async fn dial_any_address(&self, link: &Link) {
        let mut addresses = (self.0.directory)(&link.peer);
        // The address that worked last goes first.
        addresses.shared_sort_by_key(|address| *address != link.channel.remote());
        let dial = |(address, position): (SocketAddr, u32)| async move {
            sleep(ADDRESS_DELAY * position).await;
            self.dial_direct(&link.peer, &[address]).await
        };
        let mut dials: FuturesUnordered<_> = addresses.into_iter().zip(0..).map(dial).collect();
        while let Some(None) = dials.next().await {}
    }
}
