//! A stored pod without the fields of containers and volumes that only its node needs.
//!
//! These fields are most of a pod. A status update or a deletion cannot change them, and no built-in stage of those writes
//! reads them. Such a write decodes the rest, and copies the text of the spec to the next version.

use std::ops::Range;

use serde_json::Value;

use crate::decode::Limits;
use crate::json::Reader;

/// Remove a field from these lists before a rule, a plugin or a guard reads it in a status update or a deletion.
const OMITTED_OF_VOLUMES: &[&str] = &["configMap", "downwardAPI", "projected", "secret"];
const OMITTED_OF_CONTAINERS: &[&str] = &[
    "args",
    "command",
    "env",
    "envFrom",
    "imagePullPolicy",
    "lifecycle",
    "livenessProbe",
    "ports",
    "readinessProbe",
    "securityContext",
    "startupProbe",
    "terminationMessagePath",
    "terminationMessagePolicy",
    "volumeMounts",
];

/// The nesting that is left for the fields of a container or a volume.
const LEVELS: usize = Limits::REQUEST.max_depth - 4;

/// Decodes a pod that is known to be readable. Also returns the position of its spec. `None` if the text is unusual.
pub fn read_pod(json: &[u8]) -> Option<(Value, Range<usize>)> {
    let mut reader = Reader::new(str::from_utf8(json).ok()?);
    let mut spec = None;
    reader.skip("{")?;
    let pod = reader.object_with(|reader, name| {
        if name != "spec" {
            return reader.value(LEVELS).map(Some);
        }
        let start = reader.position();
        let value = read_spec(reader)?;
        spec = Some(start..reader.position());
        Some(Some(value))
    })?;
    Some((pod.into(), spec?))
}

fn read_spec(reader: &mut Reader<'_>) -> Option<Value> {
    reader.skip("{")?;
    let spec = reader.object_with(|reader, name| {
        let omitted = match name {
            "containers" | "initContainers" => OMITTED_OF_CONTAINERS,
            "volumes" => OMITTED_OF_VOLUMES,
            _ => return reader.value(LEVELS).map(Some),
        };
        reader.skip("[")?;
        Some(Some(reader.list_with(|reader| read_item(reader, omitted))?.into()))
    });
    spec.map(Value::Object)
}

fn read_item(reader: &mut Reader<'_>, omitted: &[&str]) -> Option<Value> {
    reader.skip("{")?;
    let item = reader.object_with(|reader, name| {
        if !omitted.contains(&name) {
            return reader.value(LEVELS).map(Some);
        }
        reader.value_text().filter(|text| *text != "null").map(|_| None)
    });
    item.map(Value::Object)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn abridged_pod_lacks_only_the_omitted_fields() {
        let pod = |container: Value, volume: Value| {
            let spec = json!({ "containers": [container, container], "initContainers": [], "volumes": [volume] });
            json!({ "metadata": { "labels": { "env": "a", "spec": "b" } }, "spec": spec, "status": {} })
        };
        let env = json!([{ "name": "]}\"", "value": "\\" }, { "name": "{[", "valueFrom": { "a": [1, null] } }]);
        let whole = pod(
            json!({ "args": [], "env": env, "imagePullPolicy": "Never", "name": "c", "resources": { "claims": [] } }),
            json!({ "name": "v", "secret": {} }),
        );
        let text = whole.to_string();
        let (abridged, spec) = read_pod(text.as_bytes()).unwrap();
        assert_eq!(abridged, pod(json!({ "name": "c", "resources": { "claims": [] } }), json!({ "name": "v" })));
        assert_eq!(text[spec], whole["spec"].to_string());
        for unusual in [pod(json!({ "env": null }), json!({})), pod(json!({}), Value::Null), json!({ "metadata": {} })]
        {
            assert_eq!(read_pod(unusual.to_string().as_bytes()), None, "{unusual}");
        }
    }
}
