//! Reads the objects that copies and rescues depend on from the local replica.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;

use crate::cluster::backups::host_paths::is_pin;
use crate::cluster::volume_coverage::{claim_of, is_excluded};
use shoal_controllers::storage::PersistentVolumes;
use shoal_controllers::storage::moves::rescue::rescued_from;
use shoal_kube::json::text;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_mesh::member::View;
use shoal_model::{NodeId, ObjectKey, Scope, Timestamp};
use shoal_plan::cluster::restore::mapping;
use shoal_plan::storage::copies::state::{CopyNode, LiveVolume};
use shoal_plan::storage::moves::ActiveMove;
use shoal_plan::{Controller as _, Snapshot, owner};
use shoal_store::{Record, Store};
use shoal_view::Stored as _;

const ZONE: &str = "topology.kubernetes.io/zone";

/// The local volumes that have data; `None` if the store cannot be read.
pub(super) fn volumes(store: &Store) -> Option<BTreeMap<String, LiveVolume>> {
    let listed = store.list(&Scope::resource(id::PERSISTENT_VOLUMES, None), None, None, 0).ok()?;
    Some(
        listed
            .records
            .iter()
            .filter_map(|record| Some((record.key.name.to_string(), volume(store, record)?)))
            .collect(),
    )
}

fn volume(store: &Store, record: &Record) -> Option<LiveVolume> {
    let object = record.object();
    let value = object.value().ok().filter(mapping::has_data)?;
    let [namespace, claim] = ["namespace", "name"].map(|field| text(&value, &format!("/spec/claimRef/{field}")));
    let claim = store.get(&ObjectKey::new(id::PERSISTENT_VOLUME_CLAIMS, namespace, claim)).map(|claim| claim.object());
    let is_ephemeral = |claim: &Object| owner::controller(claim).is_some_and(|owner| owner.kind == "Pod");
    // The copy of a claim that only pins a Compose project would suggest that its host paths have one.
    let needs_no_copy = claim.is_some_and(|claim| is_ephemeral(&claim) || is_pin(&claim));
    Some(LiveVolume {
        claim: claim_of(&value),
        node: mapping::node_of(&value)?.to_owned(),
        created: Timestamp::parse(text(&value, "/metadata/creationTimestamp")).unwrap_or_default(),
        is_excluded: needs_no_copy || is_excluded(store, &value),
        is_moving: ActiveMove::of(&object).is_some(),
        rescued_from: rescued_from(&object),
    })
}

/// A node is up while its process responds, even if it is not ready for pods.
pub(super) fn nodes(snapshot: &Snapshot, members: &View) -> BTreeMap<String, CopyNode> {
    let describe = |name: &Arc<str>| {
        let node = snapshot.get(&ObjectKey::new(id::NODES, "", name)).and_then(|node| node.view::<Node>().ok());
        let node = node.as_deref();
        CopyNode {
            is_up: members.reaches(&NodeId(name.clone())),
            is_cordoned: node.and_then(|node| node.spec.as_ref()?.unschedulable).unwrap_or_default(),
            zone: node.and_then(|node| node.metadata.labels.as_ref()?.get(ZONE).cloned()).unwrap_or_default(),
        }
    };
    let all = snapshot.nodes().all();
    all.map(|(name, entry)| {
        let node = describe(name);
        (name.to_string(), CopyNode { is_up: node.is_up && !entry.declared, ..node })
    })
    .collect()
}

/// Adds the resources of the volume controller, which the cache lacks if that runs on another node. With a namespace,
/// only its objects and the PersistentVolumes. It takes as long as a list of them.
pub fn for_moves(store: &Store, mut snapshot: Snapshot, namespace: Option<&str>) -> Option<Snapshot> {
    for selection in PersistentVolumes.follows().selections()? {
        let namespace = namespace.filter(|_| selection.resource != id::PERSISTENT_VOLUMES);
        for record in store.list(&Scope::resource(selection.resource, namespace), None, None, 0).ok()?.records {
            if snapshot.get(&record.key).is_none_or(|cached| cached.revision < record.modified) {
                snapshot.put(Arc::new(record.object()));
            }
        }
    }
    Some(snapshot)
}
