//! `shoal why`, `shoal plan` and `shoal net trace` for users who cannot list the whole cluster.
//!
//! The server runs the planners on all objects and returns only the names that the caller may read. Every authenticated
//! user reaches these paths, so each request authorizes the objects that it names.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use http::{Method, Response};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::preview_input;
use super::preview_turns::PreviewTurns;
use crate::codec::answer;
use crate::request::body::{self, Body};
use crate::request::incoming::Incoming;
use shoal_kube::catalog::Catalog;
use shoal_kube::decode::{self, Format, Limits};
use shoal_kube::json::text;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
pub use shoal_model::explain::{PlanRequest, TraceRequest, WhyRequest};
use shoal_model::{ObjectKey, ResourceId, Scope};
use shoal_plan::Snapshot;
use shoal_plan::explain::{ForecastRequest, Planner};
use shoal_plan::net::Protocol;
use shoal_plan::net::trace::{TracedPacket, trace_visible};
use shoal_plan::net::tunnels::TunnelReport;
use shoal_registry::Registry;
use shoal_registry::admission::AuthorizationWebhook;
use shoal_registry::authz::{ALL_FIELDS, Authorizer, Decision, Named, RequestAttributes};
use shoal_registry::identity::Identity;
use shoal_store::Store;
use shoal_world::task::spawn_blocking;
use shoal_world::{World, pool};

/// The prefix of the paths; `why`, `trace` or `plan` follows.
pub const PREFIX: &str = shoal_registry::authz::EXPLAIN_PREFIX;
/// The resources that a trace reads, besides the DNS ConfigMap.
pub const TRACE_SOURCES: [ResourceId; 6] =
    [id::NODES, id::NAMESPACES, id::PODS, id::SERVICES, id::ENDPOINT_SLICES, id::NETWORK_POLICIES];
/// Maximum bytes of objects that one preview writes: enough for several hundred new pods.
const PREVIEW_BUDGET: usize = 8 << 20;
/// After this time, a preview returns the changes that it has found so far.
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a request may use the authorization webhook to find the names that it may show. Other requests wait for it.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(3);

/// Answers requests on behalf of one caller.
pub(super) struct Explainer {
    store: Store,
    world: World,
    authorizer: Arc<dyn Authorizer>,
    webhook: AuthorizationWebhook,
    pub identity: Identity,
    /// `None` until the node has started.
    planner: Option<Arc<dyn Planner>>,
    /// Cancelled when the client leaves.
    abandoned: CancellationToken,
}

/// The state that is not in the store. It is absent until the node has joined a cluster.
pub(super) struct ExplainSources {
    pub planner: Option<Arc<dyn Planner>>,
    pub dns_domain: Option<String>,
    pub tunnels: Box<FetchTunnels>,
}

/// Requests the WireGuard paths of a node, and blocks until it responds or times out.
pub(super) type FetchTunnels = dyn Fn(&str) -> Option<TunnelReport> + Send;

type Job = Box<dyn FnOnce(&Explainer) -> Result<Value, Status> + Send>;

pub(super) async fn serve(
    registry: &Registry,
    authorizer: &Arc<dyn Authorizer>,
    turns: &PreviewTurns,
    sources: ExplainSources,
    question: &str,
    incoming: Incoming,
) -> Result<Response<Body>, Status> {
    if incoming.method != Method::POST {
        return Err(Status::new(Reason::MethodNotAllowed, "this path only accepts POST"));
    }
    let ExplainSources { planner, dns_domain, tunnels } = sources;
    let explainer = Explainer::new(registry, authorizer, &incoming.caller.identity, planner);
    let job: Job = match question {
        "why" => {
            let request: WhyRequest = read(incoming.body).await?;
            let pod = ObjectKey::new(id::PODS, &request.namespace, &request.pod);
            explainer.authorize("get", &pod).await?;
            Box::new(move |explainer| explainer.why(&pod))
        }
        "trace" => {
            let mut request: TraceRequest = read(incoming.body).await?;
            if request.domain.is_empty() {
                request.domain = dns_domain.ok_or_else(|| Status::bad_request("domain must not be empty"))?;
            }
            let pod = ObjectKey::new(id::PODS, &request.namespace, &request.pod);
            explainer.authorize("get", &pod).await?;
            Box::new(move |explainer| explainer.trace(&pod, &request, &*tunnels))
        }
        "plan" => {
            let request: PlanRequest = read(incoming.body).await?;
            let changes = explainer.authorize_changes(request.objects).await?;
            Box::new(move |explainer| explainer.plan(changes))
        }
        _ => return Err(Status::no_such_path()),
    };
    let turn = turns.take(&explainer.identity).await?;
    let _cancel = explainer.abandoned.clone().drop_guard();
    let answered = spawn_blocking(move || {
        let _turn = turn;
        job(&explainer)
    });
    let value = answered.await.map_err(|error| Status::internal(error.to_string()))??;
    Ok(answer::response("application/json", value.to_string()))
}

