//! Ways to other nodes and their pods. Who has left comes from gossip, where they are from their Node objects: what only a
//! node itself can write. Of others gossip may tell anything, and whoever is believed there gets their packets.

mod unreachable;

use std::hash::{BuildHasher as _, RandomState};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use ractor::ActorProcessingErr;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until};

use crate::service::Service as Task;
use crate::supervisor::Child;
use shoal_kube::resource::id;
use shoal_mesh::handle::Mesh;
use shoal_mesh::member::{Life, View};
use shoal_model::{IpFamily, NodeId};
use shoal_plan::Follows;
use shoal_plan::cluster::directory::{NodeDirectory, NodeEntry};
use shoal_runtime::network::routes::{NodeAddressList, PeerRoute, PodRoutes};
use shoal_view::ObjectCache;
pub use unreachable::UnreachablePods;

/// How often routes are compared with the kernel's, beside every change; in a large cluster so much for each node.
const COMPARE_EVERY: Duration = Duration::from_secs(10);
const COMPARE_EACH: Duration = Duration::from_millis(100);
/// Pause after routes were set, for each node up to a thousand: that reads all of them, and more of them have more news.
const PAUSE: Duration = Duration::from_millis(2);
/// While news keep coming the pause doubles, up to so many times as long.
const PAUSE_GROWS_TO: u32 = 8;
/// It is reset after this many first pauses without a change. That exceeds the interval of a replica's batches of nodes.
const CALM_PAUSES: u32 = 3;

/// The state of the unencrypted routes, which this task shares with the task `encryption`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlainRoutes {
    /// Encryption is required, so there are no routes, no VXLAN device and no probes.
    Withdrawn,
    /// This task sets `Installed` after its next pass.
    Requested,
    Installed,
}

impl PlainRoutes {
    /// Records that the routes are installed, unless they were withdrawn in the meantime.
    pub fn confirm(&mut self) {
        if *self == Self::Requested {
            *self = Self::Installed;
        }
    }
}

/// What keeping routes takes.
#[derive(Clone)]
pub struct Neighbours {
    /// This node's name.
    pub me: String,
    /// Members, and where they are dialled.
    pub mesh: Mesh,
    /// Node objects.
    pub cache: Arc<ObjectCache>,
    /// The kernel, for each family that this node makes routes for.
    pub routes: Vec<(IpFamily, Arc<dyn PodRoutes>)>,
    /// Whether those routes are wanted.
    pub plain: watch::Sender<PlainRoutes>,
    /// Probes the routes and reports failures.
    pub unreachable: UnreachablePods,
}

impl Neighbours {
    /// The child `neighbours` of a supervisor.
    pub fn child(self) -> Child {
        Task::child("neighbours", move || {
            let this = self.clone();
            async move { this.run().await }
        })
    }

    async fn run(self) -> Result<(), ActorProcessingErr> {
        let monitors = async {
            join_all(self.routes.iter().map(|(_, routes)| self.unreachable.watch(&**routes))).await;
            std::future::pending().await
        };
        tokio::select! {
            biased;
            outcome = self.follow_nodes() => outcome,
            outcome = monitors => outcome,
        }
    }

    async fn follow_nodes(&self) -> Result<(), ActorProcessingErr> {
        let cache = self.cache.clone();
        self.mesh.locate(move |node| {
            cache.snapshot().nodes().get(&node.0).map(|entry| entry.addresses.to_vec()).unwrap_or_default()
        });
        let changed = Arc::new(Notify::new());
        let wake = Arc::clone(&changed);
        let inbox = self.cache.subscribe(Follows::Resources(&[id::NODES]), move || wake.notify_one());
        let (mut members, mut set, mut compare_at, mut stretch) = (self.mesh.view(), None, Instant::now(), 0);
        let (hasher, mut digest) = (RandomState::new(), None);
        let mut plain = self.plain.subscribe();
        loop {
            inbox.take();
            let known = RoutesInput::of(&members.borrow_and_update(), &self.cache, *plain.borrow_and_update());
            let is_news = set.as_ref().is_none_or(|set| !known.is_same(set));
            let is_due = compare_at <= Instant::now();
            if is_news || is_due {
                let count = u32::try_from(known.nodes.count()).unwrap_or(u32::MAX);
                let (peers, addresses) = (self.peers(&known), addresses(&self.me, &known.left, &known.nodes));
                // Most news of nodes change no route, and the kernel is not read for them.
                let now = Some(hasher.hash_one((&peers, &addresses)));
                if std::mem::replace(&mut digest, now) != now || is_due {
                    self.set_routes(&peers, &addresses).await?;
                    compare_at = Instant::now() + COMPARE_EVERY.max(COMPARE_EACH * count);
                }
                drop((peers, addresses));
                if known.is_filled && known.plain == PlainRoutes::Requested {
                    self.plain.send_modify(PlainRoutes::confirm);
                }
                set = Some(known);
                stretch = (stretch * 2).clamp(1, PAUSE_GROWS_TO);
                sleep(PAUSE * count.min(1000) * stretch).await;
                continue;
            }
            let calm_since = Instant::now();
            tokio::select! {
                biased;
                ended = members.changed() => ended.map_err(|_| "the mesh has stopped")?,
                () = changed.notified() => {}
                _ = plain.changed() => {}
                () = sleep_until(compare_at) => {}
            }
            if calm_since.elapsed() > PAUSE * CALM_PAUSES * u32::try_from(known.nodes.count().min(1000)).unwrap_or(0) {
                stretch = 0;
            }
        }
    }

