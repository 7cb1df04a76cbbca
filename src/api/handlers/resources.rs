//! Dispatches a resource request to the handler of its verb or subresource, and encodes the result.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::BoxFuture;
use http::header::ACCEPT;
use http::{Method, Response};

use super::isolation::Isolation;
use super::offered::{self, is_offered, not_allowed};
use super::read::{self, WatchEncoding};
use super::streaming::messages::Messages;
use super::streams::OpenStreams;
use super::write::{WriteHandler, collection};
use super::{exec, log, node_proxy, portforward, proxy, review};
use crate::auth_webhooks::AuthWebhooks;
use crate::client::EndpointResolver;
use crate::codec::answer::{self, ApiResponse, Payload};
use crate::codec::negotiate::{self, Accepted, Encoding, Shape};
use crate::codec::protobuf::ProtobufCache;
use crate::codec::shapes::{self, TableOptions};
use crate::codec::stream::FrameCache;
use crate::credentials::oidc::OidcUsers;
use crate::credentials::tokens::ServiceAccountTokens;
use crate::gateway::NodeGateway;
use crate::request::body::Body;
use crate::request::headers::header;
use crate::request::incoming::Incoming;
use crate::request::route::RequestTarget;
use crate::request::{deadline, parameters};
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_registry::Registry;
use shoal_registry::audit::AuditRecord;
use shoal_registry::authz::Authorizer;
use shoal_world::pool;

/// The dependencies of all resource handlers. Each handler is passed only its own.
pub struct ResourceHandlers {
    /// Reads and writes objects.
    pub registry: Arc<Registry>,
    /// Reaches pods and nodes.
    pub gateway: Arc<dyn NodeGateway>,
    /// Finds the endpoints of Services.
    pub endpoints: Arc<EndpointResolver>,
    /// The limit on watches, logs and sessions.
    pub streams: OpenStreams,
    /// Answers access reviews.
    pub authorizer: Arc<dyn Authorizer>,
    /// Issues and reviews ServiceAccount tokens.
    pub tokens: Arc<ServiceAccountTokens>,
    /// Reviews OIDC tokens.
    pub oidc: Arc<OidcUsers>,
    /// Takes part in reviews.
    pub auth_webhooks: Arc<AuthWebhooks>,
    /// Objects in protobuf.
    pub messages: Arc<ProtobufCache>,
    /// Encoded watch events.
    pub frames: Arc<FrameCache>,
    /// The setting `dashboard.enabled`, which decides whether proxied pages are sandboxed.
    pub is_dashboard_enabled: AtomicBool,
}

