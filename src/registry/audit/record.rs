//! The audit record of one request, from which each stage writes an event.

use std::cell::RefCell;
use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use serde_json::Value;

use super::buffer::EventBuffer;
use super::json;
use crate::annotations::AuditAnnotations;
use crate::authz::Decision;
use crate::identity::Identity;
use shoal_kube::json::text;
use shoal_kube::status::{Reason, Status};
use shoal_model::Timestamp;
use shoal_policy::audit::{AuditLevel, AuditSelection, AuditStage, redact};
use shoal_world::clock::Clock;

/// A larger request or response object is left out, in bytes.
const MAX_BODY_BYTES: usize = 2 << 20;
/// Maximum number of causes of a `Status` that are recorded.
const MAX_CAUSES: usize = 16;
/// The memory that a thread keeps for its next event, in bytes.
const KEPT_LINE_BYTES: usize = 16 << 10;

thread_local! {
    static LINE: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// The destination of all events.
pub(super) struct Output {
    pub buffers: Vec<Arc<EventBuffer>>,
    pub clock: Arc<dyn Clock>,
    pub events: AtomicU64,
}

/// What is known about an audited request. Dropping the last clone writes the `ResponseComplete` event, so a streamed body
/// or a session holds one. The default belongs to a request that is not audited, and ignores everything.
#[derive(Clone, Default)]
pub struct AuditRecord(Option<Arc<Shared>>);

struct Shared {
    output: Arc<Output>,
    selection: AuditSelection,
    received: Timestamp,
    annotations: AuditAnnotations,
    fields: Mutex<Fields>,
}

/// The fields of an event. Bytes are encoded JSON.
#[derive(Default)]
pub(super) struct Fields {
    /// The fields from `auditID` on that never change, each after a comma. For a resource request it ends within `objectRef`.
    pub fixed: Vec<u8>,
    /// `None` for a non-resource request.
    pub object: Option<ObjectName>,
    /// Error messages can quote the request's body, so they are left out if this is set.
    pub has_credentials: bool,
    pub requester: Requester,
    pub later: LaterFields,
}

/// Decides the budget of a request's events.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Requester {
    #[default]
    Authenticated,
    /// The request has no credentials, or they were rejected.
    Anonymous,
    /// The operation checks a credential itself, as a join does. It counts as anonymous unless it succeeds.
    Unverified,
}

/// The end of `objectRef`, which a request's body completes.
#[derive(Default)]
pub(super) struct ObjectName {
    pub name: String,
    pub uid: String,
    pub resource_version: String,
}

/// The fields that become known while the request runs.
#[derive(Default)]
pub(super) struct LaterFields {
    /// `allow`, `forbid` or `None` if authorization failed, and the reason.
    decision: Option<(Option<&'static str>, String)>,
    /// `None` until the response exists.
    code: Option<u16>,
    /// The fields of `responseStatus` besides the code.
    failure: Vec<u8>,
    impersonated: Vec<u8>,
    authentication: Vec<u8>,
    request_object: Vec<u8>,
    response_object: Vec<u8>,
    /// The last stage, if it is not `ResponseComplete`.
    last_stage: Option<AuditStage>,
}

impl AuditRecord {
    pub(super) fn new(output: Arc<Output>, selection: AuditSelection, received: Timestamp, fields: Fields) -> Self {
        let annotations = AuditAnnotations::enabled(selection.level >= AuditLevel::Request);
        Self(Some(Arc::new(Shared { output, selection, received, annotations, fields: Mutex::new(fields) })))
    }

    /// Whether the request is audited.
    pub fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Whether the response object is recorded.
    pub fn records_response(&self) -> bool {
        self.0.as_ref().is_some_and(|shared| shared.selection.level == AuditLevel::RequestResponse)
    }

    /// The sink for the request's annotations.
    pub fn annotations(&self) -> AuditAnnotations {
        self.0.as_ref().map_or_default(|shared| shared.annotations.clone())
    }

    /// Writes an event now, unless the policy omits `stage`.
    pub fn write_stage(&self, stage: AuditStage) {
        if let Some(shared) = &self.0 {
            shared.write(stage);
        }
    }

    /// Records the user that the sender impersonates.
    pub fn set_impersonated(&self, user: &Identity) {
        self.update(|_, fields| json::user(&mut fields.later.impersonated, user));
    }

    /// Records the verb that allowed a constrained impersonation.
    pub fn set_impersonation_constraint(&self, verb: &str) {
        self.update(|_, fields| {
            fields.later.authentication = serde_json::json!({ "impersonationConstraint": verb }).to_string().into();
        });
    }

