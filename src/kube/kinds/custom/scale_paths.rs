//! The fields of a custom resource that its `scale` subresource shows.

use json_patch::jsonptr::PointerBuf;
use serde_json::Value;

use crate::jsonpath::JsonPath;

/// JSON pointers to the fields of a `Scale`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScalePaths {
    /// The desired number of replicas.
    pub replicas: String,
    /// The observed number of replicas.
    pub observed: String,
    /// A label selector as text, if the resource has one.
    pub selector: Option<String>,
}

impl ScalePaths {
    /// Reads the `subresources.scale` of a version.
    pub(super) fn of(scale: &Value) -> Option<Self> {
        let pointer = |name: &str| {
            let path = JsonPath::parse(scale.get(name).and_then(Value::as_str).unwrap_or_default()).ok()?;
            Some(PointerBuf::from_tokens(path.fields()?).to_string())
        };
        let selector = pointer("labelSelectorPath").filter(|path| !path.is_empty());
        Some(Self { replicas: pointer("specReplicasPath")?, observed: pointer("statusReplicasPath")?, selector })
    }
}
