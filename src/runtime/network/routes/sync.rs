//! One pass over the routes: reads the kernel, chooses each peer's path, and applies the difference.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::atomic::Ordering;

use shoal_model::CollectTree as _;
use shoal_node::net::routes::paths::{PathState, PeerPath, Routing};
use shoal_node::net::routes::{self, Admitted, Reason, RefusedRoute, RouteChange, RouteTable, Tunnel, Way};

use super::filter::Senders;
use super::monitor::ProbeTarget;
use super::netlink::Links;
use super::{KernelRoutes, NodeAddressList, PeerRoute, RouteSync, report};
use crate::Error;
use crate::network::link;

/// The input of the last sync, and what must be logged only once.
#[derive(Debug, Default)]
pub struct SyncState {
    /// `None` until the peers are known.
    pub peers: Option<Vec<PeerRoute>>,
    /// Addresses of the nodes.
    pub addresses: NodeAddressList,
    /// Why the VXLAN device could not be set up the last time.
    tunnel_error: Option<String>,
    /// Why the filter table could not be written the last time.
    filter_error: Option<String>,
}

/// An admitted peer and what the kernel knows about the way to it.
struct Located {
    admitted: Admitted,
    way: Way,
    /// The source address that the kernel would choose.
    source: Option<IpAddr>,
}

impl KernelRoutes {
    /// Repeats the last sync, after a peer's path has changed.
    pub(super) async fn resync(&self) -> Result<(), Error> {
        self.reconcile(&mut *self.turn.lock().await).await.map(drop)
    }

    pub(super) async fn reconcile(&self, state: &mut SyncState) -> Result<RouteSync, Error> {
        let Some(peers) = &state.peers else { return Ok(RouteSync::default()) };
        let found = self.kernel.read().await?;
        let (admitted, mut refused) = routes::admit(&self.options.ground, &found, peers);
        let located = self.locate(admitted).await?;
        let senders = self.senders(&located, &state.addresses).await?;
        self.track(&located, &found);
        let (mut wanted, mut unreachable) = self.plan(&located, None);
        if let Some(tunnel) = &mut wanted.tunnel {
            tunnel.source = self.tunnel_source(&located, &state.addresses.own).await?;
        }
        let mut changes = routes::changes(&found, &wanted);
        let raised = self.raise_tunnel(&changes, &senders, state).await;
        if let Err(error) = &raised {
            link::remove(&self.kernel.host, &self.kernel.device).await?;
            (wanted, unreachable) = self.plan(&located, Some(error));
            changes = routes::changes(&self.kernel.read().await?, &wanted);
        }
        warn_once(&mut state.tunnel_error, raised, "cannot set up VXLAN; only nodes on the same link can be reached");
        let has_tunnel = wanted.tunnel.is_some();
        let is_done = |change: &RouteChange| match change {
            RouteChange::MakeTunnel(_) | RouteChange::AdjustTunnel(_) | RouteChange::RemoveTunnel => has_tunnel,
            _ => false,
        };
        let remaining: Vec<_> = changes.iter().filter(|change| !is_done(change)).cloned().collect();
        let outcome = self.kernel.carry_out(&remaining).await;
        self.set_filter(&senders, has_tunnel, state).await;
        let device = link::find(&self.kernel.host, &self.kernel.device).await?;
        self.targets.lock().tunnel = device.map(|device| device.header.index);
        self.synced.notify_one();
        refused.extend(unreachable);
        outcome.map(|()| report(&wanted, refused, changes))
    }

    async fn locate(&self, admitted: Vec<Admitted>) -> Result<Vec<Located>, Error> {
        let (mut links, mut located) = (Links::default(), Vec::with_capacity(admitted.len()));
        for admitted in admitted {
            let (way, source) = self.kernel.way(&mut links, admitted.address).await?;
            located.push(Located { admitted, way, source });
        }
        Ok(located)
    }

    async fn senders(&self, located: &[Located], addresses: &NodeAddressList) -> Result<Senders, Error> {
        let members = located.iter().map(|peer| peer.admitted.address).chain(addresses.others.iter().copied());
        let shared = located.iter().filter_map(|peer| shared_link(peer.way));
        // A direct packet need not arrive on the link that leads to its sender: every interface on the subnet answers ARP for
        // this node's address, and that address may be on another subnet than the peer's.
        let neighbours = located.iter().filter(|peer| shared_link(peer.way).is_some());
        let mut on_link: Vec<IpAddr> = neighbours.map(|peer| peer.admitted.address).collect();
        if !on_link.is_empty() {
            on_link.extend(addresses.own.iter().copied());
        }
        Ok(Senders {
            members: members.filter(|address| self.kernel.family.has(*address)).collect_tree(),
            links: self.kernel.links_towards(self.options.ground.cluster, &on_link, shared.collect_tree()).await?,
        })
    }

