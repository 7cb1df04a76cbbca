//! The traffic that a host firewall must accept, in the syntax of iptables and of nftables.

use shoal_node::net::policies::PROXY_MARK;

use crate::network::options::NetworkOptions;
use crate::network::routes::wireguard_name;
use crate::network::{Cidr, IpFamily};
use crate::nft::NftFamily;

/// The ports at which the edge process tries to serve cluster DNS on the bridge address.
const DNS_PORTS: [u16; 2] = [53, 10_053];

/// A netfilter hook at which firewalls filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hook {
    Input,
    Forward,
    Output,
}

impl Hook {
    pub const ALL: [Self; 3] = [Self::Input, Self::Forward, Self::Output];

    /// The name of the built-in chain of iptables. nftables writes the hook in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Input => "INPUT",
            Self::Forward => "FORWARD",
            Self::Output => "OUTPUT",
        }
    }
}

/// One kind of traffic to accept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    /// The matches as `iptables -S` prints them.
    pub iptables: String,
    /// The matches for `nft`.
    pub nft: String,
}

/// What one node's pods need.
#[derive(Debug, Clone)]
pub struct Rules {
    /// The pod bridge. It also identifies the node's rules.
    pub bridge: String,
    /// For each family, the node's pod range and the cluster's.
    ranges: Vec<(Cidr, Cidr)>,
    api_port: Option<u16>,
    kubelet_port: Option<u16>,
}

impl Rules {
    pub fn new(options: &NetworkOptions) -> Self {
        Self {
            bridge: options.bridge.clone(),
            ranges: options.pod_cidr.iter().map(|pods| (pods, options.cluster_of(pods))).collect(),
            api_port: options.api.map(|api| api.node.port()),
            kubelet_port: options.traffic.kubelet_port,
        }
    }

    #[cfg(test)]
    pub fn example() -> Self {
        let ranges = vec![("10.244.1.0/24".parse().unwrap(), "10.244.0.0/16".parse().unwrap())];
        Self { bridge: "shoal0".into(), ranges, api_port: Some(6443), kubelet_port: None }
    }

    /// The address families of pods.
    pub fn families(&self) -> Vec<IpFamily> {
        self.cluster_ranges().map(|range| range.family()).collect()
    }

    /// The pod ranges of the whole cluster.
    pub fn cluster_ranges(&self) -> impl Iterator<Item = Cidr> {
        self.ranges.iter().map(|(_, cluster)| *cluster)
    }

    /// The rules for one hook; none if pods have no address of `family`.
    pub fn at(&self, hook: Hook, family: IpFamily) -> Vec<Rule> {
        let Some(&(pods, cluster)) = self.ranges.iter().find(|(pods, _)| pods.family() == family) else {
            return Vec::new();
        };
        let ip = NftFamily::of(family).ip;
        let from_pods = rule(format!("-s {cluster}"), format!("{ip} saddr {cluster}"));
        let to_pods = rule(format!("-d {cluster}"), format!("{ip} daddr {cluster}"));
        // The tunnel also carries packets without a pod address, such as those to a `hostNetwork` endpoint.
        let device = wireguard_name(&self.bridge);
        let from_tunnel = rule(format!("-i {device}"), format!("iifname \"{device}\""));
        let to_tunnel = rule(format!("-o {device}"), format!("oifname \"{device}\""));
        match hook {
            Hook::Input => self.input(pods, cluster),
            Hook::Forward => vec![from_pods, to_pods, from_tunnel, to_tunnel],
            Hook::Output => vec![to_pods],
        }
    }

    /// Pods reach DNS, the API, the kubelet port and Services whose endpoint is on the host network, but nothing else.
    /// Other nodes probe the bridge address. The Service rules mark new connections to the proxy's pool addresses.
    fn input(&self, pods: Cidr, cluster: Cidr) -> Vec<Rule> {
        let (bridge, ip) = (&self.bridge, NftFamily::of(pods.family()).ip);
        let Some(gateway) = pods.nth(1) else { return Vec::new() };
        let (bits, icmp) = if pods.family() == IpFamily::V4 { (32, "icmp") } else { (128, "ipv6-icmp") };
        let dns = |protocol, port| {
            rule(
                format!("-d {gateway}/{bits} -p {protocol} -m {protocol} --dport {port}"),
                format!("{ip} daddr {gateway} {protocol} dport {port}"),
            )
        };
        let mut rules: Vec<_> = DNS_PORTS.iter().flat_map(|port| [dns("udp", port), dns("tcp", port)]).collect();
        rules.extend([
            rule(format!("-s {cluster} -p {icmp}"), format!("{ip} saddr {cluster} meta l4proto {icmp}")),
            rule(format!("-s {cluster} -m conntrack --ctstate DNAT"), format!("{ip} saddr {cluster} ct status dnat")),
            rule(format!("-m mark --mark {PROXY_MARK:#x}"), format!("meta mark {PROXY_MARK:#x}")),
        ]);
        rules.extend(self.kubelet_port.map(|port| {
            rule(format!("-s {cluster} -p tcp -m tcp --dport {port}"), format!("{ip} saddr {cluster} tcp dport {port}"))
        }));
        rules.extend(self.api_port.map(|port| {
            rule(
                format!("-s {pods} -i {bridge} -p tcp -m tcp --dport {port}"),
                format!("iifname \"{bridge}\" {ip} saddr {pods} tcp dport {port}"),
            )
        }));
        rules
    }
}

fn rule(iptables: String, nft: String) -> Rule {
    Rule { iptables, nft }
}
