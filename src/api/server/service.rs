//! The request path: every request passes one list of filters, is routed to a handler, and gets its response formatted.
//!
//! It needs no socket. Listeners and the simulator both use [`Service::call`].

use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use http::header::HeaderValue;
use http::{Request, Response};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::Instrument;

use crate::auth_webhooks::{AuthWebhooks, WebhookTokens};
use crate::client::EndpointResolver;
use crate::codec::answer;
use crate::codec::format::ResponseFormat;
use crate::codec::protobuf::ProtobufCache;
use crate::credentials::authn::{self, Authenticators};
use crate::credentials::oidc::OidcUsers;
use crate::credentials::sessions::SessionStore;
use crate::credentials::tokens::ServiceAccountTokens;
use crate::filters::audit::{AuditFilter, UnauthenticatedAudit};
use crate::filters::authentication::AuthenticationFilter;
use crate::filters::authorization::AuthorizationFilter;
use crate::filters::chain::{Filter, FilterRun};
use crate::filters::context::{AUDIT_ID, RequestContext};
use crate::filters::fairness::FairnessFilter;
use crate::filters::impersonation::ImpersonationFilter;
use crate::filters::limits::{AddressLimit, BODY_UNIT_BYTES, BodyLimit, UserLimit};
use crate::filters::login_limits::LoginLimits;
use crate::filters::observation::Observation;
use crate::filters::refusals::RefusalLog;
use crate::filters::seats::ConcurrencyLimit;
use crate::filters::shares::Shares;
use crate::filters::user_shares::UserShares;
use crate::gateway::NodeGateway;
use crate::handlers::aggregation::{self, Aggregator};
use crate::handlers::cluster_admin::changes::FanOutLimit;
use crate::handlers::cluster_admin::diagnose::{self, DiagnosisHandler};
use crate::handlers::cluster_admin::preview_turns::PreviewTurns;
use crate::handlers::cluster_admin::{self, AdminHandler, ClusterAdmin, sessions};
use crate::handlers::discovery::Documents;
use crate::handlers::documents::DocumentHandler;
use crate::handlers::health::Readiness;
use crate::handlers::history;
use crate::handlers::metrics_api;
use crate::handlers::node_proxy;
use crate::handlers::pushed_images::ImageRoutes;
use crate::handlers::resources::ResourceHandlers;
use crate::handlers::streams::OpenStreams;
use crate::metrics::Metrics;
use crate::request::body::Body;
use crate::request::drain::ApiDrain;
use crate::request::incoming::Incoming;
use crate::request::peer::Peer;
use crate::request::route::RequestTarget;
use crate::webhook_transport::HttpsTransport;
use shoal_kube::status::{Reason, Status};
use shoal_plan::flow::Flows;
use shoal_procedure::image_catalog;
use shoal_registry::Registry;
use shoal_registry::authz::Authorizer;
use shoal_registry::slow_calls::on_slow;
use shoal_registry::webhook_wait;
use shoal_view::ObjectCache;
use shoal_world::entropy::Entropy;

/// The number of requests that can be queued or executing, per seat.
const REQUESTS_PER_SEAT: usize = 4;
/// The number of filters, from the first, that identify the user. The others need a verb and a resource.
const IDENTITY_FILTERS: usize = 7;

/// Maximum lengths of the method and the path in log lines, in bytes.
const LOGGED_METHOD_MAX: usize = 16;
const LOGGED_PATH_MAX: usize = 256;

/// The limits of the request path. No user can take all of one, see [`UserShares`].
#[derive(Debug, Clone)]
pub struct RequestLimits {
    /// Requests that execute at once, not counting watches and streams. More can be queued; see [`ConcurrencyLimit`].
    pub in_flight: usize,
    /// Open watches, logs and sessions.
    pub streams: usize,
    /// Total bytes of the bodies of executing requests.
    pub body_bytes: usize,
    /// Bytes of cached objects in protobuf.
    pub protobuf_cache: usize,
}

impl Default for RequestLimits {
    fn default() -> Self {
        Self { in_flight: 600, streams: 16_384, body_bytes: 256 << 20, protobuf_cache: 128 << 20 }
    }
}

