//! Writes `status.typeChecking` and `status.observedGeneration` of each `ValidatingAdmissionPolicy`.
//!
//! As in Kubernetes, each generation is checked once. A later change of a `CustomResourceDefinition` starts no new check.

use rand::Rng;
use serde_json::{Value, json};

use shoal_kube::json::{number, text};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::{Controller, Follows, Plan, Snapshot, write};
use shoal_policy::type_checking::{DefinitionLookup, expression_warnings};

/// The controller.
pub struct AdmissionPolicyStatus;

struct StoredDefinitions<'a>(&'a Snapshot);

impl Controller for AdmissionPolicyStatus {
    fn name(&self) -> &'static str {
        "validatingadmissionpolicy-status-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[id::VALIDATING_ADMISSION_POLICIES, id::CUSTOM_RESOURCE_DEFINITIONS])
    }

    fn marks(&self, object: &Object, _snapshot: &Snapshot) -> Vec<ObjectKey> {
        if object.key.is(id::VALIDATING_ADMISSION_POLICIES) { vec![object.key.clone()] } else { Vec::new() }
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        _now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let Some(object) = snapshot.get(key) else { return Ok(Plan::default()) };
        let policy = object.value()?;
        let generation = number(&policy, "/metadata/generation");
        if generation <= number(&policy, "/status/observedGeneration") {
            return Ok(Plan::default());
        }
        let warnings = expression_warnings(&policy, &StoredDefinitions(snapshot));
        // A null removes the warnings of the previous generation.
        let warnings = Some(warnings).filter(|warnings| !warnings.is_empty());
        let status = json!({ "observedGeneration": generation, "typeChecking": { "expressionWarnings": warnings } });
        Ok(Plan::of(vec![write::status_fields(object, status)]))
    }
}

impl DefinitionLookup for StoredDefinitions<'_> {
    fn by_plural(&self, group: &str, plural: &str) -> Option<Value> {
        let key = ObjectKey::new(id::CUSTOM_RESOURCE_DEFINITIONS, "", &format!("{plural}.{group}"));
        self.0.get(&key)?.value().ok()
    }

    fn by_kind(&self, group: &str, kind: &str) -> Option<Value> {
        self.0
            .list(id::CUSTOM_RESOURCE_DEFINITIONS, None)
            .filter(|definition| definition.key.name.split_once('.').is_some_and(|(_, own)| own == group))
            .filter_map(|definition| definition.value().ok())
            .find(|definition| text(definition, "/spec/names/kind") == kind)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rand::SeedableRng;
    use shoal_model::{ResourceId, Revision};
    use shoal_plan::Command;

    use super::*;

    fn put(snapshot: &mut Snapshot, resource: ResourceId, body: &Value) -> ObjectKey {
        let key = ObjectKey::new(resource, "", text(body, "/metadata/name"));
        snapshot.put(Arc::new(Object::new(key.clone(), Revision(1), body.to_string().into()).unwrap()));
        key
    }

    /// The status that the controller writes for a policy on `plural`, or null.
    fn status(group: &str, plural: &str, expression: &str, observed: i64) -> Value {
        let mut snapshot = Snapshot::default();
        let spec = json!({ "type": "object", "properties": { "replicas": { "type": "integer" } } });
        let schema = json!({ "openAPIV3Schema": { "type": "object", "properties": { "spec": spec } } });
        let definition = json!({
            "metadata": { "name": "cars.a.b" },
            "spec": {
                "group": "a.b", "scope": "Cluster", "names": { "plural": "cars", "kind": "Car" },
                "versions": [{ "name": "v1", "served": true, "storage": true, "schema": schema }],
            },
        });
        put(&mut snapshot, id::CUSTOM_RESOURCE_DEFINITIONS, &definition);
        let rule = json!({ "apiGroups": [group], "apiVersions": ["v1"], "resources": [plural] });
        let spec = json!({
            "matchConstraints": { "resourceRules": [rule] },
            "paramKind": { "apiVersion": "a.b/v1", "kind": "Car" },
            "validations": [{ "expression": expression }],
        });
        let status = json!({ "observedGeneration": observed });
        let policy = json!({ "metadata": { "name": "p", "generation": 2 }, "spec": spec, "status": status });
        let key = put(&mut snapshot, id::VALIDATING_ADMISSION_POLICIES, &policy);
        let rng = &mut rand_chacha::ChaCha12Rng::seed_from_u64(1);
        match AdmissionPolicyStatus.reconcile(&key, &snapshot, Timestamp::default(), rng).unwrap().commands.pop() {
            Some(Command::Apply { body, .. }) => body["status"].clone(),
            _ => Value::Null,
        }
    }

    #[test]
    fn policy_status_reports_type_errors_once_per_generation() {
        let cases = [
            ("apps", "deployments", "object.spec.replicas > params.spec.replicas", ""),
            (
                "apps",
                "deployments",
                "object.spec.replicas > '1'",
                "apps/v1, Kind=Deployment: ERROR: <input>:1:22: found no matching overload for '_>_' applied to '(int, string)'",
            ),
            (
                "apps",
                "deployments",
                "params.spec.size > 1",
                "apps/v1, Kind=Deployment: ERROR: <input>:1:12: undefined field 'size'",
            ),
            ("a.b", "cars", "object.spec.size > 1", "a.b/v1, Kind=Car: ERROR: <input>:1:12: undefined field 'size'"),
            ("apps", "*", "object.spec.size > 1", ""),
        ];
        for (group, plural, expression, expected) in cases {
            let written = status(group, plural, expression, 1);
            assert_eq!(written["observedGeneration"], 2);
            let warning = text(&written, "/typeChecking/expressionWarnings/0/warning");
            assert_eq!(warning.lines().next().unwrap_or_default(), expected);
            assert_eq!(status(group, plural, expression, 2), Value::Null);
        }
    }
}
