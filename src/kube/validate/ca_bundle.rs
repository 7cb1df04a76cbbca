//! The CA bundle of a conversion webhook.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use x509_parser::pem::Pem;

use super::causes::Causes;
use crate::json::{at, text};
use crate::status::Cause;

const CA_BUNDLE: &str = "/webhook/clientConfig/caBundle";

/// Why the `caBundle` in a `spec.conversion` is unusable. An empty one is valid: it selects the system trust store.
pub fn ca_bundle_error(conversion: &Value) -> Option<&'static str> {
    let encoded = text(conversion, CA_BUNDLE);
    if encoded.is_empty() {
        return None;
    }
    let bundle = STANDARD.decode(encoded).unwrap_or_default();
    let blocks: Vec<Pem> = Pem::iter_from_buffer(&bundle).map_while(Result::ok).collect();
    if blocks.is_empty() {
        return Some("unable to parse bytes as PEM block");
    }
    let has_certificate = blocks.iter().any(|block| block.label == "CERTIFICATE" && block.parse_x509().is_ok());
    (!has_certificate).then_some("no valid certificate authority data seen")
}

/// Rejects an update that makes the CA bundle of an established definition invalid. As in Kubernetes, a new definition
/// may have a placeholder until a CA injector replaces it.
pub(crate) fn established_ca_bundle(old: &Value, new: &Value, found: &mut Causes) {
    let conversion = at(new, "/spec/conversion");
    if let Some(why) = ca_bundle_error(conversion)
        && ca_bundle_error(at(old, "/spec/conversion")).is_none()
    {
        let detail = format!("unable to load root certificates: {why}");
        found
            .add(|| Cause::invalid("spec.conversion.webhookClientConfig.caBundle", at(conversion, CA_BUNDLE), &detail));
    }
}
