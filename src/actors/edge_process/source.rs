//! Table updates for the edge process: everything once per connection, then only the entries that changed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::EdgeHandle;
use super::routes::{RouteDecision, RouteSource};
use shoal_edge::ingress::{ConfigChange, IngressConfig};
use shoal_edge::protocol::{IngressUpdate, TableUpdate, Topology};
use shoal_kube::resource::id;
use shoal_mesh::identity::LiveIdentity;
use shoal_model::CollectTree as _;
use shoal_plan::cluster::directory::NodeDirectory;
use shoal_plan::net::acme;
use shoal_plan::net::names::{self, DnsConfig};
use shoal_plan::net::services::delta::ServiceDelta;
use shoal_plan::net::services::table::{NodeLocation, node_location};
use shoal_plan::net::services::{Services, delta_of, service_key};
use shoal_plan::{Follows, Snapshot};
use shoal_store::Store;
use shoal_store::raft::ReplicaRole;
use shoal_view::{Changes, ObjectCache, Subscription};

const FOLLOWS: Follows = Follows::Selected(
    &[id::SERVICES, id::ENDPOINT_SLICES, id::NODES, id::INGRESSES, id::INGRESS_CLASSES, id::NAMESPACES],
    &[names::CONFIG_MAP, acme::published::CONFIG_MAP],
);
/// Maximum number of invalid DNS entries that are logged for one version of the ConfigMap.
const MAX_LOGGED_ENTRIES: usize = 10;
/// How often routes are evaluated without a change of objects: the set of voters is not an object.
const ROUTES_EVERY: Duration = Duration::from_secs(10);

/// Makes updates from the cache. Each update assumes that the previous ones were applied.
pub(super) struct TableSource {
    node: Arc<str>,
    cache: Arc<ObjectCache>,
    store: Store,
    identity: LiveIdentity,
    identity_changes: watch::Receiver<u64>,
    inbox: Arc<Subscription>,
    routes: RouteSource,
    routes_due: Instant,
    /// What the proxy should serve; `None` until that is known. An empty configuration closes the ports.
    wanted: Option<Arc<IngressConfig>>,
    /// What the edge process has; `None` if the next update must carry all of it.
    sent: Option<Arc<IngressConfig>>,
    /// The configuration before `sent`. Freeing a large one takes milliseconds, which must not delay the update.
    replaced: Option<Arc<IngressConfig>>,
    /// What was sent last; `None` if the next update must be a full one.
    topology: Option<Topology>,
    /// The directory whose node names were sent last. A worker has no Node objects of its peers.
    nodes: Arc<NodeDirectory>,
}

impl TableSource {
    /// A source that wakes `handle.applied` when there is something to send.
    pub fn new(
        node: &str,
        cache: &Arc<ObjectCache>,
        store: &Store,
        identity: &LiveIdentity,
        handle: &Arc<EdgeHandle>,
    ) -> Self {
        cache.keep::<Services>();
        let wake = Arc::clone(&handle.applied.wake);
        Self {
            node: node.into(),
            cache: Arc::clone(cache),
            store: store.clone(),
            identity: identity.clone(),
            identity_changes: identity.changes(),
            inbox: cache.subscribe(FOLLOWS, move || wake.notify_one()),
            routes: RouteSource::new(node, Arc::clone(cache), Arc::clone(handle)),
            routes_due: Instant::now(),
            wanted: None,
            sent: None,
            replaced: None,
            topology: None,
            nodes: Arc::default(),
        }
    }

    /// Whether the cache holds Services, EndpointSlices, Nodes and Ingresses.
    pub fn has_begun(&self) -> bool {
        self.inbox.has_begun()
    }

    /// Evaluates the routes for a first update. False while the cache does not hold the Secrets that they need.
    pub fn prepare(&mut self, is_serving_ingress: bool) -> bool {
        self.routes.inherit(is_serving_ingress);
        self.evaluate_routes()
    }

    /// Whether the status of Ingresses should list this node.
    pub fn is_advertised(&self) -> bool {
        self.routes.is_advertised()
    }

    /// Makes the next update a full one.
    pub fn resend(&mut self) {
        (self.topology, self.sent) = (None, None);
    }

    /// All tables.
    pub fn full(&mut self) -> TableUpdate {
        self.resend();
        self.next()
    }

