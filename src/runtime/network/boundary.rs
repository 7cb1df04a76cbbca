//! The nftables table that keeps outside machines from the pod and Service ranges, and pods from link-local addresses.
//!
//! The chains of type `nat` see only the first packet of a connection, and the forward chain accepts the packets of an
//! established connection with its first rule. The table does not exist while nothing is restricted, so a rollback
//! leaves none behind.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::IpAddr;

use shoal_node::net::boundary::{Boundary, BoundaryRestrictions, link_local_ranges};
use tokio::sync::{Mutex, RwLock};

use super::Cidr;
use super::link::BRIDGE_GROUP;
use super::options::NetworkOptions;
use super::routes::{tunnel_name, wireguard_name};
use super::services::connection_label;
use crate::Error;
use crate::nft::kept::{Element, KeptTable};
use crate::nft::{FAMILIES, NftFamily};

/// The table of one node.
pub(super) struct BoundaryRules {
    options: NetworkOptions,
    /// `None` before the first write and after a failed one. The table of an earlier process is in force then.
    applied: Mutex<Option<Boundary>>,
    /// `None` while nothing is restricted. A repair shares the lock, so that a starting pod does not wait for its listing.
    table: RwLock<Option<KeptTable>>,
}

/// The rules of each chain.
#[derive(Default)]
struct Chains {
    inbound: String,
    untracked: String,
    from_pod: String,
    sources: String,
}

impl BoundaryRules {
    /// Changes nothing yet.
    pub fn new(options: &NetworkOptions) -> Self {
        Self { options: options.clone(), applied: Mutex::default(), table: RwLock::default() }
    }

    /// Writes the difference to the last boundary, in one transaction.
    pub async fn set(&self, boundary: Boundary) -> Result<(), Error> {
        let mut applied = self.applied.lock().await;
        let before = applied.take().filter(|before| before.restrictions == boundary.restrictions);
        if before.is_none() {
            let mut table = self.table.write().await;
            *table = self.new_table(&boundary.restrictions).await?;
        }
        if let Some(table) = &*self.table.read().await {
            let before = before.unwrap_or_default();
            table.change(&only_in(&before, &boundary), &only_in(&boundary, &before), BTreeMap::new()).await?;
        }
        *applied = Some(boundary);
        Ok(())
    }

    /// Restores the table if another program has changed it.
    pub async fn repair(&self) -> Result<(), Error> {
        let outcome = match &*self.table.read().await {
            Some(table) => table.repair().await,
            None => return Ok(()),
        };
        if outcome.is_err() {
            *self.applied.lock().await = None;
        }
        if outcome? {
            tracing::warn!("restored the boundary rules of the pod network, which another program had changed");
        }
        Ok(())
    }

    /// Whether the last write and the last repair succeeded.
    pub async fn is_applied(&self) -> bool {
        self.applied.lock().await.is_some()
    }

    /// Removes the table, if there is one.
    pub async fn destroy(options: &NetworkOptions) -> Result<(), Error> {
        KeptTable::destroy(&table_name(options)).await
    }

    async fn new_table(&self, restrictions: &BoundaryRestrictions) -> Result<Option<KeptTable>, Error> {
        if !restrictions.has_private_ranges && !restrictions.blocks_link_local {
            return Self::destroy(&self.options).await.map(|()| None);
        }
        Ok(Some(KeptTable::new(table_name(&self.options), frame(&self.options, restrictions))))
    }
}

