//! Addresses that a load balancer would have: the machine takes those that fall to it, and tells its neighbours.

mod floating;
pub mod refusals;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use futures::TryStreamExt as _;
use rtnetlink::Handle;
use rtnetlink::packet_route::address::{AddressAttribute, AddressMessage, CacheInfo};
use rtnetlink::packet_route::link::LinkAttribute;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::link::{self, local};
use super::{Cidr, IpFamily};
use crate::Error;
use shoal_model::CollectTree as _;

/// Port of the datagrams that nobody has to take (RFC 863).
const DISCARD: u16 = 9;
/// How often neighbours are told again: an announcement can be lost, or be followed by that of a node that took the address for a
/// moment because it was behind.
const ANNOUNCE_EVERY: Duration = Duration::from_secs(5);

/// Takes addresses for the machine.
#[async_trait]
pub trait BalancerAddresses: Send + Sync + 'static {
    /// Holds exactly these load balancer addresses from now on. Call it every few seconds: it repeats the announcements.
    ///
    /// # Errors
    /// Where the kernel refuses.
    async fn hold(&self, wanted: &BTreeSet<IpAddr>) -> Result<(), Error>;
}

/// Addresses on the link of the node's own.
pub struct LinkAddresses {
    host: Handle,
    node: Vec<IpAddr>,
    pools: Vec<Cidr>,
    /// The file that lists `recorded`, for a later process whose pools no longer contain them.
    record: Option<PathBuf>,
    /// The addresses that may be on the link because this node has added them.
    recorded: parking_lot::Mutex<BTreeSet<IpAddr>>,
    /// When all were announced last.
    announced: Mutex<Instant>,
}

impl LinkAddresses {
    /// Addresses of `pools` beside those of `node`, one a family, which others reach this machine by.
    ///
    /// # Errors
    /// Where there is no netlink.
    pub fn new(node: Vec<IpAddr>, pools: Vec<Cidr>) -> Result<Self, Error> {
        Ok(Self {
            host: link::connect()?,
            node,
            pools,
            record: None,
            recorded: parking_lot::Mutex::default(),
            announced: Mutex::new(Instant::now()),
        })
    }

    /// Records the held addresses in the run directory, and takes over those that an earlier process recorded.
    #[must_use]
    pub fn recorded_in(self, run: &Path) -> Self {
        let record = run.join("balancer-addresses");
        let text = std::fs::read_to_string(&record).unwrap_or_default();
        let recorded: BTreeSet<IpAddr> = text.lines().filter_map(|line| line.parse().ok()).collect_tree();
        Self { record: Some(record), recorded: recorded.into(), ..self }
    }

    fn set_recorded(&self, addresses: BTreeSet<IpAddr>) {
        if *self.recorded.lock() == addresses {
            return;
        }
        let lines: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        *self.recorded.lock() = addresses;
        if let Some(Err(error)) = self.record.as_ref().map(|path| std::fs::write(path, lines.join("\n"))) {
            tracing::warn!(%error, "failed to record the load balancer addresses of this node");
        }
    }