impl ResourceHandlers {
    /// Serves a request that was authorized for `verb` on `target`.
    pub async fn serve(
        &self,
        target: RequestTarget,
        verb: &'static str,
        mut incoming: Incoming,
    ) -> Result<Response<Body>, Status> {
        if let Some(reason) = target.subresource.and_then(|sub| sub.unbuilt) {
            return Err(Status::new(Reason::NotImplemented, reason));
        }
        let is_log = target.subresource_name() == "log";
        let websocket =
            if verb == "watch" || is_log { Messages::wanted(&self.streams, &mut incoming, !is_log)? } else { None };
        let handler: BoxFuture<'_, _> = if is_log && incoming.method == Method::GET {
            Box::pin(log::serve(&self.registry, &*self.gateway, &self.streams, &target, incoming))
        } else if target.is_stream() {
            Box::pin(self.connect(target, incoming))
        } else {
            Box::pin(self.objects(&target, verb, incoming))
        };
        let response = handler.await?;
        Ok(match websocket {
            Some(websocket) => websocket.send(&self.streams, response),
            None => response,
        })
    }

    /// Serves exec, attach, port-forward and proxy, after CONNECT admission.
    async fn connect(&self, mut target: RequestTarget, mut incoming: Incoming) -> Result<Response<Body>, Status> {
        let subresource = target.subresource_name();
        let is_offered = match subresource {
            "exec" | "attach" | "portforward" => matches!(incoming.method, Method::GET | Method::POST),
            other => other == "proxy",
        };
        if !is_offered {
            return Err(not_allowed());
        }
        let mut path = target.below.take().unwrap_or_default();
        let Self { registry, gateway, streams, .. } = self;
        let warnings =
            registry.admit_connect(&incoming.caller, &target.object(), &mut incoming.query, &mut path).await?;
        target.below = (!path.is_empty()).then_some(path);
        let has_dashboard = self.is_dashboard_enabled.load(Ordering::Relaxed);
        let isolation = (subresource == "proxy").then(|| Isolation::prepare(&mut incoming, has_dashboard));
        let mut response = match subresource {
            "proxy" if target.resource.id == id::NODES => self.node_proxy(&target, incoming).await,
            "proxy" => proxy::serve(registry, streams, &self.endpoints, &target, incoming).await,
            "portforward" => portforward::serve(registry, gateway, streams, &target, incoming).await,
            _ => exec::serve(registry, gateway, streams, &target, incoming).await,
        }?;
        if let Some(isolation) = isolation {
            response = isolation.apply(response);
        }
        answer::warn(response.headers_mut(), &warnings);
        Ok(response)
    }

    /// Serves a node's pod list from the store, and every other path from the node.
    async fn node_proxy(&self, target: &RequestTarget, incoming: Incoming) -> Result<Response<Body>, Status> {
        let (node, path) = node_proxy::resolve(&self.registry, target, &incoming.method).await?;
        let hold = self.streams.hold_finite(&incoming)?;
        if path != "pods" {
            return node_proxy::read(&*self.gateway, hold, node, &path).await;
        }
        let (pods, query) = node_proxy::pod_list(node)?;
        self.objects(&pods, "list", Incoming { query, ..incoming }).await
    }

    /// Serves a verb on API objects within the request's deadline.
    async fn objects(
        &self,
        target: &RequestTarget,
        verb: &'static str,
        incoming: Incoming,
    ) -> Result<Response<Body>, Status> {
        let has_protobuf = shoal_kube::protobuf::is_known(&target.resource);
        let has_table = !review::is_review(&target.resource);
        let accepted = negotiate::accepted_of(header(&incoming.headers, &ACCEPT), has_protobuf, has_table)?;
        let table = TableOptions::read(&incoming.query, accepted)?;
        let timeout = deadline::of(&incoming.query)?;
        let audit = incoming.audit.records_response().then(|| incoming.audit.clone());
        let mut result = deadline::within(timeout, pin!(self.verb(target, verb, incoming, (accepted, table)))).await?;
        if let Some(audit) = audit {
            audit_response(&audit, &result.payload).await;
        }
        result.warnings.extend(target.resource.deprecation.as_deref().map(str::to_owned));
        let size = transcoded_size(&result.payload, accepted);
        let now = self.registry.world().clock.now();
        pool::run(size, pin!(answer::write(result, accepted, now, table, &self.messages))).await
    }

    async fn verb(
        &self,
        target: &RequestTarget,
        verb: &'static str,
        incoming: Incoming,
        (accepted, table): (Accepted, TableOptions),
    ) -> Result<ApiResponse, Status> {
        // The watch prefix gives every method the verb `watch`.
        if !is_offered(target, verb) || (target.watch && !incoming.is_read()) {
            return Ok(ApiResponse::ok(Payload::Whole(offered::refusal(target, accepted.encoding))));
        }
        // A trailing slash is usually an empty name, which must not delete the whole collection.
        if verb == "deletecollection" && target.trailing_slash {
            return Err(Status::no_such_path());
        }
        parameters::check(verb, &incoming.query)?;
        let registry = &*self.registry;
        // A get copies this future, so the larger verbs are boxed.
        match verb {
            "get" => read::get(registry, target, &incoming.query).await,
            "list" => Box::pin(read::list(registry, target, &incoming.query)).await,
            "watch" => {
                let (messages, frames) = (Arc::clone(&self.messages), Arc::clone(&self.frames));
                let encoding = WatchEncoding { accepted, table, messages, frames };
                Box::pin(read::watch(registry, &self.streams, target, incoming, encoding)).await
            }
            _ => {
                let (tokens, oidc) = (&*self.tokens, &*self.oidc);
                let webhooks = &*self.auth_webhooks;
                let handler = WriteHandler { registry, authorizer: &*self.authorizer, tokens, oidc, webhooks, target };
                Box::pin(handler.serve(verb, incoming)).await
            }
        }
    }
}

/// Records the whole object or list in JSON, whatever form the client accepts.
fn audit_response<'a>(audit: &'a AuditRecord, payload: &Payload) -> BoxFuture<'a, ()> {
    let body = match payload {
        Payload::Object(_, bytes) | Payload::Scale(bytes) | Payload::Plain(bytes) => Some(bytes.clone()),
        Payload::List(resource, listing) => {
            let items = || listing.records.iter().map(|one| one.record().value.clone()).collect::<Vec<_>>();
            let size = listing.records.iter().map(shoal_store::RecordHandle::size).sum();
            audit.accepts_body(size).then(|| collection(resource, &items(), listing.revision.0))
        }
        Payload::Whole(_) => None,
    };
    Box::pin(async move {
        if let Some(body) = body {
            pool::run(body.len(), async { audit.set_response_object(&body) }).await;
        }
    })
}

/// The number of bytes that must be parsed to encode `payload`. Objects are stored as JSON, which is sent as it is.
fn transcoded_size(payload: &Payload, accepted: Accepted) -> usize {
    match payload {
        _ if accepted.encoding == Encoding::Json && accepted.shape == Shape::Object => 0,
        Payload::Object(_, bytes) | Payload::Scale(bytes) | Payload::Plain(bytes) => bytes.len(),
        Payload::List(_, listing) if accepted.encoding == Encoding::Yaml => {
            listing.records.iter().map(shoal_store::RecordHandle::size).sum()
        }
        Payload::List(_, listing) => shapes::pooled_size(&listing.records),
        Payload::Whole(_) => 0,
    }
}