    /// What has changed since the last update.
    pub fn next(&mut self) -> TableUpdate {
        // In this order, so that the snapshot includes every change that was taken.
        let (changes, have_sources_changed) = (self.inbox.take(), self.routes.take_changes());
        let snapshot = self.cache.snapshot();
        let is_full = changes.everything || self.topology.is_none();
        let may_change_routes = changes.objects.iter().any(|change| !change.object.key.is(id::ENDPOINT_SLICES));
        if is_full || may_change_routes || have_sources_changed || self.routes_due <= Instant::now() {
            self.evaluate_routes();
        }
        let services = snapshot.projection::<Services>();
        let NodeLocation { zone, doubted, .. } = node_location(&self.node, &snapshot);
        let topology = Topology { zone, suspected: doubted };
        let previous = self.topology.replace(topology.clone());
        let ingress = self.ingress_update();
        let has_changed = |resource| is_full || changes.objects.iter().any(|change| change.object.key.is(resource));
        let has_identity_changed = self.identity_changes.borrow_and_update().has_changed();
        let have_nodes_changed = !Arc::ptr_eq(&self.nodes, snapshot.nodes());
        self.nodes = Arc::clone(snapshot.nodes());
        TableUpdate {
            cluster_ca: (is_full || has_identity_changed).then(|| self.identity.bundle().pem()),
            namespaces: has_changed(id::NAMESPACES).then(|| names::namespaces(&snapshot)),
            nodes: (is_full || have_nodes_changed).then(|| names::node_hosts(&self.nodes)),
            dns_config: has_changed(id::CONFIG_MAPS).then(|| dns_config(&snapshot)).flatten(),
            revision: snapshot.revision(),
            is_full,
            services: if is_full { services.deltas() } else { coalesced(&changes, &services) },
            topology: Some(topology).filter(|topology| previous.as_ref() != Some(topology)),
            ingress,
        }
    }

    /// Frees the configuration that the last update has replaced.
    pub fn free_replaced(&mut self) {
        self.replaced = None;
    }

    fn ingress_update(&mut self) -> IngressUpdate {
        let Some(wanted) = &self.wanted else { return IngressUpdate::Keep };
        self.replaced = self.sent.replace(Arc::clone(wanted));
        match &self.replaced {
            Some(sent) if Arc::ptr_eq(sent, wanted) || sent == wanted => IngressUpdate::Keep,
            _ if wanted.routes.ports.is_empty() => IngressUpdate::Close,
            Some(sent) => IngressUpdate::Change(Box::new(ConfigChange::between(sent, wanted))),
            None => IngressUpdate::Serve(Box::new(IngressConfig::clone(wanted))),
        }
    }

    fn evaluate_routes(&mut self) -> bool {
        let votes = |role| matches!(role, ReplicaRole::Leader | ReplicaRole::Voter);
        let is_voter =
            self.store.members().iter().any(|replica| *replica.node == *self.node && votes(replica.standing));
        self.routes_due = Instant::now() + ROUTES_EVERY;
        match self.routes.evaluate(is_voter, self.store.is_worker()) {
            None => return false,
            Some(RouteDecision::Keep) => {}
            Some(RouteDecision::Close) => self.wanted = Some(Arc::default()),
            Some(RouteDecision::Serve(config)) => self.wanted = Some(Arc::new(config)),
        }
        true
    }
}

/// The valid entries of the DNS ConfigMap; `None` if it cannot be decoded.
fn dns_config(snapshot: &Snapshot) -> Option<DnsConfig> {
    let Some((config, invalid)) = names::read_config(snapshot) else {
        tracing::warn!("cannot decode the ConfigMap kube-system/cluster-dns; DNS keeps its previous configuration");
        return None;
    };
    for entry in invalid.iter().take(MAX_LOGGED_ENTRIES) {
        tracing::warn!(
            key = entry.key,
            reason = entry.reason,
            "ignoring an entry of the ConfigMap kube-system/cluster-dns"
        );
    }
    Some(config)
}

/// One delta for each entry that changed, however often it did.
fn coalesced(changes: &Changes, services: &Services) -> Vec<ServiceDelta> {
    let objects = changes.objects.iter().map(|change| &change.object);
    let entries: BTreeMap<_, _> = objects.map(|object| ((&object.key, service_key(object)), object)).collect_tree();
    entries.into_values().filter_map(|object| delta_of(services, object)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use shoal_kube::object::Object;
    use shoal_model::{ObjectKey, Revision};
    use shoal_plan::Projection as _;
    use shoal_view::ChangedObject;

    use super::*;

    fn slice(name: &str, service: &str) -> Arc<Object> {
        let metadata =
            json!({ "name": name, "namespace": "shop", "labels": { "kubernetes.io/service-name": service } });
        let endpoints = json!([{ "addresses": ["10.244.0.5"], "hostname": name }]);
        let body = json!({ "metadata": metadata, "addressType": "IPv4", "endpoints": endpoints });
        Arc::new(Object::read(ObjectKey::new(id::ENDPOINT_SLICES, "shop", name), Revision(1), body.to_string().into()))
    }

    #[test]
    fn a_slice_that_moves_to_another_service_is_two_deltas_that_make_the_copy_equal() {
        let (before, after, mut services) = (slice("x", "old"), slice("x", "new"), Services::default());
        services.put(&slice("unchanged", "other"));
        services.put(&before);
        let mut copy = services.clone();
        services.remove(&before);
        services.put(&after);
        let objects = [&before, &after, &after].map(|object| ChangedObject { object: Arc::clone(object), cause: 0 });
        let deltas = coalesced(&Changes { objects: objects.into(), everything: false }, &services);
        assert_eq!(deltas.len(), 2);
        deltas.into_iter().for_each(|delta| copy.apply(delta));
        assert_eq!(copy.deltas(), services.deltas());
        let slices_of = |name| copy.slices(&ObjectKey::new(id::SERVICES, "shop", name)).count();
        assert_eq!(["old", "new", "other"].map(slices_of), [0, 1, 1]);
    }
}
