//! The request path: every request passes the same layers, in the order that `call` shows.
//!
//! causal id, bound on requests in flight, authentication, routing, authorization, body and admission (in the verbs),
//! encoding, counting. It needs no socket: listeners, benches and the simulator call it alike. `turn` is how
//! requests wait, `deadline` how long they may take, `verb` what they are called.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use http::header::{ACCEPT, HeaderName, HeaderValue};
use http::{HeaderMap, Method, Request, Response};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::Instrument;

use crate::codec::answer;
use crate::codec::negotiate::{self, Encoding};
use crate::codec::protobuf::ProtobufCache;
use crate::codec::shapes::TableOptions;
use crate::codec::stream::FrameCache;
use crate::codec::{compress, pretty};
use crate::credentials::authn::{self, Authenticators, Peer};
use crate::credentials::oidc::OidcUsers;
use crate::credentials::tokens::ServiceAccountTokens;
use crate::filters::fairness::ConcurrencyLimit;
use crate::filters::impersonation;
use crate::filters::refusals::RefusalLog;
use crate::filters::shares::{Share, Shares};
use crate::gateway::NodeGateway;
use crate::handlers::cluster_admin::{self, ClusterAdmin};
use crate::handlers::streaming::messages::Messages;
use crate::handlers::{documents, health, node_proxy, review, verbs};
use crate::metrics::{Labels, Metrics};
use crate::request::body::{self, Body};
use crate::request::deadline;
use crate::request::route::{self, RequestTarget, Route};
use crate::request::verb::{action, verb};
use shoal_kube::decode;
use shoal_kube::status::{Reason, Status};
use shoal_model::selector::FieldSelector;
use shoal_plan::flow::Flows;
use shoal_registry::authz::{self, Authorizer};
use shoal_registry::identity::Identity;
use shoal_registry::query::Query;
use shoal_registry::{Caller, Registry};
use shoal_view::ObjectCache;
use shoal_world::entropy::Entropy;

/// Requests that are here at once, waiting ones with them, for each that is served.
const WAITING: usize = 4;
/// Bytes of a body that are counted together.
const PIECE: usize = 1 << 10;

const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");
/// Longest name of a request that a client chooses, in bytes.
const AUDIT_ID_MAX: usize = 64;

/// Bounds of the request path. Who asks for much leaves room for others, see [`Shares`].
#[derive(Debug, Clone)]
pub struct RequestLimits {
    /// Requests being served, watches and streams aside; see [`ConcurrencyLimit`]. Some more may wait for their turn.
    pub in_flight: usize,
    /// Watches, logs and sessions being served.
    pub streams: usize,
    /// Bytes of the bodies of requests that are being served.
    pub body_bytes: usize,
    /// Bytes of objects in protobuf that are remembered.
    pub protobuf_cache: usize,
}

impl Default for RequestLimits {
    fn default() -> Self {
        Self { in_flight: 600, streams: 16_384, body_bytes: 256 << 20, protobuf_cache: 128 << 20 }
    }
}

/// The API of a node.
pub struct Service {
    /// Verbs on resources.
    pub registry: Arc<Registry>,
    /// Reaches pods where they run.
    pub gateway: Arc<dyn NodeGateway>,
    /// Counts and times.
    pub metrics: Metrics,
    /// Whether the node can serve.
    pub readiness: health::Readiness,
    /// Ends streams when the process stops.
    pub stop: CancellationToken,
    /// Sessions that have left the request path.
    pub sessions: TaskTracker,
    /// The cluster's own paths; 503 until it is set.
    pub cluster: OnceLock<Arc<dyn ClusterAdmin>>,
    /// Who pods are.
    pub tokens: Arc<ServiceAccountTokens>,
    /// Users whom others vouch for.
    pub oidc: Arc<OidcUsers>,
    authenticators: Authenticators,
    pub(crate) authorizer: Arc<dyn Authorizer>,
    pub(crate) documents: documents::Documents,
    pub(crate) messages: Arc<ProtobufCache>,
    pub(crate) frames: Arc<FrameCache>,
    pub(crate) refusals: RefusalLog,
    pub(crate) concurrency: Arc<ConcurrencyLimit>,
    pub(crate) objects: Arc<ObjectCache>,
    /// Requests being served or waiting, by user, as the two below.
    in_flight: Arc<Shares<Arc<str>>>,
    /// In pieces of [`PIECE`] bytes.
    bodies: Arc<Shares<Arc<str>>>,
    streams: Arc<Shares<Arc<str>>>,
    causes: AtomicU64,
}

