//! `RuntimeClass`: a pod costs what its class says, and goes to nodes that have the class's runtime.

use async_trait::async_trait;
use serde_json::{Map, Value, json};

use super::plugin::{Admission, Reinvocation};
use super::projection::ConfigProjection;
use super::request::AdmissionRequest;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::Quantity;

/// The admission plugin.
pub struct RuntimeClass {
    classes: ConfigProjection<CompiledClass>,
}

/// The parts of a RuntimeClass that are copied to pods.
struct CompiledClass {
    overhead: Option<Value>,
    scheduling: Option<Value>,
}

impl RuntimeClass {
    pub fn new() -> Self {
        let compile = |class: Value| {
            let overhead = class.pointer("/overhead/podFixed").cloned();
            Some(CompiledClass { overhead, scheduling: class.get("scheduling").cloned() })
        };
        Self { classes: ConfigProjection::new(id::RUNTIME_CLASSES, compile) }
    }
}

#[async_trait]
impl Admission for RuntimeClass {
    fn name(&self) -> &'static str {
        "RuntimeClass"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        request.creates(id::PODS)
    }

    async fn mutate(
        &self,
        request: &AdmissionRequest<'_>,
        pod: &mut Value,
        _: &mut Reinvocation,
    ) -> Result<(), Status> {
        let Some(spec) = pod.get_mut("spec").and_then(Value::as_object_mut) else { return Ok(()) };
        let applied = match spec.get("runtimeClassName").and_then(Value::as_str) {
            Some(name) => match self.classes.get(request.store, "")?.get(name) {
                Some(class) => cost(spec, class.overhead.as_ref())
                    .and_then(|()| class.scheduling.as_ref().map_or(Ok(()), |scheduling| place(spec, scheduling))),
                None => Err(format!("RuntimeClass {name:?} not found")),
            },
            None => cost(spec, None),
        };
        applied.map_err(|reason| request.forbidden(pod, &format!("pod rejected: {reason}")))
    }
}

/// Sets what the class's sandbox costs; a pod may say the same, and nothing else.
fn cost(spec: &mut Map<String, Value>, of_class: Option<&Value>) -> Result<(), String> {
    let amounts = |list: &Value| -> Vec<(String, Option<Quantity>)> {
        let all = list.as_object().into_iter().flatten();
        all.map(|(name, amount)| (name.clone(), amount.as_str().and_then(Quantity::parse))).collect()
    };
    match (spec.get("overhead"), of_class) {
        (Some(_), None) => Err("Pod Overhead set without corresponding RuntimeClass defined Overhead".into()),
        (Some(own), Some(of_class)) if amounts(own) != amounts(of_class) => {
            Err("Pod's Overhead doesn't match RuntimeClass's defined Overhead".into())
        }
        (None, Some(of_class)) => {
            spec.insert("overhead".into(), of_class.clone());
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Adds the class's selector and tolerations to the pod's own.
fn place(spec: &mut Map<String, Value>, of_class: &Value) -> Result<(), String> {
    let selector = of_class.get("nodeSelector").and_then(Value::as_object).into_iter().flatten();
    for (label, value) in selector {
        let own = spec.entry("nodeSelector").or_insert_with(|| json!({}));
        let known = own.as_object_mut().map(|own| own.entry(label.clone()).or_insert_with(|| value.clone()));
        if known.is_some_and(|known| *known != *value) {
            return Err(format!(
                "conflict: runtimeClass.scheduling.nodeSelector and pod.spec.nodeSelector differ in {label}"
            ));
        }
    }
    let tolerations = of_class.get("tolerations").and_then(Value::as_array).into_iter().flatten();
    for toleration in tolerations {
        let own = spec.entry("tolerations").or_insert_with(|| json!([]));
        if let Some(own) = own.as_array_mut().filter(|own| !own.contains(toleration)) {
            own.push(toleration.clone());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admitted(mut pod: Value, class: &Value) -> Result<Value, String> {
        let spec = pod.as_object_mut().unwrap();
        cost(spec, class.pointer("/overhead/podFixed"))?;
        class.get("scheduling").map_or(Ok(()), |placed| place(spec, placed))?;
        Ok(pod)
    }

    #[test]
    fn a_pod_has_what_its_class_says_beside_its_own() {
        let class = json!({
            "overhead": { "podFixed": { "cpu": "250m" } },
            "scheduling": { "nodeSelector": { "vm": "yes" }, "tolerations": [{ "key": "vm" }] },
        });
        let whole = json!({
            "overhead": { "cpu": "250m" }, "nodeSelector": { "disk": "ssd", "vm": "yes" },
            "tolerations": [{ "key": "own" }, { "key": "vm" }],
        });
        let own = json!({ "nodeSelector": { "disk": "ssd" }, "tolerations": [{ "key": "own" }] });
        assert_eq!(admitted(own, &class).unwrap(), whole);
        assert_eq!(admitted(whole.clone(), &class).unwrap(), whole, "once is enough");
        assert_eq!(admitted(json!({ "overhead": { "cpu": "0.25" } }), &class).unwrap()["overhead"]["cpu"], "0.25");
        for other in [json!({ "overhead": { "cpu": "1" } }), json!({ "nodeSelector": { "vm": "no" } })] {
            assert!(admitted(other.clone(), &class).is_err(), "{other}");
        }
        assert!(admitted(json!({ "overhead": { "cpu": "1" } }), &Value::Null).is_err());
        assert_eq!(admitted(json!({}), &Value::Null).unwrap(), json!({}));
    }
}
