//! Ways to other nodes and their pods. Who is there comes from gossip, where they are from their Node objects: what only a
//! node itself can write. Of others gossip may tell anything, and whoever is believed there gets their packets.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ractor::ActorProcessingErr;

use crate::service::Service as Task;
use crate::supervisor::Child;
use shoal_kube::resource::id;
use shoal_mesh::handle::Mesh;
use shoal_mesh::member::{Life, Member, View};
use shoal_model::{IpFamily, IpRanges, NodeId, Revision};
use shoal_plan::Snapshot;
use shoal_plan::cluster::joining::pod_cidr;
use shoal_plan::cluster::registration::{addresses, internal_addresses};
use shoal_runtime::network::routes::{PeerRoute, PodRoutes};
use shoal_view::ObjectCache;

/// How often routes are compared with the kernel's, beside every change of the members.
const COMPARE_EVERY: Duration = Duration::from_secs(10);
/// How often is looked while a member's Node object is not here yet.
const SOON: Duration = Duration::from_millis(200);
/// Pause after a look, for each node up to a thousand: a look reads all of them, and more of them have more news.
const PAUSE: Duration = Duration::from_millis(2);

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
        let (mut members, mut known) = (self.mesh.view(), BTreeMap::new());
        loop {
            let view = members.borrow_and_update().clone();
            known = registered(&self.cache.snapshot(), known);
            let addresses = known.iter().map(|(node, one)| (NodeId(node.as_str().into()), one.addresses.clone()));
            self.mesh.locate(addresses.collect());
            let mut missing =
                view.reachable().any(|one| known.get(&*one.node.0).is_none_or(|one| one.addresses.is_empty()));
            // Until the objects are here, nothing says that a route is no longer wanted.
            for (family, routes) in self.routes.iter().filter(|_| self.cache.is_filled()) {
                let peers = peers(&self.me, *family, &view, &known);
                missing |= view.reachable().count() > peers.len() + 1;
                for refused in &routes.sync(&peers).await?.refused {
                    tracing::warn!(?refused, "a node's pods are not reachable from here");
                }
            }
            tokio::time::sleep(PAUSE * u32::try_from(known.len()).unwrap_or(u32::MAX).min(1000)).await;
            let wait = if missing { SOON } else { COMPARE_EVERY };
            if let Ok(Err(_)) = tokio::time::timeout(wait, members.changed()).await {
                return Err("the mesh has ended".into());
            }
        }
    }
}

/// What the Node object of a node says of where it is.
struct Registered {
    revision: Revision,
    addresses: Vec<SocketAddr>,
    pod_cidr: Option<IpRanges>,
    internal: Vec<IpAddr>,
}

/// Decodes those that are not `known` in their version.
fn registered(snapshot: &Snapshot, mut known: BTreeMap<String, Registered>) -> BTreeMap<String, Registered> {
    let unreadable = snapshot.unreadable().filter(|object| object.key.is(id::NODES));
    let nodes = snapshot.list(id::NODES, None).chain(unreadable);
    let places = nodes.map(|node| {
        if let Some(same) = known.remove_entry(&*node.key.name).filter(|(_, one)| one.revision == node.revision) {
            return same;
        }
        let pod_cidr = pod_cidr(node).and_then(|text| text.parse().ok());
        (
            node.key.name.to_string(),
            Registered {
                revision: node.revision,
                addresses: addresses(node),
                pod_cidr,
                internal: internal_addresses(node),
            },
        )
    });
    places.collect()
}

/// Who has pods, where. A dead node keeps its route: it may come back, and nothing else has its addresses.
fn peers(me: &str, family: IpFamily, view: &View, known: &BTreeMap<String, Registered>) -> Vec<PeerRoute> {
    let route = |(node, member): (&NodeId, &Member)| {
        let Registered { addresses, pod_cidr, internal, .. } = known.get(&*node.0)?;
        let address =
            addresses.iter().map(SocketAddr::ip).chain(internal.iter().copied()).find(|ip| family.has(*ip))?;
        let pod_cidr = (*pod_cidr)?.of(family)?;
        (&*node.0 != me && member.life != Life::Left).then(|| PeerRoute { node: node.to_string(), address, pod_cidr })
    };
    view.members.iter().filter_map(route).collect()
}
