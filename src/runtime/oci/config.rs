//! A built runtime spec and its JSON form.

use oci_spec::runtime::Spec;
use serde_json::Value;

use crate::Error;
use shoal_model::SharedSort as _;

/// The `config.json` of one container.
#[derive(Debug, Clone)]
pub struct OciConfig {
    /// The runtime spec.
    pub spec: Spec,
    /// A `Localhost` seccomp profile as the user wrote it, which replaces `linux.seccomp` in the JSON. runc matches keys
    /// case-insensitively, so it enforces rules that `oci-spec` drops as unknown.
    pub(super) localhost_seccomp: Option<Value>,
}

impl OciConfig {
    /// Serializes the spec. Equal specs give equal JSON.
    pub fn to_json(&self) -> Result<Value, Error> {
        let mut json = serde_json::to_value(&self.spec)
            .map_err(|error| Error::Create(format!("failed to encode the OCI runtime spec: {error}")))?;
        // `oci-spec` keeps capabilities in hash sets.
        let sets = json.pointer_mut("/process/capabilities").and_then(Value::as_object_mut);
        for set in sets.into_iter().flat_map(|sets| sets.values_mut()).filter_map(Value::as_array_mut) {
            set.shared_sort_by(|left, right| left.as_str().cmp(&right.as_str()));
        }
        if let (Some(seccomp), Some(profile)) = (json.pointer_mut("/linux/seccomp"), &self.localhost_seccomp) {
            seccomp.clone_from(profile);
        }
        Ok(json)
    }
}
