//! The kinds of Gateway API, and the Secrets and ConfigMaps that their objects refer to.
//!
//! The controller and the feed of workers share [`Grants`], so a worker gets a Secret of another namespace only if the
//! proxy may use it.

use std::collections::BTreeSet;

use serde_json::Value;

use shoal_kube::json::{at, list, text};
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, ResourceId};

/// The API group.
pub const GROUP: &str = "gateway.networking.k8s.io";
/// `GatewayClass`.
pub const GATEWAY_CLASSES: ResourceId = ResourceId::new(GROUP, "gatewayclasses");
/// `Gateway`.
pub const GATEWAYS: ResourceId = ResourceId::new(GROUP, "gateways");
/// `ListenerSet`.
pub const LISTENER_SETS: ResourceId = ResourceId::new(GROUP, "listenersets");
/// `HTTPRoute`.
pub const HTTP_ROUTES: ResourceId = ResourceId::new(GROUP, "httproutes");
/// `GRPCRoute`.
pub const GRPC_ROUTES: ResourceId = ResourceId::new(GROUP, "grpcroutes");
/// `TLSRoute`.
pub const TLS_ROUTES: ResourceId = ResourceId::new(GROUP, "tlsroutes");
/// `TCPRoute`.
pub const TCP_ROUTES: ResourceId = ResourceId::new(GROUP, "tcproutes");
/// `UDPRoute`.
pub const UDP_ROUTES: ResourceId = ResourceId::new(GROUP, "udproutes");
/// `ReferenceGrant`.
pub const REFERENCE_GRANTS: ResourceId = ResourceId::new(GROUP, "referencegrants");
/// `BackendTLSPolicy`.
pub const BACKEND_TLS_POLICIES: ResourceId = ResourceId::new(GROUP, "backendtlspolicies");

/// The kinds of Gateway API that the proxy reads.
pub const RESOURCES: &[ResourceId] = &[
    GATEWAY_CLASSES,
    GATEWAYS,
    LISTENER_SETS,
    HTTP_ROUTES,
    GRPC_ROUTES,
    TLS_ROUTES,
    TCP_ROUTES,
    UDP_ROUTES,
    REFERENCE_GRANTS,
    BACKEND_TLS_POLICIES,
];

/// A reference from the objects of one kind and namespace to a Service, Secret or ConfigMap.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reference {
    /// The kind of the referring object, in [`GROUP`].
    pub from_kind: String,
    /// Its namespace.
    pub from_namespace: String,
    /// The referent. In a grant, an empty name stands for all objects of the resource in the namespace.
    pub to: ObjectKey,
}

/// The references that `ReferenceGrant`s permit.
#[derive(Debug, Default)]
pub struct Grants(BTreeSet<Reference>);

impl FromIterator<Reference> for Grants {
    fn from_iter<I: IntoIterator<Item = Reference>>(granted: I) -> Self {
        Self(granted.into_iter().collect_tree())
    }
}

impl Grants {
    /// Whether the reference stays within its namespace, or is granted.
    pub fn permit(&self, reference: &Reference) -> bool {
        let to_all = || Reference { to: ObjectKey { name: "".into(), ..reference.to.clone() }, ..reference.clone() };
        *reference.from_namespace == *reference.to.namespace || self.0.contains(reference) || self.0.contains(&to_all())
    }
}

/// The references that the `ReferenceGrant` in `namespace` permits.
pub fn granted(namespace: &str, grant: &Value) -> Vec<Reference> {
    let targets = list(grant, "/spec/to").iter().filter_map(|to| target(to, namespace));
    let targets: Vec<ObjectKey> = targets.map(|key| ObjectKey { namespace: namespace.into(), ..key }).collect();
    let sources = list(grant, "/spec/from").iter().filter(|from| text(from, "/group") == GROUP);
    let pair = |from: &Value, to: &ObjectKey| Reference {
        from_kind: text(from, "/kind").to_owned(),
        from_namespace: text(from, "/namespace").to_owned(),
        to: to.clone(),
    };
    sources.flat_map(|from| targets.iter().map(move |to| pair(from, to))).collect()
}

/// The certificates and CA bundles that a Gateway, `ListenerSet` or `BackendTLSPolicy` refers to.
pub fn materials(key: &ObjectKey, object: &Value) -> Vec<Reference> {
    let listeners = list(object, "/spec/listeners").iter().flat_map(|one| list(one, "/tls/certificateRefs"));
    let per_port = list(object, "/spec/tls/frontend/perPort").iter().map(|port| at(port, "/tls"));
    let validations = per_port.chain([at(object, "/spec/tls/frontend/default"), at(object, "/spec")]);
    let bundles = validations.flat_map(|tls| list(tls, "/validation/caCertificateRefs"));
    let all = listeners.chain(bundles).chain([at(object, "/spec/tls/backend/clientCertificateRef")]);
    let targets = all.filter_map(|to| target(to, &key.namespace));
    let reference =
        |to| Reference { from_kind: text(object, "/kind").to_owned(), from_namespace: key.namespace.to_string(), to };
    targets.filter(|to| !to.name.is_empty() && !to.is(id::SERVICES)).map(reference).collect()
}

fn target(reference: &Value, default_namespace: &str) -> Option<ObjectKey> {
    let resource = match (text(reference, "/group"), text(reference, "/kind")) {
        ("", "" | "Secret") => id::SECRETS,
        ("", "ConfigMap") => id::CONFIG_MAPS,
        ("", "Service") => id::SERVICES,
        _ => return None,
    };
    let namespace = at(reference, "/namespace").as_str().unwrap_or(default_namespace);
    Some(ObjectKey::new(resource, namespace, text(reference, "/name")))
}