/// A request, read as far as its body.
pub struct Incoming {
    /// Method.
    pub method: Method,
    /// The path.
    pub path: String,
    /// The query as the client wrote it.
    pub raw_query: String,
    /// Decoded query.
    pub query: Query,
    /// Headers.
    pub headers: HeaderMap,
    /// The body, unread.
    pub body: Body,
    /// Who asks.
    pub caller: Caller,
    /// What the other side is.
    pub peer: Peer,
    /// The way out of HTTP, where the connection offers one.
    pub upgrade: Option<hyper::upgrade::OnUpgrade>,
}

impl Service {
    /// What ends the streams of `peer`: whatever ends its connection, at the latest the end of the process.
    pub(crate) fn stop_of(&self, peer: &Peer) -> CancellationToken {
        peer.until.clone().unwrap_or_else(|| self.stop.clone())
    }

    /// An API over a registry. `objects` say which requests go first.
    pub fn new(
        registry: Arc<Registry>,
        gateway: Arc<dyn NodeGateway>,
        authorizer: Arc<dyn Authorizer>,
        objects: Arc<ObjectCache>,
        limits: &RequestLimits,
    ) -> Arc<Self> {
        objects.keep::<Flows>();
        let first_cause = first_cause(&*registry.world().entropy);
        let tokens = Arc::new(ServiceAccountTokens::new(Arc::clone(&registry)));
        let oidc = Arc::<OidcUsers>::default();
        Arc::new(Self {
            registry,
            gateway,
            metrics: Metrics::new(),
            readiness: health::Readiness::default(),
            stop: CancellationToken::new(),
            sessions: TaskTracker::new(),
            cluster: OnceLock::new(),
            authenticators: authn::standard(Arc::clone(&tokens), Arc::clone(&oidc)),
            tokens,
            oidc,
            authorizer,
            documents: documents::Documents::default(),
            messages: Arc::new(ProtobufCache::new(limits.protobuf_cache)),
            frames: Arc::default(),
            refusals: RefusalLog::default(),
            concurrency: ConcurrencyLimit::new(limits.in_flight),
            objects,
            in_flight: Shares::new(limits.in_flight * WAITING),
            bodies: Shares::new(limits.body_bytes / PIECE),
            streams: Shares::new(limits.streams),
            causes: AtomicU64::new(first_cause),
        })
    }

    /// A causal id that this process has not used.
    pub fn next_cause(&self) -> u64 {
        self.causes.fetch_add(1, Ordering::Relaxed)
    }

    /// Serves a request.
    pub async fn call(&self, request: Request<Body>, peer: &Peer) -> Response<Body> {
        let cause = self.next_cause();
        // A client may know its request by a name of its own.
        let own = header(request.headers(), &AUDIT_ID);
        let own = Some(own).filter(|own| (1..=AUDIT_ID_MAX).contains(&own.len())).map(str::to_owned);
        let id = format!("{cause:016x}");
        let span = tracing::info_span!("request", cause = id, method = %request.method(), path = request.uri().path());
        let mut response = self.bounded(request, peer, cause).instrument(span.clone()).await;
        span.in_scope(|| tracing::debug!(code = response.status().as_u16(), client = ?peer.client, "answered"));
        if let Ok(id) = HeaderValue::from_str(&own.unwrap_or(id)) {
            response.headers_mut().insert(AUDIT_ID, id);
        }
        response
    }

