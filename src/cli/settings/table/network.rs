//! The rows of the tables `network` and `ingress`.

use std::time::Duration;

use super::SECOND;
use crate::settings::parse;
use crate::settings::row::{Setting, many, one};
use shoal_plan::cluster::cloud::CloudProvider;
use shoal_plan::cluster::encryption::{OFF, WIREGUARD};
use shoal_plan::net::routes::paths::Routing;

const CLOUDS: [(&str, CloudProvider); 3] = [
    ("none", CloudProvider::BuiltIn),
    ("external", CloudProvider::External),
    ("external-routes", CloudProvider::ExternalWithRoutes),
];

const ROUTINGS: [(&str, Routing); 3] =
    [("auto", Routing::Auto), ("direct", Routing::Direct), ("tunnel", Routing::Tunnel)];

/// In the order of the reference.
pub const SETTINGS: &[Setting] = &[
    many(
        "network.pod_cidr",
        "address ranges",
        "Pod range of this node; its first address belongs to the bridge. Empty: a part of `network.cluster_cidr`, assigned when the node joins.",
        |s, v| {
            s.node.network.pod_cidr = if v.is_empty() { None } else { Some(parse::ranges(v)?) };
            Ok(())
        },
    ),
    many(
        "network.cluster_cidr",
        "address ranges",
        "Pod range of the cluster: one range, or one of each IP family for dual stack with the primary first. Set it on the first node. If it is unset and the default overlaps the host's networks, that node picks a free range.",
        |s, v| parse::ranges(v).map(|cidr| s.node.network.cluster_cidr = cidr),
    ).fixed(),
    one(
        "network.node_prefix",
        "number",
        "Prefix length of the IPv4 pod range that a joining node is assigned. 24 allows 253 pods per node, and 256 nodes in a /16. Existing nodes keep their ranges.",
        |s, v| parse::number(v, 8..=30).map(|prefix| s.node.network.node_prefix.v4 = prefix),
    ).on_restart(),
    one("network.node_prefix_ipv6", "number", "Prefix length of the IPv6 pod range that a joining node is assigned.", |s, v| {
        parse::number(v, 8..=126).map(|prefix| s.node.network.node_prefix.v6 = prefix)
    }).on_restart(),
    one(
        "network.cloud_provider",
        "none, external or external-routes",
        "`external`: a cloud controller manager initializes nodes and serves load balancers without a class. `external-routes`: it also routes the pod ranges.",
        |s, v| parse::choice(v, &CLOUDS).map(|cloud| s.node.network.cloud = cloud),
    ).on_restart(),
    one(
        "network.vxlan_port",
        "number",
        "UDP port of VXLAN, which carries pod traffic between nodes that have no direct route. After a change, that traffic fails between nodes that have restarted and nodes that have not.",
        |s, v| parse::number(v, 1..=65_535).map(|port| s.node.network.vxlan_port = port),
    ).on_restart(),
    many(
        "network.vxlan_sources",
        "list of address ranges",
        "Additional source ranges from which VXLAN is accepted, for nodes whose packets arrive from an address that their Node object does not list (NAT). Empty: only the addresses of cluster members.",
        |s, v| parse::each(v, parse::pool).map(|ranges| s.node.network.vxlan_sources = ranges.concat()),
    ),
    many(
        "network.routed_from",
        "list of address ranges",
        "Outside networks that may open connections to the pod and Service ranges through a route to a node. Empty: only pods and cluster members may.",
        |s, v| parse::each(v, parse::pool).map(|ranges| s.node.network.routed_from = ranges.concat()),
    ).live(),
    one(
        "network.open_firewall",
        "true or false",
        "Add rules for pod traffic to a host firewall that denies by default, such as ufw or firewalld. If false, Shoal removes its rules and you must allow that traffic yourself.",
        |s, v| parse::truth(v).map(|enabled| s.node.network.open_firewall = enabled),
    ),
    one(
        "network.routing",
        "auto, direct or tunnel",
        "How pods of a node on the same link are reached. `auto`: by a direct route if a probe between the two pod ranges succeeds, otherwise through VXLAN. `direct`: by a direct route, without a probe. `tunnel`: through VXLAN. Nodes behind a router are always reached through VXLAN.",
        |s, v| parse::choice(v, &ROUTINGS).map(|routing| s.node.network.routing = routing),
    ),
    many(
        "network.source_check_exempt_namespaces",
        "list of names",
        "Namespaces whose pods may send from any IP and MAC address, such as routers and VPN gateways. These pods can impersonate other pods and bypass NetworkPolicy.",
        |s, v| parse::each(v, parse::dns_name).map(|names| s.node.network.source_check_exempt = names),
    ),
    many(
        "network.service_cidr",
        "address ranges",
        "Service range of the cluster, in the IP families of `network.cluster_cidr`. Its first address belongs to the API. Set it on the first node. If it is unset and the default overlaps the host's networks, that node picks a free range.",
        |s, v| parse::ranges(v).map(|cidr| s.node.network.service_cidr = cidr),
    ).fixed(),
    one(
        "network.cluster_dns",
        "IP address",
        "Address of cluster DNS, within `network.service_cidr`. Every node serves it locally. Running pods keep the old address until they are recreated. Empty: the tenth address of the range.",
        |s, v| parse::optional(v, "an IP address", str::parse).map(|address| s.node.network.cluster_dns = address),
    ).on_restart(),
    many(
        "network.load_balancer_pools",
        "list of address ranges",
        "Unused addresses in the nodes' subnet for Services of type `LoadBalancer`, such as `192.0.2.64/27` or `192.0.2.70-192.0.2.79`. One live node holds each address. Empty: such Services use the addresses of all nodes.",
        |s, v| parse::each(v, parse::pool).map(|pools| s.node.network.load_balancer_pools = pools.concat()),
    ).live(),
    one(
        "network.drain_wait",
        "duration",
        "Maximum time that a terminating pod waits to be removed from the Service rules of all live nodes, 0s to 1m. It counts toward the grace period; `preStop` and SIGTERM follow.",
        |s, v| parse::within(v, Duration::ZERO, SECOND * 60).map(|wait| s.node.network.drain_wait = wait),
    ),
    one(
        "network.bridge",
        "name of at most 15 bytes",
        "Name of the pod bridge. Empty: `shoal0` for the data directory `/var/lib/shoal`, otherwise a name derived from the directory.",
        |s, v| parse::device(v).map(|name| s.node.network.bridge = name),
    ),
    one(
        "network.table",
        "name",
        "Name of the node's nftables tables. Empty: `shoal` for the data directory `/var/lib/shoal`, otherwise a name derived from the directory.",
        |s, v| parse::name(v).map(|name| s.node.network.nft_table = name),
    ),
    one(
        "network.mtu",
        "bytes",
        "MTU of pod interfaces. 0: the MTU of the node's link, less the VXLAN overhead (50 bytes, or 70 with IPv6) unless `network.routing` is `direct`.",
        |s, v| parse::number(v, 0..=65_535).map(|mtu| s.node.network.mtu = mtu),
    ),
    one(
        "network.encryption",
        "off or wireguard",
        "`wireguard`: encrypt all pod traffic between nodes, and connect nodes behind NAT. With several nodes, each needs the kernel's WireGuard or `wireguard-go`. Only the first node's file or `shoal config set` selects `off`, and no file turns off encryption that is on.",
        |s, v| parse::choice(v, &[(OFF, false), (WIREGUARD, true)]).map(|is_enabled| s.node.network.wireguard.is_enabled = is_enabled),
    ).live(),
    one(
        "network.wireguard_port",
        "number",
        "UDP port of WireGuard on this node.",
        |s, v| parse::number(v, 1..=65_535).map(|port| s.node.network.wireguard.port = port),
    ),
    one(
        "network.wireguard_endpoint",
        "host:port",
        "Public address and port that a router forwards to `network.wireguard_port` of this node. Empty: other nodes use the node's addresses and the addresses that its packets come from.",
        |s, v| {
            s.node.network.wireguard.endpoint = parse::optional(v, "a host with a port, such as 203.0.113.7:51843", parse::host_port)?;
            Ok(())
        },
    ),
    one(
        "network.key_rotation",
        "duration",
        "Age at which a node replaces its WireGuard key, 1s to 365d.",
        |s, v| parse::within(v, SECOND, Duration::from_hours(365 * 24)).map(|age| s.node.network.wireguard.key_rotation = age),
    ).live(),
    one(
        "ingress.http_port",
        "number",
        "HTTP port of the Ingress proxy. While an Ingress exists, the proxy listens on the nodes labeled `shoal.dev/ingress=true`, or on the voters and former voters if no node has that label.",
        |s, v| parse::number(v, 1..=65_535).map(|port| s.node.ingress.http_port = port),
    ),
    one("ingress.https_port", "number", "HTTPS port of the Ingress proxy, also used for HTTP/3 over UDP.", |s, v| {
        parse::number(v, 1..=65_535).map(|port| s.node.ingress.https_port = port)
    }),
    one("ingress.max_body", "size", "Maximum size of a request body, except for gRPC. 0: no limit.", |s, v| {
        parse::size(v).map(|bytes| s.node.ingress.max_body = bytes)
    }),
];