/// The API of a node.
#[derive(shoal_model::ThreadSafe)]
pub struct Service {
    /// Reads and writes objects.
    pub registry: Arc<Registry>,
    /// The node's metrics.
    pub metrics: Metrics,
    /// The APIServices that name other servers. The node runs their background tasks.
    pub aggregator: Arc<Aggregator>,
    /// Collects the nodes' usage reports for the metrics API and the autoscalers.
    pub usage: Arc<crate::collector::UsageCollector>,
    /// The checks of `/readyz`.
    pub readiness: Readiness,
    /// Ends streams when the process stops.
    pub stop: CancellationToken,
    /// The graceful shutdown, which precedes `stop`.
    pub drain: Arc<ApiDrain>,
    /// The tasks that serve upgraded connections.
    pub sessions: TaskTracker,
    /// Serves `/shoal/v1`, which returns 503 until this is set.
    pub cluster: OnceLock<Arc<dyn ClusterAdmin>>,
    /// Serves pushed images, whose paths return 503 until this is set.
    pub images: OnceLock<Arc<dyn ImageRoutes>>,
    /// Issues and verifies ServiceAccount tokens.
    pub tokens: Arc<ServiceAccountTokens>,
    /// Verifies OIDC tokens.
    pub oidc: Arc<OidcUsers>,
    /// The authentication and authorization webhooks.
    pub auth_webhooks: Arc<AuthWebhooks>,
    /// The name of this node, which the dashboard shows.
    pub node_name: OnceLock<String>,
    pub(crate) dashboard_sessions: SessionStore,
    pub(crate) login_limits: LoginLimits,
    pub(crate) refusals: Arc<RefusalLog>,
    filters: Vec<Box<dyn Filter>>,
    resources: ResourceHandlers,
    documents: Documents,
    fan_outs: FanOutLimit,
    previews: PreviewTurns,
    diagnoses: Arc<DiagnosisHandler>,
    seats: Arc<ConcurrencyLimit>,
    objects: Arc<ObjectCache>,
    causes: AtomicU64,
}

impl Service {
    /// Creates the API over a registry. `objects` provides the FlowSchemas and priority levels.
    pub fn new(
        registry: Arc<Registry>,
        gateway: Arc<dyn NodeGateway>,
        authorizer: Arc<dyn Authorizer>,
        objects: Arc<ObjectCache>,
        limits: &RequestLimits,
    ) -> Arc<Self> {
        objects.keep::<Flows>();
        let webhook_endpoints = Arc::new(EndpointResolver::new(registry.store().clone()));
        registry.webhook_client().install(Arc::new(HttpsTransport::new(webhook_endpoints)));
        let tokens = Arc::new(ServiceAccountTokens::new(Arc::clone(&registry)));
        let oidc = Arc::<OidcUsers>::default();
        let metrics = metrics_with(&registry);
        let streams = stream_limit(limits.streams, &metrics);
        let auth_webhooks = Arc::<AuthWebhooks>::default();
        registry.authorization_webhook().install(auth_webhooks.clone());
        let authenticators = authn::standard(tokens.clone(), oidc.clone(), WebhookTokens(auth_webhooks.clone()));
        let mut service = Self {
            causes: AtomicU64::new(first_cause(&*registry.world().entropy)),
            registry: Arc::clone(&registry),
            metrics,
            aggregator: Arc::new(Aggregator::new(Arc::clone(&registry))),
            usage: crate::collector::UsageCollector::new(Arc::clone(&gateway)),
            readiness: Readiness::default(),
            stop: streams.stop.clone(),
            drain: Arc::clone(&streams.drain),
            sessions: streams.sessions.clone(),
            cluster: OnceLock::new(),
            images: OnceLock::new(),
            tokens: Arc::clone(&tokens),
            oidc: Arc::clone(&oidc),
            auth_webhooks: Arc::clone(&auth_webhooks),
            node_name: OnceLock::new(),
            dashboard_sessions: SessionStore::new(Arc::clone(&registry)),
            login_limits: LoginLimits::default(),
            refusals: Arc::default(),
            filters: Vec::new(),
            diagnoses: DiagnosisHandler::new(&registry, &gateway, &authorizer, &objects),
            resources: ResourceHandlers {
                endpoints: Arc::new(EndpointResolver::new(registry.store().clone())),
                registry,
                gateway,
                streams,
                authorizer,
                tokens,
                oidc,
                auth_webhooks,
                messages: shoal_world::memory::swept(ProtobufCache::new(limits.protobuf_cache)),
                frames: shoal_world::memory::swept(Default::default()),
                is_dashboard_enabled: AtomicBool::new(true),
            },
            documents: Documents::default(),
            fan_outs: FanOutLimit::default(),
            previews: PreviewTurns::default(),
            seats: ConcurrencyLimit::new(limits.in_flight),
            objects,
        };
        service.filters = service.standard_filters(authenticators, limits);
        Arc::new(service)
    }

