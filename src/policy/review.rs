//! The `AdmissionReview` protocol: encodes the request to a webhook, verifies its response, and applies its patch.
//!
//! The checks and messages are those of `apiserver/pkg/admission/plugin/webhook` in Kubernetes. A response is untrusted
//! input, so its size, its depth and the work that its patch causes are limited.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use shoal_kube::decode::{Format, Limits, decode};
use shoal_kube::json::text;
use shoal_kube::patch;
use shoal_kube::status::{Reason, Status};
use shoal_model::json_text;

/// Limits of the `response` field. The caller limits the size of the whole body.
const RESPONSE_LIMITS: Limits = Limits { max_bytes: usize::MAX, max_depth: 16, max_nodes: 50_000 };
/// Maximum length of the message of a denial, in bytes. Controllers copy it into conditions and Events.
const MAX_MESSAGE_BYTES: usize = 32 << 10;
const JSON_PATCH: &str = "JSONPatch";

/// A version of `admission.k8s.io`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReviewVersion {
    V1,
    V1beta1,
}

/// The phase in which a webhook is called.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WebhookPhase {
    Mutating,
    Validating,
}

/// An `AdmissionRequest` without its uid, encoded once for all webhooks that get the same objects.
pub struct EncodedRequest {
    fields: Vec<u8>,
    /// The position of the value of `object` in `fields`.
    object: Range<usize>,
}

/// A writer that accepts only these bytes, in order. It holds those that have not been written yet.
struct ExpectedBytes<'a>(&'a [u8]);

/// A verified `AdmissionResponse`.
#[derive(Debug)]
pub struct ReviewResponse {
    pub warnings: Vec<String>,
    pub audit_annotations: BTreeMap<String, String>,
    response: Response,
}

/// A JSON patch with at least one operation.
#[derive(Debug)]
pub struct WebhookPatch(Value);

/// Why a response is unusable. The webhook's failure policy applies.
#[derive(Debug, thiserror::Error)]
pub enum ReviewError {
    #[error("failed to call webhook: couldn't decode the response: {0}")]
    Decode(String),
    #[error("received invalid webhook response: {0}")]
    Invalid(String),
    #[error("received undecodable patch in webhook response: {0}")]
    Patch(String),
    #[error("unsupported patch type {0:?}")]
    PatchType(String),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Envelope {
    api_version: Option<String>,
    kind: Option<String>,
}

/// Every field may be `null`, which Go reads as the zero value.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Response {
    uid: Option<String>,
    allowed: Option<bool>,
    status: Option<Denial>,
    patch: Option<String>,
    patch_type: Option<String>,
    audit_annotations: Option<BTreeMap<String, String>>,
    warnings: Option<Vec<String>>,
}

#[derive(Debug, Default, Deserialize)]
struct Denial {
    code: Option<i32>,
    reason: Option<String>,
    message: Option<String>,
    details: Option<Details>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Details {
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    kind: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    uid: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    causes: Option<Vec<DenialCause>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_after_seconds: Option<i32>,
}

#[derive(Debug, Serialize, Deserialize)]
struct DenialCause {
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    field: Option<String>,
}

impl ReviewVersion {
    /// The first known version in a webhook's `admissionReviewVersions`.
    pub fn negotiate(versions: &[Value]) -> Option<Self> {
        versions.iter().find_map(|version| match version.as_str()? {
            "v1" => Some(Self::V1),
            "v1beta1" => Some(Self::V1beta1),
            _ => None,
        })
    }

    fn api_version(self) -> &'static str {
        match self {
            Self::V1 => "admission.k8s.io/v1",
            Self::V1beta1 => "admission.k8s.io/v1beta1",
        }
    }
}

impl EncodedRequest {
    /// `attributes` has all fields of the request except `uid`, `object` and `oldObject`.
    pub fn new(attributes: &Value, object: &Value, old: &Value) -> Self {
        let mut fields = Vec::with_capacity(16 << 10);
        let mut append = |name: &str, value: &Value| {
            fields.extend_from_slice(b",\"");
            fields.extend_from_slice(name.as_bytes());
            fields.extend_from_slice(b"\":");
            let start = fields.len();
            // Writing a `Value` to memory cannot fail.
            let _ = serde_json::to_writer(&mut fields, value);
            start..fields.len()
        };
        for (name, value) in attributes.as_object().into_iter().flatten() {
            append(name, value);
        }
        let object = append("object", object);
        append("oldObject", old);
        Self { fields, object }
    }

    /// Whether `object` equals the request's object. Keys are sorted, so equal objects have equal encodings.
    pub fn has_object(&self, object: &Value) -> bool {
        let mut expected = ExpectedBytes(self.fields.get(self.object.clone()).unwrap_or_default());
        serde_json::to_writer(&mut expected, object).is_ok() && expected.0.is_empty()
    }

