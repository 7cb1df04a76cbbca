//! The `ConversionReview` protocol: the request to a conversion webhook, and the checks of its response.
//!
//! Checks and messages follow `apiextensions-apiserver/pkg/apiserver/conversion/webhook_converter.go`.

use serde::Serialize;
use serde_json::{Map, Value};

use shoal_kube::decode::{Format, Limits, decode};
use shoal_kube::json::{self, at, list, text};
use shoal_kube::validate::conversion::converted_metadata;

const V1: &str = "apiextensions.k8s.io/v1";
const V1BETA1: &str = "apiextensions.k8s.io/v1beta1";
const KIND: &str = "ConversionReview";
/// A review wraps its objects in three levels. The caller limits the size.
const RESPONSE_LIMITS: Limits = Limits {
    max_bytes: usize::MAX,
    max_depth: Limits::REQUEST.max_depth + 3,
    max_nodes: 4 * Limits::REQUEST.max_nodes,
};
/// Maximum length of an error, in bytes. It may quote the webhook.
const MAX_MESSAGE_BYTES: usize = 4096;

/// One call to a conversion webhook.
#[derive(Debug)]
pub struct ConversionReview {
    /// The `apiVersion` of the review itself.
    version: &'static str,
    request: Request,
}

#[derive(Debug, Serialize)]
struct Request {
    uid: String,
    #[serde(rename = "desiredAPIVersion")]
    desired: String,
    objects: Vec<Value>,
}

/// Why no object was converted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ConversionError {
    pub failure: ConversionFailure,
    pub message: String,
}

/// The class of a [`ConversionError`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConversionFailure {
    /// The webhook could not be called, or did not return JSON.
    Call,
    /// The response is not a successful review of this request.
    MalformedResponse,
    /// It has too few or too many objects.
    PartialResponse,
    /// An object has the wrong version, identity or metadata.
    InvalidObject,
}

impl ConversionFailure {
    /// The value of the metric label `failure_type`.
    pub fn label(self) -> &'static str {
        match self {
            Self::Call => "conversion_webhook_call_failure",
            Self::MalformedResponse => "conversion_webhook_malformed_response_failure",
            Self::PartialResponse => "conversion_webhook_partial_response_failure",
            Self::InvalidObject => "conversion_webhook_invalid_converted_object_failure",
        }
    }
}

impl ConversionReview {
    /// Asks for `objects` in the `desired` API version. `webhook` is the definition's `spec.conversion.webhook`.
    pub fn new(webhook: &Value, uid: String, desired: String, objects: Vec<Value>) -> Result<Self, ConversionError> {
        let version = list(webhook, "/conversionReviewVersions").iter().find_map(|name| match name.as_str()? {
            "v1" => Some(V1),
            "v1beta1" => Some(V1BETA1),
            _ => None,
        });
        let review = Self { version: version.unwrap_or(V1), request: Request { uid, desired, objects } };
        if version.is_some() { Ok(review) } else { Err(review.call_error("no supported conversion review versions")) }
    }

