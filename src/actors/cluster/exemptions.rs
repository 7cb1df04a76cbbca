//! Lists what is exempt from the restrictions that a cluster has by default, for `shoal status`.

use std::sync::Arc;

use shoal_controllers::rbac::pod_security;
use shoal_kube::resource::id;
use shoal_model::{ResourceId, Scope};
use shoal_plan::Snapshot;
use shoal_plan::cluster::settings::{self, encryption_default};
use shoal_plan::cluster::status::printable;
use shoal_plan::net::{boundary, ingress::upgrade};
use shoal_plan::rights::delegation;
use shoal_store::Store;
use shoal_view::Stored as _;

/// Maximum number of lines for one restriction.
const MAX_LINES: usize = 10;

/// Reads the local replica, because the cache of a follower lacks the workloads. A worker lists nothing.
pub async fn list(store: &Store) -> Vec<String> {
    if store.is_worker() {
        return Vec::new();
    }
    shoal_world::pool::offload(async { describe(&read(store)) }).await
}

fn read(store: &Store) -> Snapshot {
    let add = |snapshot: &mut Snapshot, resource: ResourceId, namespace: Option<&str>| {
        let page = store.list(&Scope::resource(resource, namespace), None, None, 0);
        page.iter().flat_map(|page| &page.records).for_each(|record| snapshot.put(Arc::new(record.object())));
    };
    let mut snapshot = Snapshot::default();
    for resource in [id::NAMESPACES, id::INGRESSES, id::INGRESS_CLASSES] {
        add(&mut snapshot, resource, None);
    }
    if let Some(record) = store.get(&settings::key()) {
        snapshot.put(Arc::new(record.object()));
    }
    let names = snapshot.list(id::NAMESPACES, None).map(|namespace| Arc::clone(&namespace.key.name));
    let delegated: Vec<_> = names.filter(|name| delegation::is_labelled(&snapshot, name)).collect();
    for namespace in &delegated {
        for resource in delegation::WORKLOADS {
            add(&mut snapshot, resource, Some(namespace));
        }
    }
    snapshot
}

fn describe(snapshot: &Snapshot) -> Vec<String> {
    let lists = [
        encryption_default::exemptions(snapshot),
        boundary::exemptions(snapshot),
        upgrade::backend_exemptions(snapshot),
        upgrade::redirect_exemptions(snapshot),
        pod_security::list_exemptions(snapshot),
    ];
    let mut lines = Vec::new();
    for list in lists {
        lines.extend(list.iter().take(MAX_LINES).map(|line| printable(line)));
        if list.len() > MAX_LINES {
            lines.push(format!("and {} more of that kind", list.len() - MAX_LINES));
        }
    }
    lines
}