    async fn bounded(&self, request: Request<Body>, peer: &Peer, cause: u64) -> Response<Body> {
        // Who has shown no certificate is one of many that have not.
        let user = peer.certified.as_ref().map(|identity| Arc::clone(&identity.user)).unwrap_or_default();
        let Some(_share) = self.in_flight.take(Some(user), 1) else {
            return answer::failure(&too_many(), Encoding::Json);
        };
        let _held = self.metrics.hold_request();
        let started = self.registry.world().clock.now();
        let mut labels = Labels { verb: "other", group: "", resource: "", subresource: "", code: 0 };
        let response = self.answered(request, peer, cause, &mut labels).await;
        labels.code = response.status().as_u16();
        self.refusals.answered(peer.client.as_ref().map(|client| client.address.ip()), response.status(), started);
        self.metrics.answered(&labels, self.registry.world().clock.now().since(started));
        response
    }

    async fn answered(&self, request: Request<Body>, peer: &Peer, cause: u64, labels: &mut Labels) -> Response<Body> {
        let compression = compress::wanted(request.headers(), peer);
        let head_only = request.method() == Method::HEAD;
        let accepted = negotiate::accepted(header(request.headers(), &ACCEPT), true);
        let encoding = accepted.map_or(Encoding::Json, |accepted| accepted.encoding);
        let for_people = pretty::is_wanted(request.uri().query().unwrap_or_default(), request.headers());
        let routed = self.routed(request, peer, cause, labels).await;
        let is_failure = routed.is_err();
        let mut response = routed.unwrap_or_else(|status| answer::failure(&status, encoding));
        if for_people {
            response = pretty::printed(response).await;
        }
        match () {
            () if is_failure => response,
            () if head_only => body::head(response),
            () if compression => compress::compressed(response),
            () => response,
        }
    }

    async fn routed(
        &self,
        mut request: Request<Body>,
        peer: &Peer,
        cause: u64,
        labels: &mut Labels,
    ) -> Result<Response<Body>, Status> {
        route::restore_host(&mut request);
        authn::take_protocol_token(request.headers_mut())?;
        let sender = self.authenticators.authenticate(peer, request.headers()).await?;
        let identity = impersonation::acting(sender, request.headers(), &*self.authorizer)?;
        let path = request.uri().path().to_owned();
        let catalog = self.registry.catalog_for(&path);
        let route = route::parse(&catalog, &path);
        let query = Query::parse(request.uri().query().unwrap_or_default());
        let verb = verb(request.method(), &route, &query);
        // A selector that cannot be read selects nothing; whoever reads it says so.
        let fields = FieldSelector::parse(query.get("fieldSelector").unwrap_or_default()).unwrap_or_default();
        let action = action(&identity, verb, &path, &route, &fields);
        let turn = self.turn(&action).await?;
        authz::check(&*self.authorizer, &action)?;
        let _room = self.room_for(&request, &identity)?;
        let (mut parts, body) = request.into_parts();
        let incoming = Incoming {
            path: path.clone(),
            raw_query: parts.uri.query().unwrap_or_default().to_owned(),
            upgrade: parts.extensions.remove(),
            method: parts.method,
            query,
            headers: parts.headers,
            body,
            caller: Caller::new(identity, cause),
            peer: peer.clone(),
        };
        let answered = match route {
            Route::Unknown => Ok(answer::no_page()),
            Route::Other if cluster_admin::is_cluster_path(&path) => {
                let serving: BoxFuture<'_, _> = Box::pin(cluster_admin::serve(self, &path, incoming));
                serving.await
            }
            Route::Other if path.starts_with("/logs") => Box::pin(node_proxy::own_logs(self, &path, incoming)).await,
            Route::Other => match documents::serve(self, &catalog, &path, &incoming) {
                Err(status) if status.reason == Reason::NotFound => Ok(answer::no_page()),
                served => served,
            },
            Route::Resource(target) => {
                count_as(labels, verb, &target);
                self.resource(target, verb, incoming).await
            }
        };
        answered.map(|response| turn.told(response))
    }