    /// Records the result of authorization.
    pub fn set_decision(&self, decision: &Decision) {
        self.update(|_, fields| {
            fields.later.decision = Some(match decision {
                Decision::Allow(grant) => (Some("allow"), grant.to_string()),
                Decision::Deny(reason) | Decision::NoOpinion(reason) => (Some("forbid"), reason.clone()),
                // As in Kubernetes, the event has this reason and no decision.
                Decision::Failed { .. } => (None, "internal error".to_owned()),
            });
        });
    }

    /// Completes `objectRef` from the object of a create or update, and records it like [`Self::set_request_body`].
    pub fn set_request_object(&self, object: &Value) {
        self.update(|shared, fields| {
            if let (Some(named), Some(metadata)) = (&mut fields.object, object.get("metadata")) {
                let field = |name| metadata.get(name).and_then(Value::as_str).unwrap_or_default();
                if named.name.is_empty() {
                    field("name").clone_into(&mut named.name);
                }
                field("uid").clone_into(&mut named.uid);
                field("resourceVersion").clone_into(&mut named.resource_version);
            }
            shared.set_request_body(fields, object);
        });
    }

    /// Records a patch or the options of a delete, at level `Request` and above.
    pub fn set_request_body(&self, body: &Value) {
        self.update(|shared, fields| shared.set_request_body(fields, body));
    }

    /// Records a response object, which is JSON, at level `RequestResponse`.
    pub fn set_response_object(&self, object: &[u8]) {
        if self.records_response() && self.accepts_body(object.len()) {
            self.update(|shared, fields| {
                if let Ok(object) = serde_json::from_slice(object) {
                    fields.later.response_object = shared.encode_body(&object);
                }
            });
        }
    }

    /// Whether a body of this size can be recorded. If not, the event is marked as truncated.
    pub fn accepts_body(&self, bytes: usize) -> bool {
        self.0.as_ref().is_some_and(|shared| shared.accepts_body(bytes))
    }

    /// Records the status code of the response, and the error if there is one.
    pub fn set_outcome(&self, code: u16, error: Option<&Status>) {
        self.update(|shared, fields| {
            fields.later.code = Some(code);
            let Some(error) = error else { return };
            fields.later.failure = failure_fields(error, fields.has_credentials);
            if shared.selection.level == AuditLevel::RequestResponse && !fields.has_credentials {
                fields.later.response_object = shared.encode_body(&error.to_value());
            }
        });
    }

    /// Records the result of an operation that has no HTTP response. `code` is for its success.
    pub fn set_result<T>(&self, code: u16, result: &Result<T, Status>) {
        match result {
            Ok(_) => self.set_outcome(code, None),
            Err(status) => self.set_outcome(status.code, Some(status)),
        }
    }

    /// Replaces `ResponseComplete` as the stage of the last event.
    pub fn set_last_stage(&self, stage: AuditStage) {
        self.update(|_, fields| fields.later.last_stage = Some(stage));
    }

    fn update(&self, change: impl FnOnce(&Shared, &mut Fields)) {
        if let Some(shared) = &self.0 {
            change(shared, &mut shared.fields.lock());
        }
    }
}

impl Shared {
    fn set_request_body(&self, fields: &mut Fields, body: &Value) {
        fields.has_credentials |= redact::is_credential_kind(text(body, "/kind"));
        if self.selection.level >= AuditLevel::Request && !fields.has_credentials {
            fields.later.request_object = self.encode_body(body);
        }
    }

    /// Returns nothing for a body that is too large.
    fn encode_body(&self, body: &Value) -> Vec<u8> {
        let encoded = if self.selection.omit_managed_fields {
            let mut body = body.clone();
            remove_managed_fields(&mut body);
            body.to_string()
        } else {
            body.to_string()
        };
        if self.accepts_body(encoded.len()) { encoded.into_bytes() } else { Vec::new() }
    }

    fn accepts_body(&self, bytes: usize) -> bool {
        if bytes > MAX_BODY_BYTES {
            self.annotations.mark_truncated();
        }
        bytes <= MAX_BODY_BYTES
    }

    fn write(&self, stage: AuditStage) {
        if !self.selection.includes(stage) {
            return;
        }
        self.output.events.fetch_add(1, Ordering::Relaxed);
        // This fails only while the thread exits.
        let _ = LINE.try_with(|line| {
            let mut line = line.borrow_mut();
            line.clear();
            self.encode(stage, &mut line);
            let push = if self.is_anonymous() { EventBuffer::push_anonymous } else { EventBuffer::push };
            self.output.buffers.iter().for_each(|buffer| push(buffer, &line));
            line.clear();
            line.shrink_to(KEPT_LINE_BYTES);
        });
    }

