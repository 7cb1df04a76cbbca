//! MTU of pod interfaces and of the tunnel, derived from the node's link.

use shoal_model::{IpFamily, IpRanges};

use super::{MIN_MTU, MIN_MTU_V6, VXLAN_OVERHEAD, VXLAN_OVERHEAD_V6};

/// The MTU for a node's pods, in bytes.
///
/// `link` is the MTU of the node's link and `running` that of the pods which already run. Running pods keep their MTU if it fits
/// the link: the bridge drops oversized frames silently, so all pods of a node need the same one.
pub fn for_pods(link: u32, running: Option<u32>, pods: IpRanges, may_tunnel: bool) -> u32 {
    let family = if pods.of(IpFamily::V6).is_some() { IpFamily::V6 } else { IpFamily::V4 };
    let wanted = if may_tunnel { tunnel_mtu(family, link) } else { link };
    running.filter(|running| *running <= link).unwrap_or(wanted)
}

/// MTU of the tunnel over a link with the MTU `link`.
pub(super) fn tunnel_mtu(family: IpFamily, link: u32) -> u32 {
    let (overhead, least) =
        if family == IpFamily::V4 { (VXLAN_OVERHEAD, MIN_MTU) } else { (VXLAN_OVERHEAD_V6, MIN_MTU_V6) };
    link.saturating_sub(overhead).max(least)
}

#[cfg(test)]
mod tests {
    #[test]
    fn pod_mtu_fits_the_link_and_the_tunnel() {
        let (v4, v6) = ("10.244.0.0/24", "fd00::/64");
        for (link, running, pods, may_tunnel, expected) in [
            (1500, None, v4, true, 1450),
            (1400, None, v4, false, 1400),
            (9001, None, v6, true, 8931),
            (1300, None, v6, true, 1280),
            (1500, Some(1500), v4, true, 1500),
            (1400, Some(1500), v4, true, 1350),
        ] {
            assert_eq!(super::for_pods(link, running, pods.parse().unwrap(), may_tunnel), expected);
        }
    }
}