    /// For each family. Until the objects are here, nothing says that a route is no longer wanted.
    fn peers(&self, known: &RoutesInput) -> Vec<Vec<PeerRoute>> {
        let families = self.routes.iter().filter(|_| known.is_filled && known.nodes.count() > 0);
        if known.plain == PlainRoutes::Withdrawn {
            return families.map(|_| Vec::new()).collect();
        }
        families.map(|(family, _)| peers(&self.me, *family, &known.left, &known.nodes)).collect()
    }

    async fn set_routes(
        &self,
        peers: &[Vec<PeerRoute>],
        addresses: &NodeAddressList,
    ) -> Result<(), ActorProcessingErr> {
        for ((_, routes), peers) in self.routes.iter().zip(peers) {
            routes.set_addresses(addresses).await;
            for refused in &routes.sync(peers).await?.refused {
                tracing::warn!(?refused, "a node's pods are not reachable from this node");
            }
        }
        Ok(())
    }
}

/// What routes follow from, as far as it is needed to see a change.
struct RoutesInput {
    is_filled: bool,
    nodes: Arc<NodeDirectory>,
    left: Vec<NodeId>,
    plain: PlainRoutes,
}

impl RoutesInput {
    fn of(view: &View, cache: &ObjectCache, plain: PlainRoutes) -> Self {
        let left = view.members.values().filter(|one| one.life == Life::Left).map(|one| one.node.clone());
        Self { is_filled: cache.is_filled(), nodes: Arc::clone(cache.snapshot().nodes()), left: left.collect(), plain }
    }

    fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.nodes, &other.nodes)
            && (self.is_filled, &self.left, self.plain) == (other.is_filled, &other.left, other.plain)
    }
}

/// Who has pods, where. A node keeps its route unless gossip says that it left: its pods run while its node process is away,
/// and after a restart of this node gossip knows nobody yet.
fn peers(me: &str, family: IpFamily, left: &[NodeId], nodes: &NodeDirectory) -> Vec<PeerRoute> {
    let others = nodes.all().filter(|(name, _)| &***name != me && !left.iter().any(|node| node.0 == **name));
    let routes = others.filter_map(|(name, entry)| {
        let (address, pod_cidr) = entry.route(family)?;
        Some(PeerRoute { node: name.to_string(), address, pod_cidr })
    });
    routes.collect()
}

/// This node's addresses, and all addresses of the members that have more than one.
fn addresses(me: &str, left: &[NodeId], nodes: &NodeDirectory) -> NodeAddressList {
    let of = |entry: &NodeEntry| -> Vec<IpAddr> {
        entry.addresses.iter().map(SocketAddr::ip).chain(entry.internal.iter().copied()).collect()
    };
    let others = nodes.all().filter(|(name, entry)| {
        entry.addresses.len() + entry.internal.len() > 1 && &***name != me && !left.iter().any(|node| node.0 == **name)
    });
    NodeAddressList {
        own: nodes.get(me).map(|entry| of(entry)).unwrap_or_default(),
        others: others.flat_map(|(_, entry)| of(entry)).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_keeps_its_route_until_it_is_known_to_have_left() {
        let mut nodes = Arc::new(NodeDirectory::default());
        for (nth, name) in ["a", "b", "c"].into_iter().enumerate() {
            let addresses = [format!("192.0.2.{nth}:6443").parse().unwrap()].into();
            let pod_cidrs = [format!("10.244.{nth}.0/24").parse().ok(), None];
            nodes.set(&name.into(), Some(Arc::new(NodeEntry { addresses, pod_cidrs, ..NodeEntry::default() })));
        }
        let routed =
            |left| peers("a", IpFamily::V4, left, &nodes).into_iter().map(|route| route.node).collect::<Vec<_>>();
        assert_eq!(routed(&[]), ["b", "c"]);
        assert_eq!(routed(&[NodeId("b".into())]), ["c"]);
    }
}
