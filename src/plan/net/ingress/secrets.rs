//! The Secrets that an Ingress names.

use serde_json::Value;

use super::annotations::reader::PREFIX;
use super::annotations::values;
use super::parsed::automatic_secret;
use shoal_kube::json::{at, list, text};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

/// The Secrets that the proxy may need for a stored Ingress. All are in its namespace.
pub fn referenced_secrets(key: &ObjectKey, ingress: &Value) -> Vec<ObjectKey> {
    let certificates = list(ingress, "/spec/tls").iter().filter_map(|tls| match text(tls, "/secretName") {
        "" => (!list(tls, "/hosts").is_empty()).then(|| automatic_secret(key)),
        name => Some(ObjectKey::new(id::SECRETS, &key.namespace, name)),
    });
    let annotated = ["auth-secret", "auth-tls-secret", "proxy-ssl-secret"].into_iter().filter_map(|name| {
        let value = at(ingress, "/metadata/annotations").get(format!("{PREFIX}{name}"))?.as_str()?;
        values::secret(value.trim(), &key.namespace).ok()
    });
    let mut secrets: Vec<_> = certificates.chain(annotated).collect();
    secrets.sort();
    secrets.dedup();
    secrets
}