    /// The JSON to post.
    pub fn request_body(&self) -> Result<Vec<u8>, ConversionError> {
        #[derive(Serialize)]
        #[serde(rename_all = "camelCase")]
        struct Body<'a> {
            kind: &'a str,
            api_version: &'a str,
            request: &'a Request,
            /// Kubernetes sends an empty response, which some webhooks fill in without a check for nil.
            response: Value,
        }
        let response = serde_json::json!({ "uid": "", "convertedObjects": null, "result": { "metadata": {} } });
        let body = Body { kind: KIND, api_version: self.version, request: &self.request, response };
        serde_json::to_vec(&body).map_err(|error| self.call_error(&error.to_string()))
    }

    /// The error for a call that returned no response.
    pub fn call_error(&self, cause: &str) -> ConversionError {
        self.error(ConversionFailure::Call, &format!("failed: {cause}"))
    }

    /// The converted objects, each with its original metadata apart from labels and annotations.
    pub fn read_response(&self, body: &[u8]) -> Result<Vec<Value>, ConversionError> {
        let decoded = decode(body, Format::Json, RESPONSE_LIMITS);
        let mut review = decoded.map_err(|status| self.call_error(&status.message))?.value;
        self.check_result(&review)
            .map_err(|why| self.error(ConversionFailure::MalformedResponse, &format!("failed: {why}")))?;
        let mut objects = match review.pointer_mut("/response/convertedObjects").map(Value::take) {
            Some(Value::Array(objects)) => objects,
            _ => Vec::new(),
        };
        let originals = &self.request.objects;
        if objects.len() != originals.len() {
            let what = format!("returned {} objects, expected {}", objects.len(), originals.len());
            return Err(self.error(ConversionFailure::PartialResponse, &what));
        }
        for (index, (original, object)) in originals.iter().zip(&mut objects).enumerate() {
            self.accept_object(index, original, object)
                .map_err(|why| self.error(ConversionFailure::InvalidObject, &format!("returned invalid {why}")))?;
        }
        Ok(objects)
    }

    fn check_result(&self, review: &Value) -> Result<(), String> {
        // Kubernetes checks neither the type nor the uid of a v1beta1 response.
        let is_strict = self.version == V1;
        let (version, kind) = (text(review, "/apiVersion"), text(review, "/kind"));
        if is_strict && (version, kind) != (V1, KIND) {
            let version = if version.is_empty() { "/" } else { version };
            return Err(format!("expected webhook response of {V1}, Kind={KIND}, got {version}, Kind={kind}"));
        }
        let response = at(review, "/response");
        if !response.is_object() {
            return Err("no response provided".to_owned());
        }
        let uid = text(response, "/uid");
        if is_strict && uid != self.request.uid {
            return Err(format!("expected response.uid={:?}, got {uid:?}", self.request.uid));
        }
        match (text(response, "/result/status"), text(response, "/result/message")) {
            ("Success", _) => Ok(()),
            (status, "") => Err(format!("response.result.status was '{status}', not 'Success'")),
            (_, message) => Err(message.to_owned()),
        }
    }

    /// The error completes "returned invalid". Kubernetes words it differently for a single object and for a list.
    fn accept_object(&self, index: usize, original: &Value, object: &mut Value) -> Result<(), String> {
        let is_single = self.request.objects.len() == 1;
        let in_list = format!("converted object at index {index}");
        let types =
            [("groupVersion", "/apiVersion", &*self.request.desired), ("kind", "/kind", text(original, "/kind"))];
        for (name, pointer, expected) in types {
            let received = text(object, pointer);
            if received != expected {
                let subject = if is_single { "object at index 0" } else { &in_list };
                return Err(format!("{subject}: invalid {name} (expected {expected}, received {received})"));
            }
        }
        for (name, pointer) in
            [("name", "/metadata/name"), ("namespace", "/metadata/namespace"), ("UID", "/metadata/uid")]
        {
            let (expected, received) = (text(original, pointer), text(object, pointer));
            if received != expected {
                let subject = if is_single { "object" } else { &in_list };
                return Err(format!("{subject}: must have the same {name}: {expected} != {received}"));
            }
        }
        restore_metadata(original, object).map_err(|why| {
            if is_single { format!("metadata: {why}") } else { format!("metadata in object at index {index}: {why}") }
        })
    }

    fn error(&self, failure: ConversionFailure, what: &str) -> ConversionError {
        let first = self.request.objects.first().unwrap_or(&Value::Null);
        let mut message =
            format!("conversion webhook for {}, Kind={} {what}", text(first, "/apiVersion"), text(first, "/kind"));
        message.truncate(message.floor_char_boundary(MAX_MESSAGE_BYTES));
        ConversionError { failure, message }
    }
}