impl Chains {
    /// A neighbour can forge a pod's address, which the table `-peers` and the guard of the tunnel check.
    fn add_private_ranges(&mut self, options: &NetworkOptions, pods: Cidr, routed_from: &[Cidr]) {
        let NftFamily { family, suffix, ip, .. } = NftFamily::of(pods.family());
        let cluster = options.cluster_of(pods);
        let routed: Vec<String> =
            routed_from.iter().filter(|range| range.family() == *family).map(ToString::to_string).collect();
        let mut outside = format!("{ip} saddr != {cluster} {ip} saddr != @members{suffix}");
        let unlisted = format!("{ip} daddr {cluster} {outside}");
        if !routed.is_empty() {
            let routed = format!("{{ {} }}", routed.join(", "));
            let _ = write!(outside, " {ip} saddr != {routed}");
            // The receiver accepts only addresses of the pod range from the VXLAN tunnel.
            let tunnel = tunnel_name(&options.bridge, *family);
            let _ = writeln!(self.sources, "    oifname \"{tunnel}\" {unlisted} {ip} saddr {routed} masquerade");
        }
        // Another cluster on this host may have the same cluster IPs. The Service rules skip the packets of its pods.
        let _ = writeln!(self.inbound, "    iifgroup != {BRIDGE_GROUP} {ip} daddr @cluster_ips{suffix} {outside} drop");
        // A network of the host may overlap the pod range. The host's own addresses there stay reachable.
        let _ = writeln!(self.inbound, "    {ip} daddr {cluster} {ip} daddr != {pods} fib daddr type local accept");
        let _ = writeln!(self.inbound, "    {ip} daddr {cluster} {outside} drop");
        let _ = writeln!(self.untracked, "    {ip} daddr {cluster} {outside} drop");

        // On a link with several addresses, the kernel may choose a source that other nodes do not know as a member's.
        let Some(own) = options.node_addresses.iter().find(|own| family.has(**own) && !own.is_loopback()) else {
            return;
        };
        let direct = format!("oifname != \"{}\" {unlisted}", tunnel_name(&options.bridge, *family));
        for sender in ["fib saddr type local".to_owned(), format!("ct label {}", connection_label(&options.nft_table))]
        {
            let _ = writeln!(self.sources, "    {direct} {sender} snat {ip} to {own}");
        }
    }

    /// The forward hook runs after DNAT and routing, so it never sees the node's own addresses.
    fn add_link_local(&mut self, range: Cidr) {
        let NftFamily { suffix, ip, .. } = NftFamily::of(range.family());
        let restricted = format!("{ip} saddr != @link_local_clients{suffix} {ip} daddr != @members{suffix}");
        let _ = writeln!(self.from_pod, "    {ip} daddr {range} {restricted} tcp dport != 53 reject with tcp reset");
    }
}

/// `inbound` runs after the host ports and other programs' DNAT, which publish a port, and before the Service rules.
/// A packet that conntrack does not track skips it, so the forward chain checks those.
fn frame(options: &NetworkOptions, restrictions: &BoundaryRestrictions) -> String {
    let mut sets = String::new();
    for NftFamily { suffix, address, .. } in &FAMILIES {
        for (name, _) in address_sets(&Boundary::default()) {
            let _ = writeln!(sets, "  set {name}{suffix} {{ type {address}; }}");
        }
    }
    let mut chains = Chains::default();
    for pods in options.pod_cidr.iter().filter(|_| restrictions.has_private_ranges) {
        chains.add_private_ranges(options, pods, &restrictions.routed_from);
    }
    for range in link_local_ranges().filter(|_| restrictions.blocks_link_local) {
        chains.add_link_local(range);
    }
    let Chains { inbound, untracked, from_pod, sources } = chains;
    let bridge = &options.bridge;
    let wireguard = wireguard_name(bridge);
    format!(
        r#"{sets}  chain inbound {{
    type nat hook prerouting priority dstnat + 1; policy accept;
    iifname {{ "{bridge}", "{wireguard}", "lo" }} accept
    ct state related accept
{inbound}  }}
  chain from_pod {{
    oifname "{bridge}" accept
{from_pod}  }}
  chain without_state {{
    iifname "{wireguard}" accept
{untracked}  }}
  chain forward {{
    type filter hook forward priority filter - 15; policy accept;
    ct state established,related accept
    iifname "{bridge}" goto from_pod
    ct state invalid,untracked goto without_state
  }}
  chain sources {{
    type nat hook postrouting priority srcnat - 1; policy accept;
    oifname {{ "{bridge}", "{wireguard}", "lo" }} accept
{sources}  }}
"#
    )
}

/// The elements that `one` has and `other` lacks.
fn only_in(one: &Boundary, other: &Boundary) -> Vec<Element> {
    let mut elements = Vec::new();
    for ((name, addresses), (_, others)) in address_sets(one).into_iter().zip(address_sets(other)) {
        elements.extend(addresses.difference(others).map(|address| {
            Element::new(format!("{name}{}", NftFamily::at(*address).suffix), address.to_string(), String::new())
        }));
    }
    elements
}

fn address_sets(boundary: &Boundary) -> [(&'static str, &BTreeSet<IpAddr>); 3] {
    [
        ("members", &boundary.members),
        ("cluster_ips", &boundary.cluster_ips),
        ("link_local_clients", &boundary.link_local_clients),
    ]
}

fn table_name(options: &NetworkOptions) -> String {
    format!("{}-boundary", options.nft_table)
}