    /// Returns the filters, outermost first.
    fn standard_filters(&self, authenticators: Authenticators, limits: &RequestLimits) -> Vec<Box<dyn Filter>> {
        let authorizer = &self.resources.authorizer;
        let requests = limits.in_flight * REQUESTS_PER_SEAT;
        let fairness = || FairnessFilter { seats: Arc::clone(&self.seats), objects: Arc::clone(&self.objects) };
        vec![
            Box::new(Observation {
                metrics: self.metrics.clone(),
                registry: Arc::clone(&self.registry),
                refusals: Arc::clone(&self.refusals),
            }),
            Box::new(UnauthenticatedAudit(self.registry.audit().clone())),
            Box::new(AddressLimit(Shares::new(requests))),
            Box::new(AuthenticationFilter { authenticators, refusals: Arc::clone(&self.refusals) }),
            Box::new(AuditFilter(self.registry.audit().clone())),
            Box::new(ImpersonationFilter(Arc::clone(authorizer), Arc::clone(&self.auth_webhooks))),
            Box::new(UserLimit(UserShares::new(requests))),
            Box::new(fairness()),
            Box::new(AuthorizationFilter {
                authorizer: Arc::clone(authorizer),
                webhooks: Arc::clone(&self.auth_webhooks),
                fairness: fairness(),
            }),
            Box::new(BodyLimit(UserShares::new(limits.body_bytes / BODY_UNIT_BYTES))),
        ]
    }

    /// Turns `/ui` and the sandbox of proxied pages on or off. Call it before the API serves its first request.
    pub fn set_dashboard_enabled(&self, is_enabled: bool) {
        self.resources.is_dashboard_enabled.store(is_enabled, Ordering::Relaxed);
    }

    /// Whether this node serves `/ui`. It does by default.
    pub fn is_dashboard_enabled(&self) -> bool {
        self.resources.is_dashboard_enabled.load(Ordering::Relaxed)
    }

    /// Returns a causal ID that this process has not used.
    pub fn next_cause(&self) -> u64 {
        self.causes.fetch_add(1, Ordering::Relaxed)
    }

    /// Serves a request.
    pub fn call<'a>(&'a self, request: Request<Body>, peer: &'a Peer) -> BoxFuture<'a, Response<Body>> {
        Box::pin(self.respond(request, peer))
    }

    /// [`Service::call`] without the allocation of its future.
    pub(crate) async fn respond(&self, request: Request<Body>, peer: &Peer) -> Response<Body> {
        let (context, body) = RequestContext::new(request, peer, self.next_cause(), self.registry.world().clock.now());
        let head = &context.head;
        let cause = format!("{:016x}", context.cause);
        let method = truncated(head.method.as_str(), LOGGED_METHOD_MAX);
        let span =
            tracing::info_span!("request", cause, %method, path = truncated(&context.info.path, LOGGED_PATH_MAX));
        let audit_id = HeaderValue::from_bytes(context.chosen_audit_id().unwrap_or(&cause).as_bytes()).ok();
        let format = ResponseFormat::of(&head.method, &head.query, &head.headers, peer);

        let mut run = FilterRun::new(&self.filters, context);
        let serve = async {
            let result = match run.enter().await {
                Ok(()) => {
                    run.context.accept();
                    let (result, waited) = webhook_wait::measure(pin!(self.route(&mut run.context, body))).await;
                    run.context.waited += waited;
                    result
                }
                Err(rejection) => Err(rejection),
            };
            let (mut response, error) = match result {
                Ok(response) => (format.success(response).await, None),
                Err(status) => (format.failure(&status).await, Some(status)),
            };
            response.headers_mut().extend(audit_id.map(|id| (AUDIT_ID, id)));
            run.finish(&mut response, error);
            response
        };
        serve.instrument(span).await
    }

    /// Authenticates and audits a request that any known user may make, and that the caller serves itself.
    ///
    /// # Errors
    /// 401 for invalid credentials and for an anonymous client, and the other rejections of the first filters.
    pub(crate) async fn identify(&self, request: Request<Body>, peer: &Peer) -> Result<Incoming, Status> {
        let (context, body) = RequestContext::new(request, peer, self.next_cause(), self.registry.world().clock.now());
        let mut run = FilterRun::new(self.filters.get(..IDENTITY_FILTERS).unwrap_or(&self.filters), context);
        let result = run.enter().await.and_then(|()| {
            if run.context.user()?.is_unknown() {
                return Err(authn::unauthorized());
            }
            run.context.take_incoming(body)
        });
        let error = result.as_ref().err().cloned();
        let mut response = match &error {
            Some(status) => answer::failure(status, crate::codec::negotiate::Encoding::Json),
            None => Response::new(crate::request::body::empty()),
        };
        run.finish(&mut response, error);
        result
    }

    /// The limit on watches, logs and upgraded connections.
    pub(crate) fn open_streams(&self) -> &OpenStreams {
        &self.resources.streams
    }