/// Discards all changes to the metadata except those to labels and annotations, which must be valid.
fn restore_metadata(original: &Value, object: &mut Value) -> Result<(), String> {
    let Some(Value::Object(mut returned)) = object.get_mut("metadata").map(Value::take) else {
        return Err("missing metadata in converted object".to_owned());
    };
    let mut metadata = at(original, "/metadata").as_object().cloned().unwrap_or_else(Map::new);
    let mut changed = Vec::new();
    for name in ["labels", "annotations"] {
        let before = metadata.remove(name);
        let Some(value) = returned.remove(name).filter(|value| !value.is_null()) else { continue };
        let entries =
            value.as_object().ok_or_else(|| format!("metadata.{name} must be an object in converted object"))?;
        if let Some((key, _)) = entries.iter().find(|(_, value)| !value.is_string()) {
            return Err(format!("metadata.{name}[{key}] must be a string in converted object"));
        }
        changed.extend((before.as_ref() != Some(&value)).then_some(name));
        metadata.insert(name.to_owned(), value);
    }
    json::set(object, "metadata", metadata);
    let causes = changed.into_iter().flat_map(|name| converted_metadata(object, name));
    let errors: Vec<String> = causes.map(|cause| format!("{}: {}", cause.field, cause.message)).collect();
    if errors.is_empty() { Ok(()) } else { Err(errors.join(", ")) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn review(version: &str) -> ConversionReview {
        let object = |name: &str| {
            let metadata = json!({ "name": name, "uid": name, "generation": 1, "labels": { "old": "x" } });
            json!({ "apiVersion": "a.b/v1", "kind": "K", "metadata": metadata })
        };
        let webhook = json!({ "conversionReviewVersions": ["v9", version] });
        ConversionReview::new(&webhook, "u".into(), "a.b/v2".into(), vec![object("a"), object("b")]).unwrap()
    }

    /// Reads a correct response in which the value at `pointer` is replaced.
    fn read(version: &str, pointer: &str, value: Value) -> Result<Vec<Value>, ConversionError> {
        let review = review(version);
        let mut body: Value = serde_json::from_slice(&review.request_body().unwrap()).unwrap();
        assert_eq!(body["apiVersion"], format!("apiextensions.k8s.io/{version}"));
        let mut objects = body["request"]["objects"].take();
        objects.as_array_mut().unwrap().iter_mut().for_each(|object| object["apiVersion"] = "a.b/v2".into());
        body["response"] = json!({ "uid": "u", "result": { "status": "Success" }, "convertedObjects": objects });
        *body.pointer_mut(&pointer.replace('#', "/response/convertedObjects")).unwrap() = value;
        review.read_response(body.to_string().as_bytes())
    }

    #[test]
    fn conversion_rejects_a_wrong_response() {
        for (pointer, value, expected) in [
            ("/kind", json!("Other"), "failed: expected webhook response of apiextensions.k8s.io/v1, Kind="),
            ("/response", Value::Null, "failed: no response provided"),
            ("/response/uid", json!("x"), r#"failed: expected response.uid="u", got "x""#),
            ("/response/result", json!({ "message": "cannot" }), "failed: cannot"),
            ("/response/result", json!({ "status": "Failure" }), "status was 'Failure', not 'Success'"),
            ("#", json!([{}]), "returned 1 objects, expected 2"),
            ("#/0", json!(7), "at index 0: invalid groupVersion (expected a.b/v2, received )"),
            ("#/1/kind", json!("L"), "at index 1: invalid kind (expected K, received L)"),
            ("#/0/metadata/name", json!("b"), "at index 0: must have the same name: a != b"),
            ("#/0/metadata/uid", json!("x"), "must have the same UID: a != x"),
            ("#/1/metadata/labels", json!({ "a": 1 }), "metadata.labels[a] must be a string"),
            ("#/1/metadata/labels", json!({ "a b": "c" }), "metadata in object at index 1: metadata.labels: Invalid"),
        ] {
            let message = read("v1", pointer, value).unwrap_err().message;
            assert!(message.starts_with("conversion webhook for a.b/v1, Kind=K "), "{message}");
            assert!(message.contains(expected), "{pointer}: {message}");
        }
        assert_eq!(review("v1").read_response(b"<html>").unwrap_err().failure, ConversionFailure::Call);
    }

    #[test]
    fn conversion_may_change_only_labels_and_annotations() {
        let returned = json!({ "name": "a", "uid": "a", "finalizers": ["f"], "annotations": { "new": "y" } });
        let expected = json!({ "name": "a", "uid": "a", "generation": 1, "annotations": { "new": "y" } });
        assert_eq!(read("v1", "#/0/metadata", returned).unwrap()[0]["metadata"], expected);
    }

    #[test]
    fn conversion_review_v1beta1_needs_no_uid() {
        assert_eq!(read("v1beta1", "/response/uid", json!("")).unwrap().len(), 2);
    }
}