    /// The body of a call. `uid` is a UUID.
    pub fn to_review(&self, version: ReviewVersion, uid: &str) -> Vec<u8> {
        let head = br#"{"kind":"AdmissionReview","apiVersion":""#;
        let request = br#"","request":{"uid":""#;
        let parts: [&[u8]; 7] =
            [head, version.api_version().as_bytes(), request, uid.as_bytes(), b"\"", &self.fields, b"}}"];
        parts.concat()
    }
}

impl io::Write for ExpectedBytes<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 = self.0.strip_prefix(bytes).ok_or(io::ErrorKind::InvalidData)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl ReviewResponse {
    /// Decodes and verifies the response to the request `uid`.
    pub fn parse(body: &[u8], version: ReviewVersion, phase: WebhookPhase, uid: &str) -> Result<Self, ReviewError> {
        let undecodable = |error: serde_json::Error| ReviewError::Decode(truncated(error.to_string(), 512));
        // A list would be taken for the fields in their order.
        if !body.trim_ascii_start().starts_with(b"{") {
            return Err(ReviewError::Decode("the body is not a JSON object".into()));
        }
        let envelope: Envelope = serde_json::from_slice(body).map_err(undecodable)?;
        let raw = json_text::field(body, "response").map_err(undecodable)?;
        let raw = raw.ok_or_else(|| ReviewError::Invalid("webhook response was absent".into()))?;
        let decoded = decode(raw.as_bytes(), Format::Json, RESPONSE_LIMITS);
        let value = decoded.map_err(|status| ReviewError::Decode(status.message))?.value;
        if !value.is_object() {
            return Err(ReviewError::Decode("response is not a JSON object".into()));
        }
        let mut response: Response = serde_json::from_value(value).map_err(undecodable)?;
        response.patch.take_if(|patch| patch.is_empty());
        match version {
            ReviewVersion::V1 => {
                verify(&envelope, &response, phase, uid).map_err(|why| ReviewError::Invalid(truncated(why, 512)))?;
            }
            // Kubernetes verifies neither the uid, the kind nor the patch type of this version.
            ReviewVersion::V1beta1 => {
                response.patch.take_if(|_| phase == WebhookPhase::Validating);
                response.patch_type = Some(JSON_PATCH.into());
            }
        }
        Ok(Self {
            warnings: response.warnings.take().unwrap_or_default(),
            audit_annotations: response.audit_annotations.take().unwrap_or_default(),
            response,
        })
    }

    /// The error for the client, if the webhook denied the request.
    pub fn take_denial(&mut self, webhook: &str) -> Option<Status> {
        if self.response.allowed == Some(true) {
            return None;
        }
        let Denial { code, reason, message, details } = self.response.status.take().unwrap_or_default();
        let reason = reason.unwrap_or_default();
        let denied = format!("admission webhook {webhook:?} denied the request");
        let message = match message.filter(|message| !message.is_empty()) {
            Some(message) => format!("{denied}: {message}"),
            None if reason.is_empty() => format!("{denied} without explanation"),
            None => format!("{denied}: {reason}"),
        };
        // Only the client interprets the webhook's reason. Shoal must not take it for a conflict or a missing object.
        let mut status = Status::new(Reason::Unknown, truncated(message, MAX_MESSAGE_BYTES));
        status.code = u16::try_from(code.unwrap_or_default().max(400)).ok().filter(|code| *code < 600).unwrap_or(500);
        let retry_after = details.as_ref().and_then(|details| details.retry_after_seconds);
        status.retry_after_seconds = retry_after.and_then(|seconds| u32::try_from(seconds).ok());
        let mut relayed = Map::new();
        relayed.insert("reason".into(), reason.into());
        relayed.extend(details.and_then(|details| Some(("details".to_owned(), serde_json::to_value(details).ok()?))));
        status.relayed = Some(Box::new(relayed));
        Some(status)
    }

    /// The patch, unless it is missing or empty.
    pub fn patch(&self) -> Result<Option<WebhookPatch>, ReviewError> {
        let Some(encoded) = &self.response.patch else { return Ok(None) };
        // Go skips line breaks, which the base64 encoders of Ruby and of the shell insert.
        let encoded = encoded.replace(['\r', '\n'], "");
        let bytes = STANDARD.decode(encoded).map_err(|error| ReviewError::Decode(format!("patch: {error}")))?;
        let decoded = decode(&bytes, Format::Json, Limits::REQUEST);
        let mut operations = match decoded.map_err(|status| ReviewError::Patch(status.message))?.value {
            Value::Null => return Ok(None),
            Value::Array(operations) if operations.is_empty() => return Ok(None),
            Value::Array(operations) if operations.iter().all(Value::is_object) => operations,
            _ => return Err(ReviewError::Patch("the patch is not a list of operations".into())),
        };
        match self.response.patch_type.as_deref().unwrap_or_default() {
            JSON_PATCH => operations.iter_mut().for_each(default_value),
            other => return Err(ReviewError::PatchType(truncated(other.to_owned(), 64))),
        }
        Ok(Some(WebhookPatch(operations.into())))
    }
}

