//! The specs of Gateway API 1.6. Each version of an object is decoded once.
//!
//! The CRDs validate and default these fields. Enumerations stay text, so that a newer value affects only its rule.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use super::status::{Address, GroupKind, ObjectRef, Status};
use shoal_kube::object::Object;
use shoal_model::{ResourceId, SharedSort as _};
use shoal_plan::Snapshot;
use shoal_plan::cluster::worker_scope::gateway::{GRPC_ROUTES, HTTP_ROUTES, TCP_ROUTES, TLS_ROUTES, UDP_ROUTES};

/// An object with its decoded fields.
pub struct Decoded<'a, S> {
    pub object: &'a Arc<Object>,
    fields: Arc<Fields<S>>,
}

#[derive(Deserialize)]
struct Fields<S> {
    spec: S,
    #[serde(default)]
    status: Status,
}

impl<S> Decoded<'_, S> {
    pub fn spec(&self) -> &S {
        &self.fields.spec
    }

    /// This controller's part of the stored status.
    pub fn status(&self) -> &Status {
        &self.fields.status
    }

    /// The order in which conflicts are won: the oldest first, then by namespace and name.
    pub fn age(&self) -> (Option<i64>, Arc<str>, Arc<str>) {
        let created = self.object.meta.creation_timestamp.as_ref().map(|time| time.0.as_second());
        (created, Arc::clone(&self.object.key.namespace), Arc::clone(&self.object.key.name))
    }
}

/// The objects of a resource, the oldest first. An object of an incompatible schema is left out.
pub fn list<S>(snapshot: &Snapshot, resource: ResourceId) -> Vec<Decoded<'_, S>>
where
    S: DeserializeOwned + Send + Sync + 'static,
{
    let read = |object: &Object| {
        let mut fields: Fields<S> = object.decode()?;
        fields.status.retain_own();
        Ok(fields)
    };
    let objects = snapshot.list(resource, None);
    let mut all: Vec<_> =
        objects.filter_map(|object| Some(Decoded { object, fields: object.derive(read).ok()? })).collect();
    all.shared_sort_by_key(Decoded::age);
    all
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouteKind {
    Http,
    Grpc,
    Tls,
    Tcp,
    Udp,
}

impl RouteKind {
    pub const ALL: [(Self, ResourceId); 5] = [
        (Self::Http, HTTP_ROUTES),
        (Self::Grpc, GRPC_ROUTES),
        (Self::Tls, TLS_ROUTES),
        (Self::Tcp, TCP_ROUTES),
        (Self::Udp, UDP_ROUTES),
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Http => "HTTPRoute",
            Self::Grpc => "GRPCRoute",
            Self::Tls => "TLSRoute",
            Self::Tcp => "TCPRoute",
            Self::Udp => "UDPRoute",
        }
    }
}

