//! Anti-spoofing: an nftables table of family `bridge` that binds each pod's link to the pod's MAC and IP addresses.
//!
//! Network policies identify a pod by its source address, so a link must carry no other. Links that are not in the table (exempt
//! pods, other bridges of the host) are not filtered.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use shoal_node::net::routes::Mac;
use tokio::sync::Mutex;

use crate::Error;
use crate::nft::NftFamily;
use crate::nft::kept::{Contents, Definition, Element, KeptTable};

/// The nftables family of the table.
const FAMILY: &str = "bridge";

/// The prerouting chain runs before the bridge learns the source MAC and before `br_netfilter`. A valid IP packet costs one
/// lookup. Frames to 01:80:c2:00:00:0X skip that hook, but the bridge learns from them, so the input chain drops them.
/// `ether type ip6` keeps neighbor discovery from passing unchecked behind a VLAN tag.
pub(super) const FRAME: &str = "  set links { type ifname; }
  set sources4 { type ifname . ether_addr . ipv4_addr; }
  set sources6 { type ifname . ether_addr . ipv6_addr; }
  map discovery { type ifname : verdict; }
  chain prerouting {
    type filter hook prerouting priority -300; policy accept;
    iifname . ether saddr . ip saddr @sources4 accept
    icmpv6 type 133-137 iifname vmap @discovery
    ether type ip6 iifname . ether saddr . ip6 saddr @sources6 accept
    iifname != @links accept
    iifname . ether saddr . arp saddr ip @sources4 iifname . arp saddr ether . arp saddr ip @sources4 accept
    drop
  }
  chain input {
    type filter hook input priority -300; policy accept;
    ether daddr & ff:ff:ff:ff:ff:f0 == 01:80:c2:00:00:00 iifname @links drop
  }
";

/// The addresses that one pod may send from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodSources {
    /// Name of the pod's link on the host.
    pub link: String,
    /// MAC address of the pod's interface.
    pub mac: Mac,
    /// The pod's IP addresses.
    pub addresses: Vec<IpAddr>,
}

/// The table of one node.
pub struct SourceCheck {
    table: KeptTable,
    state: Mutex<State>,
}

struct State {
    /// By pod UID.
    pods: BTreeMap<String, PodSources>,
    /// Whether the kernel has ever accepted the table.
    is_supported: bool,
    /// Whether the last write failed.
    is_stale: bool,
}

impl SourceCheck {
    /// Replaces the table of an earlier process in one transaction. If the kernel rejects it, pods run without the check.
    pub async fn start(table: String, pods: BTreeMap<String, PodSources>) -> Self {
        let table = KeptTable::in_family(FAMILY, table, FRAME.to_owned());
        let outcome = table.set(contents(pods.values())).await;
        if let Err(error) = &outcome {
            tracing::warn!(
                %error,
                "anti-spoofing is off: pods can forge source addresses and bypass NetworkPolicy; \
                 it needs nftables' bridge family (CONFIG_NF_TABLES_BRIDGE)"
            );
        }
        Self { table, state: Mutex::new(State { pods, is_supported: outcome.is_ok(), is_stale: outcome.is_err() }) }
    }

    /// Restricts a pod to `sources`; `None` lifts the restriction.
    ///
    /// # Errors
    /// If a kernel that supports the table rejects the change. [`Self::repair`] retries it.
    pub async fn set(&self, uid: &str, sources: Option<PodSources>) -> Result<(), Error> {
        let mut state = self.state.lock().await;
        if !state.is_stale && state.pods.get(uid) == sources.as_ref() {
            return Ok(());
        }
        let previous = match sources {
            Some(sources) => state.pods.insert(uid.to_owned(), sources),
            None => state.pods.remove(uid),
        };
        if state.is_stale || previous.is_some() {
            return self.write(&mut state).await;
        }
        // A new pod only adds elements, so those of the other pods need not be compared.
        let Contents { definitions, elements } = contents(state.pods.get(uid).into_iter());
        let added: Vec<Element> = elements.into_iter().collect();
        state.is_stale = true;
        self.table.change(&[], &added, definitions).await?;
        state.is_stale = false;
        Ok(())
    }

