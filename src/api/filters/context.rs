//! The state of one request as it passes the filters.

use std::net::IpAddr;
use std::time::Duration;

use http::header::HeaderName;
use http::{HeaderMap, Method, Request, StatusCode};
use hyper::upgrade::OnUpgrade;

use super::seats::Permit;
use super::shares::Share;
use super::user_shares::UserShare;
use crate::metrics::GaugeGuard;
use crate::request::body::Body;
use crate::request::headers::header;
use crate::request::incoming::Incoming;
use crate::request::peer::Peer;
use crate::request::request_info::RequestInfo;
use crate::request::route::restore_host;
use shoal_kube::status::Status;
use shoal_model::Timestamp;
use shoal_plan::flow::Flow;
use shoal_registry::Caller;
use shoal_registry::audit::AuditRecord;
use shoal_registry::authz::{Decision, unauthorized};
use shoal_registry::identity::Identity;
use shoal_registry::query::Query;
use shoal_registry::trace;

/// Identifies a request in its response and in the audit log.
pub const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");
/// Maximum length of an `Audit-ID` that the client chooses, in bytes.
const AUDIT_ID_MAX: usize = 64;

/// Everything that is known about a request. Each filter adds its result, and the results stay until the request ends.
pub struct RequestContext<'a> {
    /// The causal ID, which is also the default `Audit-ID`.
    pub cause: u64,
    /// When the request arrived.
    pub started: Timestamp,
    /// The other end of the connection.
    pub peer: &'a Peer,
    /// The request line and headers. The handler takes the query and the headers.
    pub head: RequestHead,
    /// The verb and the target.
    pub info: RequestInfo,
    /// The authenticated or anonymous user. `None` before authentication, and if the credentials were rejected.
    pub sender: Option<Identity>,
    /// The user that the sender impersonates. `None` without impersonation, and if it was refused.
    pub impersonated: Option<Identity>,
    /// The FlowSchema and priority level. `None` before classification, and if the cluster has no FlowSchemas.
    pub flow: Option<Flow>,
    /// The result of authorizing `info`. `None` if an earlier filter rejected the request.
    pub decision: Option<Decision>,
    /// `None` until the response exists, and if the client went away before that.
    pub outcome: Option<RequestOutcome>,
    /// Disabled before authentication, and if the audit policy does not select the request.
    pub audit: AuditRecord,
    /// The time spent waiting for a seat and for admission webhooks.
    pub waited: Duration,
    pub(super) held: HeldCapacity,
    /// The `verb` label of the request metrics.
    pub(super) metric_verb: &'static str,
    pub(super) has_passed_filters: bool,
}

/// The parts of an HTTP request besides its path and body.
pub struct RequestHead {
    /// The HTTP method.
    pub method: Method,
    /// The decoded query.
    pub query: Query,
    /// The headers.
    pub headers: HeaderMap,
    /// The announced length of the body. `None` for a chunked body.
    pub body_bytes: Option<u64>,
    pub(super) raw_query: String,
    upgrade: Option<OnUpgrade>,
}

/// How a request ended.
#[derive(Debug, Clone)]
pub struct RequestOutcome {
    /// The status code of the response.
    pub code: StatusCode,
    /// The error that a filter or the handler returned.
    pub error: Option<Status>,
}

/// The capacity that filters reserved. Dropping the context releases it.
#[derive(Default)]
pub(super) struct HeldCapacity {
    pub gauge: Option<GaugeGuard>,
    pub address: Option<Share<IpAddr>>,
    pub user: Option<UserShare>,
    pub seat: Option<Permit>,
    pub body: Option<UserShare>,
}

impl<'a> RequestContext<'a> {
    /// Splits a request into its context and its body, which no filter reads.
    pub fn new(mut request: Request<Body>, peer: &'a Peer, cause: u64, started: Timestamp) -> (Self, Body) {
        restore_host(&mut request);
        let (mut parts, body) = request.into_parts();
        let raw_query = parts.uri.query().unwrap_or_default().to_owned();
        let query = Query::parse(&raw_query);
        let info = RequestInfo::parse(&parts.method, parts.uri.path(), &query);
        let head = RequestHead {
            method: parts.method,
            query,
            headers: parts.headers,
            body_bytes: http_body::Body::size_hint(&body).exact(),
            raw_query,
            upgrade: parts.extensions.remove(),
        };
        let context = Self {
            cause,
            started,
            peer,
            head,
            info,
            sender: None,
            impersonated: None,
            flow: None,
            decision: None,
            outcome: None,
            audit: AuditRecord::default(),
            waited: Duration::ZERO,
            held: HeldCapacity::default(),
            metric_verb: "",
            has_passed_filters: false,
        };
        (context, body)
    }

    /// Returns the acting user: the impersonated user, or else the sender.
    ///
    /// # Errors
    /// 401 if the request has not passed authentication.
    pub fn user(&self) -> Result<&Identity, Status> {
        self.impersonated.as_ref().or(self.sender.as_ref()).ok_or_else(unauthorized)
    }

    /// The client's own `Audit-ID`, until the handler takes the headers.
    pub fn chosen_audit_id(&self) -> Option<&str> {
        Some(header(&self.head.headers, &AUDIT_ID)).filter(|id| (1..=AUDIT_ID_MAX).contains(&id.len()))
    }

    /// The client's IP address. `None` for a client inside the process.
    pub fn client_ip(&self) -> Option<IpAddr> {
        self.peer.client.as_ref().map(|client| client.address.ip())
    }

    /// Releases the seat and the shares of a request that another server executes, so that a slow server cannot use them up.
    pub fn release_capacity(&mut self) {
        self.held = HeldCapacity { gauge: self.held.gauge.take(), ..HeldCapacity::default() };
    }

    /// Releases the seat of a request that waits for a slow webhook. The request ends without one.
    pub fn release_seat(&mut self) {
        self.held.seat = None;
    }

    /// Records that every filter accepted the request, and adds it to its client's trace. An anonymous client cannot
    /// force sampling.
    pub fn accept(&mut self) {
        self.has_passed_filters = true;
        if self.sender.as_ref().is_some_and(|sender| !sender.is_anonymous()) {
            trace::join(self.cause, || header(&self.head.headers, &HeaderName::from_static("traceparent")));
        }
    }

    /// Builds the handler's view of the request.
    ///
    /// # Errors
    /// 401 if the request has not passed authentication.
    pub fn take_incoming(&mut self, body: Body) -> Result<Incoming, Status> {
        Ok(Incoming {
            caller: Caller { audit: self.audit.annotations(), ..Caller::new(self.user()?.clone(), self.cause) },
            audit: self.audit.clone(),
            method: self.head.method.clone(),
            path: self.info.path.clone(),
            raw_query: std::mem::take(&mut self.head.raw_query),
            query: std::mem::take(&mut self.head.query),
            headers: std::mem::take(&mut self.head.headers),
            body,
            peer: self.peer.clone(),
            upgrade: self.head.upgrade.take(),
        })
    }
}
