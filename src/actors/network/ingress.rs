//! The proxy for Ingresses on this node: it listens while there are any, and only on nodes that are to.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Secret;
use ractor::ActorProcessingErr;
use rustls::sign::CertifiedKey;
use serde_json::json;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use crate::executor::Executor;
use crate::service::Service as Task;
use crate::supervisor::Child;
use shoal_edge::ingress::{EndpointsNow, IngressConfig, IngressPorts, IngressProxy, certified};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Revision};
use shoal_plan::controllers::networking::ingress_status::LISTENS;
use shoal_plan::net::ingress::{self, RouteTable, ServicePort};
use shoal_plan::net::services::Services;
use shoal_plan::net::services::table::NodeLocation;
use shoal_plan::net::services::topology::choose;
use shoal_plan::write::annotations_at;
use shoal_plan::{Command, Follows, Snapshot};
use shoal_store::Store;
use shoal_store::raft::ReplicaRole;
use shoal_view::{ObjectCache, Subscription};

/// How often a port that is taken is tried again.
const AGAIN: Duration = Duration::from_secs(10);
const ROUTES: Follows = Follows::Resources(&[id::INGRESSES, id::INGRESS_CLASSES, id::SERVICES, id::NODES]);
/// What only nodes read whose proxies listen.
const CERTIFICATES: Follows = Follows::Resources(&[id::SECRETS]);

/// What the proxy needs.
#[derive(Clone)]
pub struct IngressNode {
    /// This node's name.
    pub node: Arc<str>,
    /// Routes, services and certificates.
    pub cache: Arc<ObjectCache>,
    /// Which nodes vote.
    pub store: Store,
    /// Says where the proxy listens.
    pub executor: Arc<dyn Executor>,
    /// For HTTP and HTTPS.
    pub ports: (u16, u16),
    /// The proxy.
    pub proxy: Arc<IngressProxy>,
}

/// Certificates that were read, by Secret and version; `None` for what is none.
type ReadCertificates = BTreeMap<ObjectKey, (Revision, Option<Arc<CertifiedKey>>)>;

/// Gives a service's endpoints as this node leads clients to them; they are chosen once for a revision and its suspicions.
pub fn endpoints(node: Arc<str>, cache: Arc<ObjectCache>) -> EndpointsNow {
    let known = parking_lot::Mutex::new((None, BTreeMap::new()));
    Arc::new(move |to: &ServicePort| {
        let snapshot = cache.snapshot();
        let now = Some((snapshot.revision(), Arc::clone(snapshot.doubted_nodes())));
        let mut known = known.lock();
        if known.0 != now {
            *known = (now, BTreeMap::new());
        }
        let endpoints: &mut Vec<SocketAddr> = known.1.entry((to.service.clone(), Arc::clone(&to.port))).or_default();
        // None may also mean that the slices of this revision are not read yet.
        if endpoints.is_empty() {
            *endpoints = chosen(&node, &snapshot, to);
        }
        endpoints.clone()
    })
}

fn chosen(node: &Arc<str>, snapshot: &Snapshot, to: &ServicePort) -> Vec<SocketAddr> {
    let services = snapshot.projection::<Services>();
    let location = NodeLocation::of(node, snapshot);
    let choice = choose(&services, &to.service, &to.port, &location);
    let facts = services.get(&to.service);
    let primary = choice.cluster.iter().filter(|one| facts.is_none_or(|facts| facts.is_primary(one.endpoint)));
    primary.map(|one| SocketAddr::new(one.endpoint.address, one.port)).collect()
}

impl IngressNode {
    /// The child `ingress` of a supervisor.
    pub fn child(self) -> Child {
        Task::child("ingress", move || {
            let this = self.clone();
            async move { this.run().await }
        })
    }