    /// Updates the peers that are probed. A peer that was not known before starts from the route that the kernel has.
    fn track(&self, located: &[Located], found: &RouteTable) {
        let mut targets = self.targets.lock();
        let mut peers = BTreeMap::new();
        for Located { admitted, way, .. } in located.iter().filter(|peer| !matches!(peer.way, Way::Here | Way::Nowhere))
        {
            let Some(bridge) = admitted.peer.pod_cidr.nth(1) else { continue };
            let (link, installed) = (shared_link(*way), found.path_to(admitted.peer.pod_cidr));
            let fresh = match (link, self.options.routing) {
                (None, _) | (_, Routing::Tunnel) => PathState::fixed(PeerPath::Tunnel),
                (_, Routing::Direct) => PathState::fixed(PeerPath::Direct),
                _ if self.cannot_probe.load(Ordering::Relaxed) => {
                    PathState::fixed(installed.unwrap_or(PeerPath::Direct))
                }
                (_, Routing::Auto) => PathState::automatic(installed),
            };
            let is_same = |known: &ProbeTarget| {
                (&known.admitted, known.link, known.state.fixed_path()) == (admitted, link, fresh.fixed_path())
            };
            let known = targets.peers.remove(&bridge).filter(is_same);
            peers.insert(
                bridge,
                known.unwrap_or_else(|| ProbeTarget { admitted: admitted.clone(), link, state: fresh }),
            );
        }
        targets.peers = peers;
    }

    /// What the kernel should hold. With a `tunnel_error`, peers on a shared link get a direct route unless the settings forbid it.
    fn plan(&self, located: &[Located], tunnel_error: Option<&Error>) -> (RouteTable, Vec<RefusedRoute>) {
        let (targets, ground) = (self.targets.lock(), &self.options.ground);
        let (mut ways, mut standby, mut refused) = (Vec::new(), Vec::new(), Vec::new());
        for Located { admitted, way, .. } in located {
            let state =
                admitted.peer.pod_cidr.nth(1).and_then(|bridge| targets.peers.get(&bridge)).map(|one| &one.state);
            let way = match (*way, state) {
                (Way::Link { mtu, .. }, Some(state)) => match state.path() {
                    None => continue,
                    Some(_) if tunnel_error.is_some() && state.allows(PeerPath::Direct) => *way,
                    Some(PeerPath::Tunnel) => Way::Routed { mtu },
                    Some(PeerPath::Direct) => {
                        standby.extend(state.needs_standby().then_some((admitted, mtu)));
                        *way
                    }
                },
                (way, _) => way,
            };
            match (way, tunnel_error) {
                (Way::Routed { .. }, Some(error)) => {
                    refused.push(RefusedRoute {
                        peer: admitted.peer.clone(),
                        reason: Reason::NoTunnel(error.to_string()),
                    });
                }
                _ => ways.push((admitted.clone(), way)),
            }
        }
        let (mut table, unreachable) = routes::wanted(ground, ways);
        for (peer, mtu) in standby {
            table.add_standby(ground, peer, mtu);
        }
        refused.extend(unreachable);
        (table, refused)
    }

    /// Peers accept VXLAN only from the addresses that this node publishes. If the kernel would choose another address of the
    /// host, returns a published one to use.
    async fn tunnel_source(&self, located: &[Located], published: &[IpAddr]) -> Result<Option<IpAddr>, Error> {
        let chosen: BTreeSet<IpAddr> = located.iter().filter_map(|peer| peer.source).collect_tree();
        if chosen.iter().all(|source| published.contains(source)) {
            return Ok(None);
        }
        for address in published.iter().filter(|address| self.kernel.family.has(**address) && !address.is_loopback()) {
            if self.kernel.way(&mut Links::default(), *address).await?.0 == Way::Here {
                return Ok(Some(*address));
            }
        }
        Ok(None)
    }

    /// Makes the changes to the VXLAN device itself. It opens its port only after the filter is in force.
    async fn raise_tunnel(
        &self,
        changes: &[RouteChange],
        senders: &Senders,
        state: &mut SyncState,
    ) -> Result<(), Error> {
        let tunnel: Option<(&Tunnel, bool)> = changes.iter().find_map(|change| match change {
            RouteChange::MakeTunnel(tunnel) => Some((tunnel, true)),
            RouteChange::AdjustTunnel(tunnel) => Some((tunnel, false)),
            _ => None,
        });
        let Some((tunnel, is_new)) = tunnel else { return Ok(()) };
        if is_new {
            link::remove(&self.kernel.host, &self.kernel.device).await?;
            self.kernel.create_tunnel(tunnel).await?;
        }
        self.set_filter(senders, true, state).await;
        self.kernel.adjust(tunnel).await
    }

    /// Routes do not depend on the filter, so its failure is only logged. The next sync retries it.
    async fn set_filter(&self, senders: &Senders, has_tunnel: bool, state: &mut SyncState) {
        let outcome = self.filter.set(senders, has_tunnel).await;
        warn_once(&mut state.filter_error, outcome, "failed to restrict VXLAN to the cluster's members");
    }
}

fn shared_link(way: Way) -> Option<u32> {
    if let Way::Link { index, .. } = way { Some(index) } else { None }
}

fn warn_once(last: &mut Option<String>, outcome: Result<(), Error>, message: &str) {
    let error = outcome.err().map(|error| error.to_string());
    if let Some(error) = error.as_ref().filter(|_| error != *last) {
        tracing::warn!(%error, "{message}");
    }
    *last = error;
}