/// Declares structs whose fields are public, optional and in camel case.
macro_rules! fields {
    ($($(#[$attribute:meta])* $name:ident { $($field:ident: $type:ty),* $(,)? })*) => {$(
        $(#[$attribute])*
        #[derive(Debug, Default, Deserialize)]
        #[serde(default, rename_all = "camelCase")]
        pub struct $name { $(pub $field: $type),* }
    )*};
}

fields! {
    ClassSpec { controller_name: String, parameters_ref: Option<IgnoredAny> }
    GatewaySpec {
        gateway_class_name: String,
        listeners: Vec<ListenerSpec>,
        addresses: Vec<Address>,
        infrastructure: Infrastructure,
        allowed_listeners: Allowed,
        tls: GatewayTls,
    }
    ListenerSetSpec { parent_ref: ObjectRef, listeners: Vec<ListenerSpec> }
    Infrastructure {
        labels: BTreeMap<String, String>,
        annotations: BTreeMap<String, String>,
        parameters_ref: Option<IgnoredAny>,
    }
    ListenerSpec { name: String, hostname: String, port: u16, protocol: String, tls: ListenerTls, allowed_routes: Allowed }
    ListenerTls { mode: Option<String>, certificate_refs: Vec<ObjectRef>, options: BTreeMap<String, String> }
    /// `allowedRoutes` or `allowedListeners`.
    Allowed { namespaces: Namespaces, kinds: Vec<GroupKind> }
    Namespaces { from: Option<String>, selector: Option<LabelSelector> }
    GatewayTls { backend: BackendClient, frontend: Frontend }
    BackendClient { client_certificate_ref: Option<ObjectRef> }
    Frontend { default: FrontendTls, per_port: Vec<PortTls> }
    PortTls { port: u16, tls: FrontendTls }
    FrontendTls { validation: Option<FrontendValidation> }
    FrontendValidation { ca_certificate_refs: Vec<ObjectRef>, mode: String }

    /// The spec of every kind of route.
    RouteSpec { parent_refs: Vec<ObjectRef>, hostnames: Vec<String>, rules: Vec<RuleSpec> }
    RuleSpec {
        matches: Vec<MatchSpec>,
        filters: Vec<FilterSpec>,
        backend_refs: Vec<BackendRef>,
        timeouts: Option<Box<Timeouts>>,
        retry: Option<Box<RetrySpec>>,
        session_persistence: Option<Box<SessionPersistence>>,
    }
    MatchSpec { path: Option<ValueSpec>, method: Option<Method>, headers: Vec<ValueSpec>, query_params: Vec<ValueSpec> }
    /// A match on the path, a header or a query parameter.
    ValueSpec { r#type: Option<String>, name: String, value: Option<String> }
    GrpcMethod { r#type: Option<String>, service: Option<String>, method: Option<String> }
    Timeouts { request: Option<String>, backend_request: Option<String> }
    RetrySpec { codes: Vec<u16>, attempts: Option<i64>, backoff: Option<String> }
    SessionPersistence {
        session_name: Option<String>,
        absolute_timeout: Option<String>,
        idle_timeout: Option<String>,
        r#type: Option<String>,
        cookie_config: CookieConfig,
    }
    CookieConfig { lifetime_type: String }
    FilterSpec {
        r#type: String,
        request_header_modifier: Box<HeaderModifier>,
        response_header_modifier: Box<HeaderModifier>,
        request_mirror: Option<Box<MirrorSpec>>,
        request_redirect: Option<Box<UrlSpec>>,
        url_rewrite: Option<Box<UrlSpec>>,
        cors: Option<Box<CorsSpec>>,
    }
    HeaderModifier { set: Vec<Header>, add: Vec<Header>, remove: Vec<String> }
    Header { name: String, value: String }
    MirrorSpec { backend_ref: ObjectRef, percent: Option<u32>, fraction: Option<Fraction> }
    Fraction { numerator: u32, denominator: Option<u32> }
    /// `requestRedirect` or `urlRewrite`.
    UrlSpec {
        scheme: Option<String>,
        hostname: Option<String>,
        path: Option<PathModifier>,
        port: Option<u16>,
        status_code: Option<u16>,
    }
    PathModifier { r#type: String, replace_full_path: String, replace_prefix_match: String }
    CorsSpec {
        allow_origins: Vec<String>,
        allow_credentials: bool,
        allow_methods: Vec<String>,
        allow_headers: Vec<String>,
        expose_headers: Vec<String>,
        max_age: Option<u32>,
    }

    PolicySpec { target_refs: Vec<ObjectRef>, validation: PolicyValidation, options: BTreeMap<String, String> }
    SubjectAltName { hostname: Option<String>, uri: Option<String> }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PolicyValidation {
    pub ca_certificate_refs: Vec<ObjectRef>,
    #[serde(rename = "wellKnownCACertificates")]
    pub well_known: Option<String>,
    pub hostname: String,
    pub subject_alt_names: Vec<SubjectAltName>,
}

#[derive(Debug, Deserialize)]
pub struct BackendRef {
    #[serde(flatten)]
    pub to: ObjectRef,
    pub weight: Option<u32>,
    #[serde(default)]
    pub filters: Vec<FilterSpec>,
}

#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub enum Method {
    Http(String),
    Grpc(Box<GrpcMethod>),
}

impl FrontendValidation {
    pub fn is_insecure(&self) -> bool {
        self.mode == "AllowInsecureFallback"
    }
}

/// A host name of Gateway API as a pattern of the route table.
pub fn host_pattern(hostname: &str) -> String {
    let hostname = hostname.to_ascii_lowercase();
    if hostname.starts_with('*') { format!("*{hostname}") } else { hostname }
}