    /// Removes all addresses of the pools from the node's links. The node calls this only in `shoal down`: while its
    /// process is stopped, the kernel's Service rules still serve these addresses.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub async fn release(&self) -> Result<(), Error> {
        let present: Vec<IpAddr> = self.found().await?.iter().filter_map(local).collect();
        for node in self.node.iter().filter(|node| present.contains(node)) {
            self.hold_beside(*node, &BTreeSet::new(), false).await?;
        }
        Ok(())
    }

    /// Holds the wanted addresses of the family of `node` on its link; with `repeat` those that it has are announced too.
    async fn hold_beside(&self, node: IpAddr, wanted: &BTreeSet<IpAddr>, repeat: bool) -> Result<(), Error> {
        let all = self.found().await?;
        let link = all.iter().find(|one| local(one) == Some(node)).map(|one| one.header.index);
        let index = link.ok_or_else(|| Error::System(format!("no network interface has the node's address {node}")))?;
        let recorded = self.recorded.lock().clone();
        let is_ours = |ip: &IpAddr| {
            let is_known = recorded.contains(ip) || self.pools.iter().any(|pool| pool.contains(*ip));
            IpFamily::of(node).has(*ip) && *ip != node && is_known
        };
        let mut missing: BTreeSet<IpAddr> = wanted.iter().copied().filter(is_ours).collect_tree();
        for one in all {
            let is_single = one.header.prefix_len == Cidr::single(node).prefix()
                && one.header.index == index
                && !floating::is_floating(&one);
            if let Some(address) = local(&one).filter(|ip| is_single && is_ours(ip) && !missing.remove(ip)) {
                let removed = self.host.address().del(one).execute().await;
                link::allow(nix::libc::EADDRNOTAVAIL, removed)
                    .map_err(|error| link::failed("remove address", &address.to_string(), &error))?;
            }
        }
        for address in wanted.iter().copied().filter(|ip| missing.contains(ip) || (repeat && is_ours(ip))) {
            self.take(index, address)
                .await
                .map_err(|error| link::failed("add address", &address.to_string(), &error))?;
            if missing.contains(&address) {
                tracing::info!(%address, "this node now announces a load balancer address");
            }
        }
        Ok(())
    }

    async fn take(&self, index: u32, address: IpAddr) -> Result<(), rtnetlink::Error> {
        let mut request = link::new_address(&self.host, index, address, Cidr::single(address).prefix());
        if address.is_ipv6() {
            // Valid for ever but never preferred: the node's own connections must not come from an address that moves.
            let mut lifetimes = CacheInfo::default();
            lifetimes.ifa_valid = u32::MAX;
            request.message_mut().attributes.push(AddressAttribute::CacheInfo(lifetimes));
        }
        link::allow(nix::libc::EEXIST, request.execute().await)?;
        self.announce(index, address).await
    }

    /// Updates the ARP or NDP caches of the neighbours.
    async fn announce(&self, index: u32, address: IpAddr) -> Result<(), rtnetlink::Error> {
        match address {
            IpAddr::V4(address) => tell_neighbours(address),
            IpAddr::V6(address) => {
                let link = self.host.link().get().match_index(index).execute().try_next().await?.unwrap_or_default();
                for attribute in link.attributes {
                    if let LinkAttribute::Address(mac) = attribute
                        && let Err(error) = advertise(index, address, &mac)
                    {
                        tracing::warn!(%address, %error, "failed to announce a load balancer address to the network's neighbors");
                    }
                }
            }
        }
        Ok(())
    }

    async fn found(&self) -> Result<Vec<AddressMessage>, Error> {
        let all = self.host.address().get().execute().try_collect::<Vec<_>>().await;
        all.map_err(|error| link::failed("list addresses of", "the host", &error))
    }
}

#[async_trait]
impl BalancerAddresses for LinkAddresses {
    async fn hold(&self, wanted: &BTreeSet<IpAddr>) -> Result<(), Error> {
        let mut announced = self.announced.lock().await;
        let repeat = announced.elapsed() >= ANNOUNCE_EVERY;
        if repeat {
            *announced = Instant::now();
        }
        let mut outcome = Ok(());
        let known: BTreeSet<IpAddr> = self.recorded.lock().union(wanted).copied().collect_tree();
        self.set_recorded(known.clone());
        for node in &self.node {
            let family = IpFamily::of(*node);
            if self.pools.iter().any(|pool| pool.family() == family) || known.iter().any(|ip| family.has(*ip)) {
                outcome = outcome.and(self.hold_beside(*node, wanted, repeat).await);
            }
        }
        if outcome.is_ok() {
            self.set_recorded(wanted.clone());
        }
        outcome
    }
}

/// Has the kernel ask the whole link for neighbours in the name of the address: whoever knew it by another machine learns that it is
/// here now (RFC 826). Where nothing goes out, entries of others end by themselves.
fn tell_neighbours(own: Ipv4Addr) {
    let Ok(socket) = UdpSocket::bind((own, 0)) else { return };
    for bit in [1, 2, 4] {
        let _ = socket.send_to(&[], (Ipv4Addr::from_bits(own.to_bits() ^ bit), DISCARD));
    }
}

/// Sends an unsolicited neighbour advertisement to all nodes of a link (RFC 4861, 7.2.6). The kernel adds the checksum.
fn advertise(index: u32, address: Ipv6Addr, mac: &[u8]) -> std::io::Result<()> {
    /// Type 136, with the flags Router and Override.
    const HEADER: [u8; 8] = [136, 0, 0, 0, 0xa0, 0, 0, 0];
    const TARGET_LINK_ADDRESS: [u8; 2] = [2, 1];
    let socket = Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6))?;
    socket.set_multicast_hops_v6(255)?;
    socket.set_multicast_loop_v6(false)?;
    let all_nodes = SocketAddrV6::new(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1), 0, 0, index);
    let message = [&HEADER[..], &address.octets(), &TARGET_LINK_ADDRESS, mac].concat();
    socket.send_to(&message, &all_nodes.into()).map(drop)
}
