//! An API with a node's listeners and TLS configuration, and the objects that the inputs need.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, LazyLock};

use async_trait::async_trait;
use bytes::Bytes;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use shoal_api::credentials::front_proxy::reconcile_authorities;
use shoal_api::kubelet::access::{ClientCredential, KubeletAccess, KubeletReviewer, KubeletVerdict, NodeSubresource};
use shoal_api::kubelet::cache::CachedAccess;
use shoal_api::kubelet::pages::KubeletPages;
use shoal_api::server::listen::kubelet::KubeletListener;
use shoal_api::server::listen::{self, ListenConfig};
use shoal_api::server::service::Service;
use shoal_fuzz::peer::Peer;
use shoal_fuzz::{block_on, sandbox};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_mesh::identity::{ADMINS_GROUP, ApiNames, Credential, Identity, KubeletCertificate, Lifetimes, LiveIdentity};
use shoal_mesh::join::Shut;
use shoal_mesh::quic::{Endpoint, PortLimits};
use shoal_model::{NodeId, ObjectKey, ResourceId};
use shoal_registry::encode::encode;
use shoal_store::{Expect, Op, Store, Txn};
use shoal_view::ObjectCache;
use tokio_util::sync::CancellationToken;

use crate::backends::{self, ADDRESS, EchoNode};
use crate::server;

/// The API's port, for TCP and UDP.
pub const API_PORT: u16 = 6443;
/// The kubelet port.
pub const KUBELET_PORT: u16 = 10250;

/// The first use starts the servers. It must be in the sandbox and outside `block_on`.
pub static FIXTURE: LazyLock<Fixture> = LazyLock::new(|| block_on(start()));

/// The running API.
pub struct Fixture {
    pub service: Arc<Service>,
    pub objects: Arc<ObjectCache>,
    admin: Credential,
}

struct LocalAccess(KubeletReviewer);

impl Fixture {
    /// A client with an administrator's certificate.
    pub fn admin(&self, port: u16) -> Peer {
        let certificate = CertificateDer::from_pem_slice(self.admin.certificate_pem.as_bytes()).expect("it is PEM");
        let key = PrivateKeyDer::from_pem_slice(self.admin.key_pem.as_bytes()).expect("it is PEM");
        Peer::at(port).with_certificate(&certificate, key.secret_der())
    }
}

#[async_trait]
impl KubeletAccess for LocalAccess {
    async fn review(&self, credential: &ClientCredential, page: NodeSubresource) -> Result<KubeletVerdict, Status> {
        Ok(self.0.review("n1", credential, page).await)
    }
}

/// Stores an object without admission.
pub async fn put(store: &Store, resource: ResourceId, object: Value) {
    let field = |name: &str| object["metadata"][name].as_str().unwrap_or_default();
    let key = ObjectKey::new(resource, field("namespace"), field("name"));
    let action = encode(&key.resource, &object).expect("the object is valid").into_action();
    store.commit(Txn::one(Op { key, expect: Expect::Any, action }, 0)).await.expect("the store is writable");
}

/// The running pod `a/a`.
pub fn pod() -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "a", "namespace": "a", "uid": "a" },
        "spec": { "nodeName": "n1", "containers": [{ "name": "a", "image": "a" }] },
        "status": { "phase": "Running", "podIP": ADDRESS },
    })
}

async fn start() -> Fixture {
    let (service, objects, authorizer) = server::start("store", Arc::new(EchoNode)).await;
    populate(service.registry.store()).await;
    objects.relist(service.registry.store()).expect("the store is readable");
    reconcile_authorities(&service.registry, "a").await.expect("the front-proxy CA is created");
    let (live, admin) = create_certificates();
    let tls = live.api_config(listen::TCP_PROTOCOLS).expect("TLS is configured");
    backends::start(Arc::clone(&tls.cert_resolver)).await;

    let address = SocketAddr::from(([127, 0, 0, 1], API_PORT));
    let listeners = listen::bind(&ListenConfig { address, connections: 1024 }, tls).await.expect("the port is free");
    let endpoint = Endpoint::bind(address, Arc::new(live.clone()), PortLimits::default()).expect("the port is free");
    let listeners = listeners.with_http3(endpoint.http3().expect("this is the first call"));
    tokio::spawn(listeners.serve(Arc::clone(&service), CancellationToken::new()));
    tokio::spawn(async move { endpoint.run(Arc::new(Shut(Bytes::new()))).await });

    let tls = KubeletCertificate::new(live.clone()).server_config().expect("TLS is configured");
    let access = CachedAccess::new(Box::new(LocalAccess(KubeletReviewer::new(&service, authorizer, live.clone()))));
    let pages = KubeletPages::new(Arc::new(EchoNode), Box::new(access), live, sandbox::world().clock);
    let kubelet = KubeletListener::bind(SocketAddr::new(address.ip(), KUBELET_PORT)).await.expect("the port is free");
    tokio::spawn(async move { kubelet.serve(Arc::new(tls), Arc::new(pages)).await });
    Fixture { service, objects, admin }
}

/// Returns the identities of the node and of an administrator.
fn create_certificates() -> (LiveIdentity, Credential) {
    let clock = sandbox::world().clock;
    let (now, lifetimes) = (clock.now(), Lifetimes::default());
    let directory = Path::new(sandbox::SCRATCH).join("pki");
    let identity = Identity::found(&directory, &NodeId("n1".into()), &lifetimes, now).expect("the CA is created");
    let authority = identity.authority().expect("the first node has the CA key");
    let names = ApiNames { cluster_domain: "cluster.local".into(), ..ApiNames::default() };
    let api = authority.issue_api(&names, lifetimes.longest(), now).expect("the names are valid");
    let live = LiveIdentity::new(&identity, Default::default(), clock).expect("the identity is valid");
    live.serve_api(Some(&api)).expect("the certificate is valid");
    (live, authority.issue_client("a", ADMINS_GROUP, lifetimes.longest(), now).expect("the user is valid"))
}

async fn populate(store: &Store) {
    let named = json!({ "name": "a", "uid": "c" });
    let terminating = json!({ "name": "b", "uid": "b", "deletionTimestamp": "2026-01-01T00:00:00Z" });
    let metadata = json!({ "name": "a", "namespace": "a", "labels": { "kubernetes.io/service-name": "a" } });
    let ports = json!([{ "name": "https", "port": 443 }]);
    let slice = json!({
        "metadata": metadata, "addressType": "IPv4", "ports": ports,
        "endpoints": [{ "addresses": [ADDRESS], "conditions": { "ready": true } }],
    });
    // With this role, the API reads the body of an anonymous request. A review stores nothing.
    let rule = json!({ "apiGroups": ["*"], "resources": ["tokenreviews"], "verbs": ["create"] });
    let binding = json!({
        "metadata": { "name": "a" }, "subjects": [{ "kind": "User", "name": "system:anonymous" }],
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "a" },
    });
    for (resource, object) in [
        (id::NAMESPACES, json!({ "metadata": named })),
        (id::NAMESPACES, json!({ "metadata": terminating })),
        (id::NODES, json!({ "metadata": { "name": "n1" } })),
        (id::PODS, pod()),
        (id::SERVICES, json!({ "metadata": metadata, "spec": { "ports": ports } })),
        (id::ENDPOINT_SLICES, slice),
        (id::CLUSTER_ROLES, json!({ "metadata": { "name": "a" }, "rules": [rule] })),
        (id::CLUSTER_ROLE_BINDINGS, binding),
    ] {
        put(store, resource, object).await;
    }
}
