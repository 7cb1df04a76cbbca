//! Lists what is exempt from the restrictions that a cluster has by default, for `shoal status`.

use std::sync::Arc;

use super::cluster_config::TOKEN_TYPE;
use super::members::Members;
use shoal_controllers::rbac::pod_security;
use shoal_kube::resource::id;
use shoal_mesh::identity::TokenRecord;
use shoal_mesh::identity::token::MAX_DEFAULT_CONTROL_LIFETIME;
use shoal_model::{ResourceId, Scope};
use shoal_plan::cluster::settings::{self, encryption_default};
use shoal_plan::cluster::status::printable;
use shoal_plan::net::{boundary, ingress::upgrade};
use shoal_plan::rights::delegation::{self, EXEMPT_PODS};
use shoal_plan::{Snapshot, owner, select};
use shoal_store::Store;
use shoal_view::Stored as _;

/// Maximum number of lines for one restriction.
const MAX_LINES: usize = 10;

/// A worker lists nothing.
pub async fn list(members: &Members) -> Vec<String> {
    let store = &members.quorum.store;
    if store.is_worker() {
        return Vec::new();
    }
    let cached = members.cache.snapshot();
    shoal_world::pool::offload(async { describe(&read(store, &cached), &cached, list_control_tokens(members)) }).await
}

/// Adds the objects that the cache of a follower lacks from the local replica.
fn read(store: &Store, cached: &Snapshot) -> Snapshot {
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
    for namespace in cached.list(id::NAMESPACES, None).filter(|one| delegation::is_labelled(cached, &one.key.name)) {
        let name = Some(&*namespace.key.name);
        for resource in delegation::WORKLOADS.into_iter().filter(|resource| *resource != id::PODS) {
            add(&mut snapshot, resource, name);
        }
        // The dashboard polls the status, so pods are checked only if they can have privileges that no template shows.
        let has_entries = select::annotation(namespace, EXEMPT_PODS).is_some_and(|entries| !entries.is_empty());
        let pods = cached.list(id::PODS, name).filter(|pod| has_entries || owner::controller(pod).is_none());
        pods.for_each(|pod| snapshot.put(Arc::clone(pod)));
    }
    snapshot
}

/// The valid tokens of more than a day that were created with `--control`, or by an earlier release.
fn list_control_tokens(members: &Members) -> Vec<String> {
    let now = members.world.clock.now();
    let secrets = members.cluster_config.secrets(TOKEN_TYPE).unwrap_or_default();
    let records = secrets.iter().filter_map(|(_, page)| TokenRecord::from_secret_data(&page.entries).ok());
    let valid = records.filter(|record| !record.is_worker_only && !record.is_over(now));
    let lasting = valid.filter(|record| record.expires > record.created + MAX_DEFAULT_CONTROL_LIFETIME);
    lasting.map(|record| format!("join token {} admits voters until {}", record.id, record.expires.rfc3339())).collect()
}

fn describe(snapshot: &Snapshot, cached: &Snapshot, tokens: Vec<String>) -> Vec<String> {
    let lists = [
        encryption_default::exemptions(snapshot),
        boundary::exemptions(snapshot),
        upgrade::backend_exemptions(snapshot),
        upgrade::redirect_exemptions(snapshot),
        pod_security::list_exemptions(snapshot),
        pod_security::list_unrestricted(cached),
        tokens,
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
