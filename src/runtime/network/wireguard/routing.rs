//! Routes traffic into the WireGuard device, and keeps it off all other links.
//!
//! The routing table (`table`) and the nftables table (`guard`) each keep pod addresses off other links. Only the latter
//! recognizes connections between two node addresses. Both stay in force without the device and the node process.

mod table;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use futures::TryStreamExt;
use rtnetlink::Handle;
use rtnetlink::packet_route::link::LinkFlags;
use shoal_model::CollectTree as _;
use shoal_node::net::wireguard::{TunnelRoute, TunnelStage, device_mtu, probe_address};
use shoal_world::task::spawn_blocking;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::boot;
use super::guard::{self, GuardRules};
use crate::network::options::NetworkOptions;
use crate::network::routes::{preferred_source, wireguard_name};
use crate::network::services::conntrack::pin_sources;
use crate::network::{Cidr, IpFamily, link, sysctl};
use crate::nft::kept::KeptTable;
use crate::nft::{self, NftFamily};
use crate::{Error, machine};
use table::{RouteKind, TunnelTable};

/// How often an unchanged input is compared with the kernel, and the time that each peer adds to that.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const CHECK_INTERVAL_PER_PEER: Duration = Duration::from_millis(10);
/// The time allowed for replacing conntrack entries.
const PAUSE: Duration = Duration::from_secs(5);
/// The MTU that is assumed if no link but the loopback device has a node address.
const ETHERNET_MTU: u32 = 1500;

/// The routes, policy rules and nftables tables of one node's tunnel.
pub struct TunnelRoutes {
    options: NetworkOptions,
    port: u16,
    state: Mutex<State>,
    /// The setting `network.routed_from`, without overlaps.
    pub routed_from: parking_lot::Mutex<Vec<Cidr>>,
}

#[derive(Default)]
struct State {
    host: Option<Handle>,
    /// The input of the last pass if it succeeded, and the time of the next comparison.
    applied: Option<(Input, Instant)>,
    families: [FamilyState; 2],
    /// Whether the routes of the boot were removed.
    is_unblocked: bool,
}

#[derive(PartialEq, Eq)]
struct Input {
    is_required: bool,
    peers: Option<Vec<TunnelRoute>>,
    /// The index of the device, if it is up and the bridge exists.
    device: Option<u32>,
    routed_from: Vec<Cidr>,
}

#[derive(Default)]
struct FamilyState {
    /// The nftables table, and whether it is that of the stage `Require`.
    guard: Option<(KeptTable, bool)>,
    /// The source address of plain packets to each node address. Empty at the stage `Require`.
    sources: BTreeMap<IpAddr, Option<IpAddr>>,
}

impl TunnelRoutes {
    /// Changes nothing yet. `port` is the UDP port of the device.
    pub fn new(options: &NetworkOptions, port: u16) -> Self {
        Self { options: options.clone(), port, state: Mutex::default(), routed_from: parking_lot::Mutex::default() }
    }

    /// The MTU of the device. It allows for an outer IPv6 header, because a peer's endpoint can change its family.
    pub fn mtu(&self) -> u32 {
        let links = self.options.node_addresses.iter().filter_map(|address| machine::mtu_at(*address));
        let link = links.filter(|mtu| u16::try_from(*mtu).is_ok()).min().unwrap_or(ETHERNET_MTU);
        let inner = self.options.pod_cidr.families().max().unwrap_or(IpFamily::V4);
        let mtu = device_mtu(link, IpFamily::V6, inner);
        if self.options.mtu == 0 { mtu } else { mtu.min(self.options.mtu) }
    }

