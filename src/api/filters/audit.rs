//! The filters that audit requests.
//!
//! As in Kubernetes, the policy sees the sender before impersonation. [`AuditFilter`] therefore follows authentication,
//! and [`UnauthenticatedAudit`] precedes it to record the requests that never get that far.

use std::net::IpAddr;

use async_trait::async_trait;
use http::header::{HeaderName, USER_AGENT};
use http::{Response, StatusCode};
use http_body_util::BodyExt as _;

use super::chain::Filter;
use super::context::RequestContext;
use crate::request::body::{self, Body};
use crate::request::headers::header;
use shoal_kube::status::Status;
use shoal_procedure::undo::report::PREFIX as UNDO_PREFIX;
use shoal_procedure::undo::resources::SECRETS;
use shoal_registry::audit::{AuditLog, AuditRecord, AuditStage, AuditTarget, RequestOrigin, SelectedRequest};

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
/// The verb of a request for the earlier values of a Secret. Policies that omit reads still select it.
const REVEAL: &str = "reveal";
/// Maximum number of addresses that are taken from `X-Forwarded-For`.
const MAX_FORWARDED_ADDRESSES: usize = 16;
/// A response of at most this many bytes is in memory, and counts as complete when it is handed to the connection.
const IMMEDIATE_BODY_BYTES: u64 = 64 << 10;

/// Sets `RequestContext::audit`, and completes the record with the results of the later filters and the handler.
pub struct AuditFilter(pub AuditLog);

/// Records the requests that are rejected before their sender is known.
pub struct UnauthenticatedAudit(pub AuditLog);

#[async_trait]
impl Filter for AuditFilter {
    async fn enter(&self, context: &mut RequestContext<'_>) -> Result<(), Status> {
        if let Some(selected) = select(&self.0, context) {
            let record = selected.begin(origin(context, &source_ips(context)));
            context.audit = record;
        }
        Ok(())
    }

    fn leave(&self, context: &RequestContext<'_>, response: Option<&mut Response<Body>>) {
        let record = &context.audit;
        if !record.is_enabled() {
            return;
        }
        if let Some(user) = &context.impersonated {
            record.set_impersonated(user);
        }
        if let Some(decision) = &context.decision {
            record.set_decision(decision);
        }
        let Some((outcome, response)) = context.outcome.as_ref().zip(response) else { return };
        record.set_outcome(outcome.code.as_u16(), outcome.error.as_ref());
        if context.info.is_long_running() {
            record.write_stage(AuditStage::ResponseStarted);
        }
        if http_body::Body::size_hint(response.body()).exact().is_none_or(|bytes| bytes > IMMEDIATE_BODY_BYTES) {
            hold_until_dropped(response.body_mut(), record.clone());
        }
    }
}

#[async_trait]
impl Filter for UnauthenticatedAudit {
    async fn enter(&self, _context: &mut RequestContext<'_>) -> Result<(), Status> {
        Ok(())
    }

    fn leave(&self, context: &RequestContext<'_>, _response: Option<&mut Response<Body>>) {
        if context.sender.is_some() {
            return;
        }
        let Some(selected) = select(&self.0, context) else { return };
        let record = selected.record(origin(context, &source_ips(context)));
        let Some(outcome) = &context.outcome else { return };
        record.set_outcome(outcome.code.as_u16(), outcome.error.as_ref());
        // Kubernetes reports a failed authentication at this stage only (`filters/authn_audit.go`).
        if outcome.code == StatusCode::UNAUTHORIZED {
            record.set_last_stage(AuditStage::ResponseStarted);
        }
    }
}

fn select<'a>(log: &'a AuditLog, context: &'a RequestContext<'_>) -> Option<SelectedRequest<'a>> {
    if !log.is_started() {
        return None;
    }
    let info = &context.info;
    let reveal = revealed_secret(context);
    if let Some(selected) =
        reveal.and_then(|secret| log.select(context.sender.as_ref(), REVEAL, &info.path, Some(secret)))
    {
        return Some(selected);
    }
    let target = info.resource.as_ref().map(|resource| AuditTarget {
        group: &resource.group,
        version: &resource.version,
        resource: &resource.plural,
        subresource: &resource.subresource,
        namespace: resource.effective_namespace(),
        name: resource.effective_name(),
    });
    log.select(context.sender.as_ref(), info.verb, &info.path, target)
}

/// The Secret whose earlier values the request asks for.
fn revealed_secret<'a>(context: &'a RequestContext<'_>) -> Option<AuditTarget<'a>> {
    let query = &context.head.query;
    let is_history = context.info.path.strip_prefix(UNDO_PREFIX).is_some_and(|action| action.starts_with("history"));
    (is_history && query.flag("reveal") && query.get("resource") == Some(SECRETS)).then(|| AuditTarget {
        version: "v1",
        resource: SECRETS,
        namespace: query.get("namespace").unwrap_or_default(),
        name: query.get("name").unwrap_or_default(),
        ..AuditTarget::default()
    })
}

fn origin<'a>(context: &'a RequestContext<'_>, source_ips: &'a [IpAddr]) -> RequestOrigin<'a> {
    RequestOrigin {
        arrival: Some((context.cause, context.started)),
        chosen_id: context.chosen_audit_id(),
        query: &context.head.raw_query,
        user_agent: header(&context.head.headers, &USER_AGENT),
        source_ips,
    }
}

/// The addresses in Kubernetes' order. The client can forge all but the last one.
fn source_ips(context: &RequestContext<'_>) -> Vec<IpAddr> {
    let headers = &context.head.headers;
    let forwarded = header(headers, &FORWARDED_FOR).split(',').take(MAX_FORWARDED_ADDRESSES);
    let mut addresses: Vec<IpAddr> = forwarded.filter_map(|address| address.trim().parse().ok()).collect();
    let real = header(headers, &REAL_IP).parse().ok().filter(|address| !addresses.contains(address));
    addresses.extend(real);
    let connection = context.client_ip().filter(|address| addresses.last() != Some(address));
    addresses.extend(connection);
    addresses
}

/// `map_err` is the one combinator that preserves the body's length.
fn hold_until_dropped(body: &mut Body, record: AuditRecord) {
    let held = std::mem::replace(body, body::empty()).map_err(move |error| {
        let _held = &record;
        error
    });
    *body = held.boxed_unsync();
}
