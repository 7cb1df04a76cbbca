//! Addresses that change: the peers a member dials at its start, and a check of its own addresses.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;

use crate::cluster::host_addresses;
use crate::service::Service;
use crate::supervisor::Child;
use shoal_world::tick;

/// How long the lookup of a `--join` name may delay a member's start.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval at which the node's own addresses are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Resolves the `--join` list of a member. A name that does not resolve is logged and skipped.
pub async fn resolve(join: &[String]) -> Vec<SocketAddr> {
    let lookups = join.iter().map(|name| async move {
        let found = timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host(name)).await;
        match found.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(addresses) => addresses.collect(),
            Err(error) => {
                tracing::warn!(name, %error, "failed to resolve an address given with --join");
                Vec::new()
            }
        }
    });
    join_all(lookups).await.concat()
}

/// The task `address-check`: logs a warning when one of `addresses` disappears from the machine.
pub fn check_child(addresses: &[IpAddr]) -> Child {
    host_addresses::record(addresses);
    Service::child("address-check", move || async move {
        let mut reported: Vec<IpAddr> = Vec::new();
        loop {
            tick::sleep(CHECK_INTERVAL).await;
            let missing = host_addresses::missing();
            for address in missing.iter().filter(|address| !reported.contains(address)) {
                tracing::warn!(
                    %address,
                    "this host no longer has the node's address; restart the node to use the new one, with \
                     --join HOST:PORT if the other nodes have moved too"
                );
            }
            reported = missing;
        }
    })
}