    /// Selects the handler of an authorized request. This is the first step that looks at the catalog.
    async fn route(&self, context: &mut RequestContext<'_>, body: Body) -> Result<Response<Body>, Status> {
        let incoming = context.take_incoming(body)?;
        let info = &context.info;
        if !info.is_well_formed {
            return Ok(answer::no_page());
        }
        if let Some(api) = self.aggregator.route(info)? {
            let is_long_running = info.is_long_running();
            context.release_capacity();
            let streams = &self.resources.streams;
            let has_dashboard = self.is_dashboard_enabled();
            let proxy = &self.aggregator;
            return Box::pin(aggregation::forward(proxy, streams, api, is_long_running, has_dashboard, incoming)).await;
        }
        if history::is_history(info) && !self.aggregator.is_replaced(history::resources::GROUP)? {
            let Incoming { query, headers, .. } = incoming;
            let served = history::serve(&self.registry, &*self.resources.gateway, info.clone(), query, headers);
            return on_slow(served, || context.release_seat()).await;
        }
        if metrics_api::GROUP.version_of(info).is_some() && !self.aggregator.is_replaced(metrics_api::GROUP.name)? {
            let served = metrics_api::serve(&self.registry, &self.usage, info.clone(), incoming);
            return on_slow(served, || context.release_seat()).await;
        }
        if let Some((namespace, rest)) = image_catalog::split_path(&info.path) {
            let starting = || Status::new(Reason::ServiceUnavailable, "the node is still starting");
            let images = self.images.get().ok_or_else(starting)?;
            // A transfer can take minutes. It still counts against its user's requests.
            let namespace = namespace.to_owned();
            let rest = rest.to_owned();
            context.release_seat();
            return images.serve(&namespace, &rest, incoming).await;
        }
        let Some(resource) = &info.resource else {
            return on_slow(self.route_non_resource(incoming), || context.release_seat()).await;
        };
        let catalog = self.registry.catalog_with(&resource.group, &resource.plural).await;
        let Some(target) = RequestTarget::resolve(&catalog, info) else { return Ok(answer::no_page()) };
        let handler = pin!(self.resources.serve(target, info.verb, incoming));
        on_slow(handler, || context.release_seat()).await
    }

    fn route_non_resource(&self, incoming: Incoming) -> BoxFuture<'_, Result<Response<Body>, Status>> {
        let ResourceHandlers { registry, gateway, streams, authorizer, .. } = &self.resources;
        if sessions::is_sessions_path(&incoming.path) {
            return Box::pin(sessions::serve(&self.dashboard_sessions, incoming));
        }
        if incoming.path == diagnose::PATH {
            let planner = self.cluster.get().and_then(|cluster| cluster.planner());
            let traffic = self.cluster.get().map(|cluster| cluster.traffic_source());
            return Box::pin(Arc::clone(&self.diagnoses).serve(planner, traffic, incoming));
        }
        if cluster_admin::is_cluster_path(&incoming.path) {
            let cluster = self.cluster.get();
            let Self { fan_outs, previews, .. } = self;
            let handler =
                AdminHandler { registry, gateway: &**gateway, authorizer, cluster, fan_outs, previews, streams };
            return Box::pin(handler.serve(incoming));
        }
        if incoming.path.starts_with("/logs") {
            return Box::pin(node_proxy::own_logs(&**gateway, streams, incoming));
        }
        let handler = DocumentHandler {
            registry,
            discovery: &self.documents,
            aggregator: &self.aggregator,
            readiness: &self.readiness,
            tokens: &self.tokens,
            metrics: &self.metrics,
            seats: &self.seats,
            objects: &self.objects,
        };
        Box::pin(async move {
            match handler.serve(incoming).await {
                Err(status) if status.reason == Reason::NotFound => Ok(answer::no_page()),
                result => result,
            }
        })
    }
}

/// Creates the API's metrics, and adds those of the registry.
fn metrics_with(registry: &Registry) -> Metrics {
    let metrics = Metrics::new();
    metrics.extend(|metrics| registry.admission_metrics().register(metrics));
    metrics.extend(|metrics| registry.register_metrics(metrics));
    metrics
}

fn stream_limit(capacity: usize, metrics: &Metrics) -> OpenStreams {
    OpenStreams {
        shares: UserShares::new(capacity),
        metrics: metrics.clone(),
        stop: CancellationToken::new(),
        drain: Arc::default(),
        sessions: TaskTracker::new(),
    }
}

/// Spreads the causal ids of restarted processes apart; never zero, which means "none".
fn first_cause(entropy: &dyn Entropy) -> u64 {
    let mut bytes = [0u8; 8];
    entropy.fill(&mut bytes);
    (u64::from_le_bytes(bytes) >> 1).max(1)
}

fn truncated(text: &str, max_bytes: usize) -> &str {
    text.get(..text.floor_char_boundary(max_bytes)).unwrap_or_default()
}

#[cfg(test)]
pub(crate) mod tests;
