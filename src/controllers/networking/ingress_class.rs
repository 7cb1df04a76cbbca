//! The IngressClass of the cluster's own proxy: that of Ingresses which name none, where no other class is.

use rand::RngCore;
use serde_json::json;

use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::net::ingress::{CLASS, CONTROLLER, DEFAULT_CLASS};
use shoal_plan::select;
use shoal_plan::{Command, Controller, Follows, Plan, Snapshot};

/// Keeps the class.
#[derive(Debug, Default)]
pub struct OwnIngressClass;

impl Controller for OwnIngressClass {
    fn name(&self) -> &'static str {
        "ingress-class-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[id::INGRESS_CLASSES])
    }

    fn initial(&self) -> Vec<ObjectKey> {
        vec![ObjectKey::new(id::INGRESS_CLASSES, "", CLASS)]
    }

    fn marks(&self, object: &Object, _snapshot: &Snapshot) -> Vec<ObjectKey> {
        if &*object.key.name == CLASS { self.initial() } else { Vec::new() }
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        _now: Timestamp,
        _rng: &mut dyn RngCore,
    ) -> Result<Plan, DecodeError> {
        if snapshot.get(key).is_some() {
            return Ok(Plan::default());
        }
        let mut classes = snapshot.list(id::INGRESS_CLASSES, None);
        let has_default = classes.any(|class| select::annotation(class, DEFAULT_CLASS) == Some("true"));
        let annotations = if has_default { json!({}) } else { json!({ DEFAULT_CLASS: "true" }) };
        let body = json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "IngressClass",
            "metadata": { "name": CLASS, "annotations": annotations }, "spec": { "controller": CONTROLLER },
        });
        let create = Command::Create { resource: id::INGRESS_CLASSES, namespace: String::new(), body };
        Ok(Plan { commands: vec![create], again_after: None })
    }
}