pub(super) async fn read<T: DeserializeOwned>(body: Body) -> Result<T, Status> {
    let bytes = body::read(body).await?;
    let parse = async {
        let value = decode::decode(&bytes, Format::Json, Limits::REQUEST)?.value;
        serde_json::from_value(value).map_err(|error| Status::bad_request(error.to_string()))
    };
    pool::run(bytes.len(), parse).await
}

impl Explainer {
    pub fn new(
        registry: &Registry,
        authorizer: &Arc<dyn Authorizer>,
        identity: &Identity,
        planner: Option<Arc<dyn Planner>>,
    ) -> Self {
        Self {
            store: registry.store().clone(),
            world: registry.world().clone(),
            authorizer: Arc::clone(authorizer),
            webhook: registry.authorization_webhook().clone(),
            identity: identity.clone(),
            planner,
            abandoned: CancellationToken::new(),
        }
    }

    async fn authorize(&self, verb: &str, key: &ObjectKey) -> Result<(), Status> {
        let resource = Catalog::built_in().of_key(key).ok_or_else(Status::no_such_path)?;
        let object = Some(Named::of(resource, "", &key.namespace, &key.name));
        let action = RequestAttributes { identity: &self.identity, verb, path: "", object };
        self.webhook.decide(self.authorizer.decide(&action), &action, resource.version).await.enforce(&action)
    }

    /// Authorizes on the job's blocking thread. The first call to the webhook sets `deadline`; after it, only the
    /// local authorizers can make a name visible.
    pub fn is_allowed(&self, verb: &str, key: &ObjectKey, subresource: &str, deadline: &OnceCell<Instant>) -> bool {
        let (group, plural) = key.group_plural();
        let (named, version) = match Catalog::built_in().of_key(key) {
            Some(resource) => (Named::of(resource, subresource, &key.namespace, &key.name), resource.version),
            // A custom resource, such as a route of Gateway API.
            None => (
                Named { group, plural, subresource, namespace: &key.namespace, name: &key.name, fields: &ALL_FIELDS },
                "*",
            ),
        };
        let action = RequestAttributes { identity: &self.identity, verb, path: "", object: Some(named) };
        let local = self.authorizer.decide(&action);
        if !matches!(local, Decision::NoOpinion(_)) || !self.webhook.is_configured() {
            return matches!(local, Decision::Allow(_));
        }
        let deadline = *deadline.get_or_init(|| Instant::now() + VISIBILITY_TIMEOUT);
        let review = async { timeout_at(deadline, self.webhook.decide(local, &action, version)).await };
        Instant::now() < deadline && matches!(Handle::current().block_on(review), Ok(Decision::Allow(_)))
    }

    /// Requires the permission that applying each object would need.
    async fn authorize_changes(&self, objects: Vec<Value>) -> Result<Vec<(ObjectKey, Value)>, Status> {
        if objects.is_empty() {
            return Err(Status::bad_request("objects must not be empty"));
        }
        let mut changes = Vec::new();
        for object in objects {
            let kind = Catalog::built_in().by_kind(text(&object, "/apiVersion"), text(&object, "/kind"));
            let kind = kind.ok_or_else(|| Status::bad_request("only objects of built-in kinds can be previewed"))?;
            let namespace = if kind.namespaced { text(&object, "/metadata/namespace") } else { "" };
            let key = kind.key(namespace, text(&object, "/metadata/name"));
            self.authorize("patch", &key).await?;
            changes.push((key, object));
        }
        Ok(changes)
    }