    async fn run(self) -> Result<(), ActorProcessingErr> {
        let changed = Arc::new(Notify::new());
        let subscribe = |follows| {
            let wake = Arc::clone(&changed);
            self.cache.subscribe(follows, move || wake.notify_one())
        };
        let routes = subscribe(ROUTES);
        let mut secrets: Option<Arc<Subscription>> = None;
        let mut certificates = ReadCertificates::new();
        let mut listening = JoinSet::new();
        loop {
            let _ = tokio::time::timeout(AGAIN, changed.notified()).await;
            routes.take();
            let snapshot = self.cache.snapshot();
            let table = self.serves(&snapshot).then(|| ingress::table(&snapshot, &snapshot.projection::<Services>()));
            let Some(table) = table.flatten().filter(|_| routes.has_begun()) else {
                listening.shutdown().await;
                if routes.has_begun() {
                    self.tell(&snapshot, None).await;
                }
                secrets = None;
                continue;
            };
            let secrets = secrets.get_or_insert_with(|| subscribe(CERTIFICATES));
            secrets.take();
            if !secrets.has_begun() {
                continue;
            }
            for command in self.read_certificates(&table, &mut certificates) {
                self.write(command).await;
            }
            let known = certificates.iter().filter_map(|(key, (_, one))| Some((key.clone(), one.clone()?)));
            self.proxy.configure(IngressConfig { certificates: known.collect(), routes: table });
            if listening.is_empty() {
                match IngressPorts::bind(self.ports.0, self.ports.1) {
                    Ok(ports) => {
                        if let Err(error) = &ports.http3 {
                            self.complain(&format!("HTTP/3 is not served by this node: UDP {error}")).await;
                        }
                        listening.spawn(Arc::clone(&self.proxy).listen(ports));
                    }
                    Err(error) => self.complain(&format!("no Ingress is served by this node: {error}")).await,
                }
            }
            let ports = format!("{},{}", self.ports.0, self.ports.1);
            self.tell(&snapshot, (!listening.is_empty()).then_some(&ports)).await;
        }
    }

    /// Whether this node's proxy is to listen.
    fn serves(&self, snapshot: &Snapshot) -> bool {
        let is_chosen = |key: &str| {
            let node = snapshot.get(&ObjectKey::new(id::NODES, "", key));
            let labels = node.and_then(|node| node.meta.labels.as_ref());
            labels.and_then(|labels| labels.get(ingress::NODE_LABEL)).is_some_and(|value| value == "true")
        };
        if snapshot.list(id::NODES, None).any(|node| is_chosen(&node.key.name)) {
            return is_chosen(&self.node);
        }
        let votes = |role| matches!(role, ReplicaRole::Leader | ReplicaRole::Voter);
        self.store.members().iter().any(|replica| *replica.node == *self.node && votes(replica.standing))
    }

    /// Reads the Secrets that routes name, each version once; gives what is to be said of those that are no certificates.
    fn read_certificates(&self, table: &RouteTable, known: &mut ReadCertificates) -> Vec<Command> {
        let (snapshot, mut complaints) = (self.cache.snapshot(), Vec::new());
        let named: BTreeMap<&ObjectKey, _> = table.secrets().map(|key| (key, snapshot.get(key))).collect();
        known.retain(|key, _| named.contains_key(key));
        for (key, secret) in named {
            let revision = secret.map_or(Revision(0), |secret| secret.revision);
            if known.get(key).is_some_and(|(read, _)| *read == revision) {
                continue;
            }
            let data = secret.and_then(|secret| secret.typed::<Secret>().ok()).and_then(|secret| secret.data);
            let part = |name: &str| data.as_ref().and_then(|data| data.get(name)).map_or(&[][..], |part| &part.0);
            let read = certified(part("tls.crt"), part("tls.key"));
            if let Err(error) = &read {
                tracing::warn!(secret = %key, %error, "an Ingress has no certificate");
                let why = if secret.is_some() { error.to_string() } else { "there is no such Secret".to_owned() };
                complaints.extend(ingress::no_certificate(&snapshot, key, &why));
            }
            known.insert(key.clone(), (revision, read.ok().map(Arc::new)));
        }
        complaints
    }

    /// Says on the node where the proxy listens, unless it says so; the status of Ingresses follows from it.
    async fn tell(&self, snapshot: &Snapshot, ports: Option<&String>) {
        let node = snapshot.get(&ObjectKey::new(id::NODES, "", &self.node));
        let said = node.and_then(|node| node.meta.annotations.as_ref()).and_then(|all| all.get(LISTENS));
        if node.is_none() || said == ports {
            return;
        }
        self.write(annotations_at(ObjectKey::new(id::NODES, "", &self.node), None, json!({ LISTENS: ports }))).await;
    }

    async fn complain(&self, message: &str) {
        tracing::warn!("{message}");
        let snapshot = self.cache.snapshot();
        if let Some(node) = snapshot.get(&ObjectKey::new(id::NODES, "", &self.node)) {
            self.write(ingress::port_taken(node, message)).await;
        }
    }

    async fn write(&self, command: Command) {
        if let Err(error) = self.executor.execute(&format!("system:node:{}", self.node), 0, command).await {
            tracing::warn!(%error, "what the proxy does is not told");
        }
    }
}