    /// Applies the difference to the kernel, and repairs the changes of other programs. If `peers` is `None`, those of an
    /// earlier process stay. Without the device, traffic for the tunnel is dropped.
    pub async fn apply(&self, stage: TunnelStage, peers: Option<&[TunnelRoute]>) -> Result<(), Error> {
        let mut state = self.state.lock().await;
        let host = state.host.clone().map_or_else(link::connect, Ok)?;
        if stage == TunnelStage::Off {
            *state = State::default();
            return Self::destroy(&host, &self.options).await;
        }
        state.host = Some(host.clone());
        let has_bridge = link::find(&host, &self.options.bridge).await?.is_some();
        let device = link::find(&host, &wireguard_name(&self.options.bridge)).await?;
        let device = device.filter(|device| has_bridge && device.header.flags.contains(LinkFlags::Up));
        let input = Input {
            is_required: stage == TunnelStage::Require,
            peers: peers.map(<[TunnelRoute]>::to_vec),
            device: device.map(|device| device.header.index),
            routed_from: self.routed_from.lock().clone(),
        };
        if state.applied.as_ref().is_some_and(|(applied, due)| *applied == input && Instant::now() < *due) {
            return Ok(());
        }
        let mut outcome = self.configure_device(&host, input.device).await;
        for (pods, family) in self.options.pod_cidr.iter().collect::<Vec<_>>().into_iter().zip(&mut state.families) {
            outcome = outcome.and(self.reconcile(&host, pods, &input, family).await);
        }
        // The route to the Service range comes with the bridge.
        if has_bridge && outcome.is_ok() && !state.is_unblocked {
            outcome = boot::unblock_ranges(&host, &self.options).await;
            state.is_unblocked = outcome.is_ok();
        }
        let interval = CHECK_INTERVAL + CHECK_INTERVAL_PER_PEER * peers.unwrap_or_default().len() as u32;
        state.applied = outcome.is_ok().then_some((input, Instant::now() + interval));
        outcome
    }

    /// Removes all that [`Self::apply`] has added for a node with these options.
    pub async fn destroy(host: &Handle, options: &NetworkOptions) -> Result<(), Error> {
        for family in IpFamily::ALL {
            let table = TunnelTable::new(host, &options.bridge, family);
            KeptTable::destroy_in_family(NftFamily::of(family).ip, &guard::table_name(options)).await?;
            // A kernel without policy routing for the family cannot list rules, and has none.
            for rule in table.rules().await.unwrap_or_default().into_values() {
                table.remove_rule(rule).await?;
            }
            for (kind, range) in table.routes().await? {
                table.remove_route(kind, range).await?;
            }
        }
        boot::unblock_ranges(host, options).await
    }

    async fn configure_device(&self, host: &Handle, index: Option<u32>) -> Result<(), Error> {
        let Some(index) = index else { return Ok(()) };
        let name = wireguard_name(&self.options.bridge);
        link::set_mtu(host, index, self.mtu()).await?;
        // Allowed IPs check the source. The two ends of a pair do not start to encrypt at the same moment.
        sysctl::set(&format!("net/ipv4/conf/{name}/rp_filter"), "2")?;
        sysctl::set(&format!("net/ipv4/conf/{name}/src_valid_mark"), "1")?;
        // A redirect quotes the relayed packet. A link sends them if either value is set, so other links keep their own.
        sysctl::set(&format!("net/ipv4/conf/{name}/send_redirects"), "0")?;
        sysctl::set("net/ipv4/conf/all/send_redirects", "0")?;
        let addresses: Vec<IpAddr> = self.options.pod_cidr.iter().map(probe_address).collect();
        for address in addresses {
            link::give_address(host, &name, index, address, Cidr::single(address).prefix()).await?;
            if address.is_ipv4() {
                table::remove_broadcast_route(host, address).await?;
            }
        }
        sysctl::use_marks_in_strict_rp_filter();
        Ok(())
    }

    /// Adds before it removes, and removes nothing after a failure.
    async fn reconcile(&self, host: &Handle, pods: Cidr, input: &Input, state: &mut FamilyState) -> Result<(), Error> {
        let table = TunnelTable::new(host, &self.options.bridge, pods.family());
        let cluster = self.options.cluster_of(pods);
        let gateway = link::gateway(pods)?;
        let device = input.device.map(|index| (index, gateway));
        let found = table.routes().await?;
        let wanted = wanted_routes(pods, cluster, input.peers.as_deref(), &found);
        let mut outcome = Ok(());
        for (kind, range) in wanted.difference(&found) {
            outcome = outcome.and(table.add_route(*kind, *range, device).await);
        }
        // If the rules cannot be listed, adding them reports the cause, and the guard is still written.
        let mut stale_rules = table.rules().await.unwrap_or_default();
        for (priority, attributes) in table.wanted_rules(cluster, input.is_required) {
            if stale_rules.remove(&priority).is_none() {
                outcome = outcome.and(table.add_rule(priority, &attributes, cluster).await);
            }
        }
        let rules = GuardRules {
            options: &self.options,
            pods,
            gateway,
            port: self.port,
            mtu: self.mtu(),
            routed_from: &input.routed_from,
            is_required: input.is_required,
        };
        outcome.and(state.write_guard(host, &rules, input.peers.as_deref()).await)?;
        for rule in stale_rules.into_values() {
            table.remove_rule(rule).await?;
        }
        for (kind, range) in found.difference(&wanted) {
            table.remove_route(*kind, *range).await?;
        }
        Ok(())
    }
}