    pub fn planner(&self) -> Result<&dyn Planner, Status> {
        self.planner.as_deref().ok_or_else(|| Status::new(Reason::ServiceUnavailable, "the node is still starting"))
    }

    fn snapshot(&self, resources: impl IntoIterator<Item = ResourceId>) -> Result<Snapshot, Status> {
        let mut snapshot = Snapshot::default();
        for resource in resources {
            // The planners read only the scheduler's and the DNS ConfigMap.
            let namespace = (resource == id::CONFIG_MAPS).then_some("kube-system");
            let page = self.store.list(&Scope::resource(resource, namespace), None, None, 0);
            for record in page.map_err(|error| Status::internal(error.to_string()))?.records {
                if self.abandoned.is_cancelled() {
                    return Err(Status::new(Reason::Timeout, "the client has left"));
                }
                snapshot.put(Arc::new(Object::read(record.key.clone(), record.modified, record.value.clone())));
            }
        }
        Ok(snapshot)
    }

    fn why(&self, key: &ObjectKey) -> Result<Value, Status> {
        let planner = self.planner()?;
        let snapshot = self.snapshot(planner.placement_sources())?;
        let pod = snapshot.get(key).ok_or_else(|| Status::not_found("", "pods", &key.name))?;
        // The error would name an object that the caller may not be allowed to see.
        let undecodable =
            |_| Status::internal("an object cannot be decoded; an administrator can find it with `shoal status`");
        let mut report = planner.explain_placement(pod, &snapshot).map_err(undecodable)?;
        if !self.is_allowed("list", &ObjectKey::new(id::NODES, "", ""), "", &OnceCell::new()) {
            report.hide_rejected_nodes();
        }
        Ok(json!(report))
    }

    fn trace(&self, pod: &ObjectKey, request: &TraceRequest, tunnels: &FetchTunnels) -> Result<Value, Status> {
        let protocol = Protocol::parse(&request.protocol);
        let protocol = protocol.ok_or_else(|| Status::bad_request("protocol must be TCP, UDP or SCTP"))?;
        let snapshot = self.snapshot(TRACE_SOURCES.into_iter().chain([id::CONFIG_MAPS]))?;
        let packet = TracedPacket { to: &request.to, port: request.port, protocol };
        let deadline = OnceCell::new();
        let is_visible = |key: &ObjectKey| self.is_allowed("get", key, "", &deadline);
        let mut trace = trace_visible(&snapshot, &request.domain, pod, packet, &is_visible);
        if !trace.peers.is_empty() {
            let report = tunnels(&trace.node);
            trace.add_paths(report, self.world.clock.now(), is_visible(&ObjectKey::new(id::NODES, "", "")));
        }
        Ok(json!({ "lines": trace.lines }))
    }

    fn plan(&self, mut changes: Vec<(ObjectKey, Value)>) -> Result<Value, Status> {
        let planner = self.planner()?;
        let sources = planner.forecast_sources();
        changes.retain(|(key, _)| sources.iter().any(|source| key.is(*source)));
        let snapshot = self.snapshot(sources)?;
        let end = Instant::now() + PREVIEW_TIMEOUT;
        let is_cancelled = &|| self.abandoned.is_cancelled() || Instant::now() > end;
        for (key, object) in &changes {
            if is_cancelled() {
                return Err(Status::new(Reason::Timeout, "timed out validating the objects of the preview"));
            }
            preview_input::validate(key, object, &snapshot, &self.identity)?;
        }
        let verdicts = RefCell::new(BTreeMap::new());
        let deadline = OnceCell::new();
        let is_visible = |namespace: &str| {
            let authorize = || self.is_allowed("list", &ObjectKey::new(id::PODS, namespace, ""), "", &deadline);
            *verdicts.borrow_mut().entry(namespace.to_owned()).or_insert_with(authorize)
        };
        let now = self.world.clock.now();
        let request = ForecastRequest {
            snapshot: &snapshot,
            changes,
            now,
            budget: PREVIEW_BUDGET,
            is_cancelled,
            is_visible: &is_visible,
        };
        Ok(json!(planner.forecast(request, &mut self.world.entropy.fork())))
    }
}