    /// Restores the table if another program has changed it.
    ///
    /// # Errors
    /// If the kernel rejects the table.
    pub async fn repair(&self) -> Result<(), Error> {
        let mut state = self.state.lock().await;
        if state.is_supported && state.is_stale {
            return self.write(&mut state).await;
        }
        drop(state);
        let outcome = self.table.repair().await;
        self.state.lock().await.is_stale |= outcome.is_err();
        if outcome? {
            tracing::warn!("restored the anti-spoofing rules, which another program had changed");
        }
        Ok(())
    }

    /// Removes the table, if there is one.
    ///
    /// # Errors
    /// If `nft` is missing or the kernel refuses.
    pub async fn destroy(table: &str) -> Result<(), Error> {
        KeptTable::destroy_in_family(FAMILY, table).await
    }

    async fn write(&self, state: &mut State) -> Result<(), Error> {
        state.is_stale = true;
        let outcome = self.table.set(contents(state.pods.values())).await;
        state.is_stale = outcome.is_err();
        state.is_supported |= outcome.is_ok();
        if state.is_supported { outcome } else { Ok(()) }
    }
}

fn contents<'a>(pods: impl Iterator<Item = &'a PodSources>) -> Contents {
    let mut contents = Contents::default();
    for pod in pods {
        let (link, mac) = (format!("\"{}\"", pod.link), hex(pod.mac, ":"));
        let global = pod.addresses.iter().find_map(|address| match address {
            IpAddr::V6(address) => Some(*address),
            IpAddr::V4(_) => None,
        });
        let link_local = global.map(|_| IpAddr::V6(link_local(pod.mac)));
        for address in pod.addresses.iter().copied().chain(link_local) {
            let set = format!("sources{}", NftFamily::at(address).suffix);
            contents.elements.insert(Element::new(set, format!("{link} . {mac} . {address}"), String::new()));
        }
        if let Some(global) = global {
            let chain = format!("nd_{}_{:x}", hex(pod.mac, ""), global.to_bits());
            contents.elements.insert(Element::new("discovery", link.clone(), format!("goto {chain}")));
            contents.definitions.insert(Definition::Chain(0, chain), discovery_rules(pod.mac, global));
        }
        contents.elements.insert(Element::new("links", link, String::new()));
    }
    contents
}

/// Neighbor discovery of one pod: it may solicit, and advertise its own addresses at its own MAC. It is not a router.
///
/// nftables before 1.0.9 has no name for the target address (bit 64 of the message) or the link-layer option behind it (bit 192).
fn discovery_rules(mac: Mac, global: Ipv6Addr) -> String {
    let local = link_local(mac);
    let mut rules = vec![
        format!("ether saddr != {} drop", hex(mac, ":")),
        format!("ip6 saddr != {global} ip6 saddr != {local} drop"),
        format!("ip6 length > 24 @th,208,48 != 0x{} drop", hex(mac, "")),
        "ip6 length > 32 drop".to_owned(),
        "icmpv6 type nd-neighbor-solicit accept".to_owned(),
    ];
    let targets = [global, local].map(Ipv6Addr::to_bits);
    rules.extend(targets.map(|target| format!("icmpv6 type nd-neighbor-advert @th,64,128 0x{target:x} accept")));
    rules.push("drop".to_owned());
    rules.join("\n")
}

/// The link-local address that the kernel derives from a MAC (modified EUI-64, RFC 4291).
fn link_local([a, b, c, d, e, f]: Mac) -> Ipv6Addr {
    Ipv6Addr::from([0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 2, b, c, 0xff, 0xfe, d, e, f])
}

pub(super) fn hex(mac: Mac, separator: &str) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(separator)
}