    /// Room for a request's body until it is answered. One that does not say how long it is may be as long as any.
    fn room_for(&self, request: &Request<Body>, identity: &Identity) -> Result<Option<Share<Arc<str>>>, Status> {
        if matches!(*request.method(), Method::GET | Method::HEAD) {
            return Ok(None);
        }
        let most = decode::Limits::REQUEST.max_bytes;
        let told = http_body::Body::size_hint(request.body()).exact().and_then(|bytes| usize::try_from(bytes).ok());
        let pieces = told.unwrap_or(most).min(most).div_ceil(PIECE);
        self.bodies.take(Some(Arc::clone(&identity.user)), pieces).map(Some).ok_or_else(too_many)
    }

    /// Room for a stream, for as long as it lasts.
    pub(crate) fn hold_stream(&self, caller: &Caller) -> Result<Share<Arc<str>>, Status> {
        self.streams.take(Some(Arc::clone(&caller.identity.user)), 1).ok_or_else(too_many)
    }

    async fn resource(
        &self,
        target: RequestTarget,
        verb: &'static str,
        mut incoming: Incoming,
    ) -> Result<Response<Body>, Status> {
        let is_log = target.subresource.is_some_and(|sub| sub.name == "log");
        let messages = if verb == "watch" || is_log { Messages::wanted(self, &mut incoming, !is_log)? } else { None };
        let answer = self.answer(target, verb, incoming).await?;
        Ok(match messages {
            Some(messages) => messages.send(self, answer),
            None => answer,
        })
    }

    /// Like `answer`, for what is itself a part of an answer.
    pub(crate) fn boxed_answer(
        &self,
        target: RequestTarget,
        verb: &'static str,
        incoming: Incoming,
    ) -> BoxFuture<'_, Result<Response<Body>, Status>> {
        Box::pin(self.answer(target, verb, incoming))
    }

    async fn answer(
        &self,
        target: RequestTarget,
        verb: &'static str,
        incoming: Incoming,
    ) -> Result<Response<Body>, Status> {
        if let Some(why) = target.subresource.and_then(|sub| sub.unbuilt) {
            return Err(Status::new(Reason::NotImplemented, why));
        }
        if target.subresource.is_some_and(|sub| sub.connects() || sub.name == "log") {
            let connecting: BoxFuture<'_, _> = Box::pin(verbs::connect(self, &target, incoming));
            return connecting.await;
        }
        let has_protobuf = shoal_kube::protobuf::is_known(&target.resource);
        let has_table = !review::is_review(&target.resource);
        let accepted = negotiate::accepted_of(header(&incoming.headers, &ACCEPT), has_protobuf, has_table)?;
        let (with, limit) = (TableOptions::read(&incoming.query, accepted)?, deadline::of(&incoming.query)?);
        let deprecation = target.resource.deprecation.as_deref().map(str::to_owned);
        let serving: BoxFuture<'_, _> = Box::pin(verbs::serve(self, target, verb, incoming, accepted, with));
        let mut answer = deadline::within(limit, serving).await?;
        answer.warnings.extend(deprecation);
        answer::write(answer, accepted, self.registry.world().clock.now(), with, &self.messages).await
    }
}

/// Spreads the causal ids of restarted processes apart; never zero, which means "none".
fn first_cause(entropy: &dyn Entropy) -> u64 {
    let mut bytes = [0u8; 8];
    entropy.fill(&mut bytes);
    (u64::from_le_bytes(bytes) >> 1).max(1)
}

pub(crate) fn too_many() -> Status {
    let mut status = Status::new(Reason::TooManyRequests, "Too many requests, please try again later.");
    status.retry_after_seconds = Some(1);
    status
}

/// A header's text; empty where it is missing or not text.
pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &HeaderName) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn count_as(labels: &mut Labels, verb: &'static str, target: &RequestTarget) {
    labels.verb = verb;
    labels.group = target.resource.id.group;
    labels.resource = target.resource.id.plural;
    labels.subresource = target.subresource.map_or("", |sub| sub.name);
}

#[cfg(test)]
pub(crate) mod tests;
