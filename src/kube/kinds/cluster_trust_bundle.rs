//! ClusterTrustBundle: a set of CA certificates that pods can mount.

use k8s_openapi::api::certificates::v1::ClusterTrustBundle;
use serde_json::Value;

use super::plain::Plain;
use crate::print::Printer;
use crate::print::column::{Column, NAME, Shown};
use crate::print::peek::{NONE, text_or};
use crate::resource::{Resource, Strategy};
use crate::validate::{amounts, names, trust_bundle};

const COLUMNS: &[Column] = &[NAME, Column::text("SignerName", "The signer that the bundle belongs to, if any.")];

pub(super) fn kind() -> Resource {
    let rules = Plain {
        // The rest of the syntax depends on the signer.
        name: names::path_segment,
        validate: trust_bundle::bundle,
        change: |old, new, found| {
            amounts::immutable(&old.get("spec").get("signerName"), &new.get("spec").get("signerName"), found);
        },
        ..Plain::RULES
    };
    Resource {
        selectable: vec!["spec.signerName"],
        printer: Printer::new(COLUMNS, cells),
        ..Resource::of::<ClusterTrustBundle>(Strategy::VERSIONED, rules)
    }
}

fn cells(shown: Shown<'_>) -> Vec<Value> {
    vec![shown.name().into(), text_or(shown.object, "/spec/signerName", NONE).into()]
}
