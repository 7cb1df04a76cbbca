//! Keeps packets to pod and Service addresses on the host from its boot until the node process has its own routes.
//!
//! Without these routes, such packets would follow the default route in plain text. They have the lowest priority and
//! need no link, so they can be added before the network is up, and any other route to a range takes precedence.

use std::net::IpAddr;
use std::path::Path;

use nix::libc::ESRCH;
use rtnetlink::packet_route::route::{RouteMessage, RouteProtocol, RouteType};
use rtnetlink::{Handle, RouteMessageBuilder};

use super::key;
use crate::Error;
use crate::network::Cidr;
use crate::network::link::{self, allow, failed};
use crate::network::options::NetworkOptions;

/// The metric of the routes, which identifies them.
pub const BOOT_METRIC: u32 = 4_000_000_083;

/// Makes the ranges of the node in `data` unreachable, if that node requires encryption. Returns the ranges.
///
/// # Errors
/// If the node's files cannot be read, or the kernel refuses a route.
pub async fn block_ranges(data: &Path) -> Result<Vec<Cidr>, Error> {
    let directory = data.join(key::DIRECTORY);
    let ranges = key::required_ranges(&directory)
        .map_err(|error| Error::System(format!("failed to read {}: {error}", directory.display())))?;
    block(&ranges).await?;
    Ok(ranges)
}

/// Makes `ranges` unreachable.
pub(super) async fn block(ranges: &[Cidr]) -> Result<(), Error> {
    let host = link::connect()?;
    for range in ranges {
        let added = host.route().add(route(*range)?).replace().execute().await;
        added.map_err(|error| failed("add the unreachable route to", &range.to_string(), &error))?;
    }
    Ok(())
}

/// Removes the routes of [`block`].
pub(super) async fn unblock_ranges(host: &Handle, options: &NetworkOptions) -> Result<(), Error> {
    for range in ranges(options) {
        let removed = allow(ESRCH, host.route().del(route(range)?).execute().await);
        removed.map_err(|error| failed("remove the unreachable route to", &range.to_string(), &error))?;
    }
    Ok(())
}

/// The pod and Service ranges of the cluster.
pub(super) fn ranges(options: &NetworkOptions) -> Vec<Cidr> {
    options.services.iter().chain([&options.cluster_cidr]).flat_map(|ranges| ranges.iter()).collect()
}

fn route(range: Cidr) -> Result<RouteMessage, Error> {
    let route: RouteMessageBuilder<IpAddr> = link::route_to(range)?.kind(RouteType::Unreachable).priority(BOOT_METRIC);
    // systemd-networkd deletes the routes of every other protocol when it starts.
    Ok(route.protocol(RouteProtocol::Kernel).build())
}