impl WebhookPatch {
    /// Returns the patched object. A failure is an internal error, whatever the webhook's failure policy.
    pub fn apply(&self, webhook: &str, object: Value) -> Result<Value, Status> {
        if object.is_null() {
            return Err(Status::internal(format!(
                "admission webhook {webhook:?} attempted to modify the object, which is not supported for this operation"
            )));
        }
        patch::apply_json(object, &self.0).map_err(|status| {
            let cause = truncated(status.message, 2048);
            Status::internal(format!("failed to apply the patch of admission webhook {webhook:?}: {cause}"))
        })
    }

    /// Whether an operation copies a part of the object.
    pub fn has_copy(&self) -> bool {
        self.0.as_array().is_some_and(|all| all.iter().any(|operation| text(operation, "/op") == "copy"))
    }

    /// The operations, for the audit log.
    pub fn operations(&self) -> &Value {
        &self.0
    }
}

/// Treats `bytes` as a response in each version and phase, and as the patch of a response.
///
/// # Panics
/// If a denial has a status code that is not an error, or a patch returns something other than a bounded object.
pub fn fuzz(bytes: &[u8]) {
    let object = serde_json::json!({ "metadata": { "name": "a" }, "spec": { "items": [1, { "b": null }, []] } });
    let with_patch = format!(r#"{{"response":{{"allowed":true,"patch":"{}"}}}}"#, STANDARD.encode(bytes));
    let cases = [
        (bytes, ReviewVersion::V1, WebhookPhase::Mutating),
        (bytes, ReviewVersion::V1, WebhookPhase::Validating),
        (bytes, ReviewVersion::V1beta1, WebhookPhase::Mutating),
        (with_patch.as_bytes(), ReviewVersion::V1beta1, WebhookPhase::Mutating),
    ];
    for (body, version, phase) in cases {
        let Ok(mut response) = ReviewResponse::parse(body, version, phase, "u") else { continue };
        if let Some(denial) = response.take_denial("w") {
            assert!((400..600).contains(&denial.code), "{denial}");
            assert_eq!(text(&denial.to_value(), "/status"), "Failure");
        }
        let Ok(Some(patch)) = response.patch() else { continue };
        assert_eq!(phase, WebhookPhase::Mutating);
        match patch.apply("w", object.clone()) {
            Ok(patched) => assert!(patched.is_object() && Limits::REQUEST.check(&patched).is_ok()),
            Err(status) => assert_eq!(status.code, 500),
        }
    }
}

fn verify(envelope: &Envelope, response: &Response, phase: WebhookPhase, uid: &str) -> Result<(), String> {
    let returned_uid = response.uid.as_deref().unwrap_or_default();
    if returned_uid != uid {
        return Err(format!("expected response.uid={uid:?}, got {returned_uid:?}"));
    }
    let api_version = envelope.api_version.as_deref().unwrap_or_default();
    let kind = envelope.kind.as_deref().unwrap_or_default();
    if api_version != ReviewVersion::V1.api_version() || kind != "AdmissionReview" {
        let slash = if api_version.contains('/') { "" } else { "/" };
        return Err(format!(
            "expected webhook response of admission.k8s.io/v1, Kind=AdmissionReview, got {slash}{api_version}, Kind={kind}"
        ));
    }
    let problem = match (phase, &response.patch, response.patch_type.as_deref()) {
        (WebhookPhase::Validating, Some(_), _) => "validating webhook may not return response.patch",
        (WebhookPhase::Validating, None, Some(_)) => "validating webhook may not return response.patchType",
        (_, Some(_), None) => "webhook returned response.patch but not response.patchType",
        (_, None, Some(_)) => "webhook returned response.patchType but not response.patch",
        (_, _, Some("")) => "webhook returned invalid response.patchType of \"\"",
        _ => return Ok(()),
    };
    Err(problem.to_owned())
}

/// Kubernetes' JSON patch library reads a missing `value` as `null`, and webhooks rely on that.
fn default_value(operation: &mut Value) {
    let needs_value = matches!(text(operation, "/op"), "add" | "replace" | "test");
    if needs_value && let Some(fields) = operation.as_object_mut() {
        fields.entry("value").or_insert(Value::Null);
    }
}

fn truncated(mut text: String, max_bytes: usize) -> String {
    text.truncate(text.floor_char_boundary(max_bytes));
    text
}