    fn is_anonymous(&self) -> bool {
        let fields = self.fields.lock();
        fields.requester == Requester::Anonymous
            || (fields.requester == Requester::Unverified && fields.later.code != Some(200))
    }

    fn encode(&self, stage: AuditStage, out: &mut Vec<u8>) {
        let fields = self.fields.lock();
        let later = &fields.later;
        json::raw(out, r#"{"kind":"Event","apiVersion":"audit.k8s.io/v1""#);
        json::field(out, "level", self.selection.level.name());
        json::field(out, "stage", stage.name());
        out.extend_from_slice(&fields.fixed);
        if let Some(object) = &fields.object {
            json::field(out, "name", &object.name);
            json::field(out, "uid", &object.uid);
            json::field(out, "resourceVersion", &object.resource_version);
            out.push(b'}');
        }
        if let Some(code) = later.code {
            json::raw(out, r#","responseStatus":{"metadata":{}"#);
            out.extend_from_slice(&later.failure);
            let _ = write!(out, r#","code":{code}}}"#);
        }
        for (name, value) in [
            ("impersonatedUser", &later.impersonated),
            ("authenticationMetadata", &later.authentication),
            ("requestObject", &later.request_object),
            ("responseObject", &later.response_object),
        ] {
            if !value.is_empty() {
                json::key(out, name);
                out.extend_from_slice(value);
            }
        }
        json::key(out, "requestReceivedTimestamp");
        json::time(out, self.received);
        json::key(out, "stageTimestamp");
        json::time(out, self.output.clock.now());
        self.encode_annotations(later.decision.as_ref(), out);
        json::raw(out, "}\n");
    }

    fn encode_annotations(&self, decision: Option<&(Option<&'static str>, String)>, out: &mut Vec<u8>) {
        let start = out.len();
        json::raw(out, r#","annotations":{"#);
        let empty = out.len();
        if let Some((verdict, reason)) = decision {
            if let Some(verdict) = verdict {
                json::field(out, "authorization.k8s.io/decision", verdict);
            }
            json::key(out, "authorization.k8s.io/reason");
            json::string(out, reason);
        }
        // A webhook chooses its keys by its name, and must not be able to override the decision.
        let annotations = self.annotations.to_vec();
        for (key, value) in annotations.iter().filter(|(key, _)| !key.starts_with("authorization.k8s.io/")) {
            json::separate(out);
            json::string(out, key);
            out.push(b':');
            json::string(out, value);
        }
        if out.len() == empty { out.truncate(start) } else { out.push(b'}') }
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        let later = &mut self.fields.get_mut().later;
        let mut stage = later.last_stage.unwrap_or(AuditStage::ResponseComplete);
        if later.code.is_none() {
            // Kubernetes also reports 504 for a client that went away: the write may or may not have been committed.
            let status = if std::thread::panicking() {
                stage = AuditStage::Panic;
                Status::new(Reason::InternalError, "the request handler panicked")
            } else {
                Status::new(Reason::Timeout, "the request was cancelled before its response")
            };
            later.code = Some(status.code);
            later.failure = failure_fields(&status, false);
        }
        self.write(stage);
    }
}

fn failure_fields(error: &Status, has_credentials: bool) -> Vec<u8> {
    let mut out = Vec::new();
    json::field(&mut out, "status", "Failure");
    json::field(&mut out, "reason", &error.reason.to_string());
    if has_credentials {
        return out;
    }
    json::field(&mut out, "message", &error.message);
    let causes = error.causes.iter().take(MAX_CAUSES).cloned().collect();
    let bounded = Status { about: error.about.clone(), causes, ..Status::new(error.reason, "") }.to_value();
    if let Some(details) = bounded.get("details").map(Value::to_string)
        && details.len() <= json::MAX_TEXT_BYTES
    {
        json::key(&mut out, "details");
        json::raw(&mut out, &details);
    }
    out
}

/// Removes the managed fields of an object, or of the items of a list.
fn remove_managed_fields(body: &mut Value) {
    let remove = |object: &mut Value| {
        if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.remove("managedFields");
        }
    };
    remove(body);
    body.get_mut("items").and_then(Value::as_array_mut).into_iter().flatten().for_each(remove);
}
