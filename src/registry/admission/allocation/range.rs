//! Ranges of addresses for services: which may be asked for, and where to look for a free one.

use std::net::IpAddr;

use serde_json::json;

use shoal_kube::status::Cause;
use shoal_model::Cidr;

/// Tries before a range counts as exhausted.
pub const MAX_PROBES: u32 = 4096;

/// Refuses an address that is in no range, or is a range's first address or its broadcast address.
pub fn check(ranges: &[Cidr], address: &str) -> Result<(), Cause> {
    let is_usable =
        |range: &Cidr, ip: IpAddr| range.contains(ip) && ip != range.network() && (ip.is_ipv6() || ip != range.last());
    if address.parse().is_ok_and(|ip| ranges.iter().any(|range| is_usable(range, ip))) {
        return Ok(());
    }
    let all: Vec<String> = ranges.iter().map(ToString::to_string).collect();
    let why = format!(
        "failed to allocate IP {address}: the provided IP ({address}) is not in the valid range. \
         The range of valid IPs is {}",
        all.join(", ")
    );
    Err(Cause::invalid("spec.clusterIPs", &json!([address]), &why))
}

/// Where to look for a free address, after the network's and the API's. As in Kubernetes, the first ones are for those who choose:
/// they are handed out when all others are gone.
pub fn candidates(range: Cidr, start: u32) -> impl Iterator<Item = IpAddr> {
    let hosts = range.host_offsets();
    let usable = (hosts.end - hosts.start).clamp(1, u32::MAX - MAX_PROBES);
    let chosen = (usable / 16).clamp(16, 256).min(usable - 1);
    let dynamic = usable - chosen;
    let others = (0..dynamic.min(MAX_PROBES)).map(move |step| chosen + (start % dynamic + step) % dynamic);
    others.chain((0..chosen).rev()).filter_map(move |offset| range.nth(hosts.start + offset))
}