impl FamilyState {
    async fn write_guard(
        &mut self,
        host: &Handle,
        rules: &GuardRules<'_>,
        peers: Option<&[TunnelRoute]>,
    ) -> Result<(), Error> {
        let family = rules.pods.family();
        let ip = NftFamily::of(family).ip;
        let name = guard::table_name(rules.options);
        if peers.is_none() {
            let listing = nft::list(&["-t", "list", "table", ip, &name]).await?;
            if listing.is_some_and(|listing| listing.contains("masquerade")) {
                return Ok(());
            }
        }
        let peers = peers.unwrap_or_default();
        let mut sources = BTreeMap::new();
        let mut added = BTreeSet::new();
        for address in node_addresses(if rules.is_required { &[] } else { peers }, family) {
            if let Some(known) = self.sources.get(&address) {
                sources.insert(address, *known);
            } else {
                sources.insert(address, plain_source(host, address).await);
                added.insert(address);
            }
        }
        let is_first = self.guard.is_none();
        // A new table replaces the rules and the elements in one transaction.
        let kept = self.guard.take().filter(|(_, is_required)| *is_required == rules.is_required);
        let kept = kept.unwrap_or_else(|| (KeptTable::in_family(ip, name, rules.frame()), rules.is_required));
        let (table, _) = self.guard.insert(kept);
        table.set(rules.contents(peers, &sources)).await?;
        self.sources = sources;
        if !rules.is_required && (is_first || !added.is_empty()) {
            table.add_expiring(vec![guard::pause_element()], PAUSE).await;
            let cluster = rules.options.cluster_of(rules.pods);
            let pods = rules.pods;
            let moves = move |to: IpAddr| added.contains(&to) || is_first && cluster.contains(to) && !pods.contains(to);
            if let Ok(Err(error)) = spawn_blocking(move || pin_sources(&moves)).await {
                tracing::warn!(%error, "masqueraded connections to other nodes may be reset when encryption starts");
            }
        }
        if table.repair().await? {
            tracing::warn!("another program changed the nftables table of the WireGuard tunnel; restored it");
        }
        Ok(())
    }
}

/// All of the cluster range but `pods` is routed, so the pods of an unknown node are never reached in plain text.
fn wanted_routes(
    pods: Cidr,
    cluster: Cidr,
    peers: Option<&[TunnelRoute]>,
    found: &BTreeSet<(RouteKind, Cidr)>,
) -> BTreeSet<(RouteKind, Cidr)> {
    let mut ranges: Vec<Cidr> = match peers {
        Some(peers) => node_addresses(peers, pods.family()).into_iter().map(Cidr::single).collect(),
        None => found.iter().filter(|(kind, _)| *kind == RouteKind::Blackhole).map(|(_, range)| *range).collect(),
    };
    // A `throw` route for the node's own range would be shorter, but fails firewalld's IPv6 reverse path filter.
    for outer in (cluster.prefix()..pods.prefix()).filter_map(|prefix| Cidr::new(pods.network(), prefix)) {
        let halves = [outer.network(), outer.last()].map(|address| Cidr::new(address, outer.prefix() + 1));
        ranges.extend(halves.into_iter().flatten());
    }
    ranges.retain(|range| !range.overlaps(pods));
    let routes = ranges.into_iter().flat_map(|range| [(RouteKind::Device, range), (RouteKind::Blackhole, range)]);
    routes.collect_tree()
}

fn node_addresses(peers: &[TunnelRoute], family: IpFamily) -> Vec<IpAddr> {
    peers.iter().flat_map(|peer| &peer.addresses).copied().filter(|address| family.has(*address)).collect()
}

/// The source address that the kernel chooses outside the tunnel; `None` if it has no route.
async fn plain_source(host: &Handle, address: IpAddr) -> Option<IpAddr> {
    let request = link::route_to(Cidr::single(address)).ok()?.build();
    let route = host.route().get(request).execute().try_next().await.ok()??;
    preferred_source(&route)
}
