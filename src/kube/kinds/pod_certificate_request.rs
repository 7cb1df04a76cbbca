//! PodCertificateRequest: a node's request to a signer for the certificate of one pod.

use k8s_openapi::api::certificates::v1::PodCertificateRequest;
use serde_json::{Value, json};

use super::{Fields, Rules};
use crate::default::{part, put};
use crate::print::Printer;
use crate::print::column::{Column, NAME, Shown};
use crate::print::peek::{labels, text, text_or};
use crate::resource::{Resource, Strategy, Subresource};
use crate::strategy::carry_user_metadata;
use crate::validate::causes::Causes;
use crate::validate::field::Field;
use crate::validate::{amounts, pod_certificate};

const COLUMNS: &[Column] = &[
    NAME,
    Column::text("PodName", "The pod that will mount the certificate."),
    Column::text("ServiceAccountName", "The ServiceAccount of the pod."),
    Column::text("NodeName", "The node of the pod."),
    Column::text("SignerName", "The requested signer."),
    Column::text("State", "Whether the request is Pending, Issued, Denied or Failed."),
    Column::text("UnverifiedUserAnnotations", "The annotations that the pod passes to the signer.").wide(),
];
const DEFAULT_LIFETIME_SECONDS: i64 = 24 * 3600;

pub(super) fn kind() -> Resource {
    Resource {
        subresources: vec![Subresource::status("PodCertificateRequest")],
        selectable: vec!["spec.signerName", "spec.podName", "spec.nodeName"],
        printer: Printer::new(COLUMNS, cells),
        ..Resource::of::<PodCertificateRequest>(Strategy::VERSIONED, PodCertificateRules)
    }
}

fn cells(shown: Shown<'_>) -> Vec<Value> {
    let object = shown.object;
    vec![
        shown.name().into(),
        text(object, "/spec/podName").into(),
        text(object, "/spec/serviceAccountName").into(),
        text(object, "/spec/nodeName").into(),
        text(object, "/spec/signerName").into(),
        text_or(object, "/status/conditions/0/type", "Pending").into(),
        labels(object, "/spec/unverifiedUserAnnotations").into(),
    ]
}

struct PodCertificateRules;

impl Rules for PodCertificateRules {
    fn apply_defaults(&self, object: &mut Fields) {
        part(object, "status");
        if let Some(spec) = part(object, "spec") {
            put(spec, "maxExpirationSeconds", DEFAULT_LIFETIME_SECONDS);
        }
    }

    fn initial_status(&self) -> Option<Value> {
        Some(json!({}))
    }

    fn prepare_update(&self, subresource: Option<&str>, old: &Value, new: &mut Value) {
        if subresource == Some("status") {
            carry_user_metadata(old, new);
        }
    }

    fn validate_create(&self, object: &Field, found: &mut Causes) {
        pod_certificate::request(object, found);
    }

    fn validate_update(&self, _subresource: Option<&str>, old: &Field, new: &Field, found: &mut Causes) {
        amounts::immutable(&old.get("spec"), &new.get("spec"), found);
    }

    fn validate_part(&self, _subresource: &str, old: &Field, new: &Field, found: &mut Causes) {
        pod_certificate::status::change(old, new, found);
    }
}
