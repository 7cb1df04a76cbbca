//! Warns about a Service's `targetPort` that none of its pods declares, if they declare any port.
//!
//! The pod templates of workloads count too, because a manifest changes a Service before the new pods exist.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{ContainerPort, Pod, PodSpec, PodTemplateSpec};
use serde_json::{Map, Value};

use super::cluster_settings::is_cluster_admin;
use super::plugin::Admission;
use super::request::{AdmissionRequest, Operation};
use shoal_kube::json::{at, list, text};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_plan::Snapshot;
use shoal_plan::rights::{Access, Rights};
use shoal_view::ObjectCache;

/// Objects that one write may decode. With more, there is no warning.
const MAX_OBJECTS: usize = 256;
/// Distinct ports that are compared. With more, there is no warning.
const MAX_PORTS: usize = 64;

/// The admission plugin. It rejects nothing.
pub struct TargetPortWarning {
    /// The pods, workloads, roles and bindings.
    pub objects: Arc<ObjectCache>,
}

#[async_trait]
impl Admission for TargetPortWarning {
    fn name(&self) -> &'static str {
        "TargetPortWarning"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        request.resource.id == id::SERVICES
            && request.subresource.is_none()
            && matches!(request.operation, Operation::Create | Operation::Update)
            && !request.identity.is_controller()
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        let selector = at(object, "/spec/selector").as_object().filter(|selector| !selector.is_empty());
        let Some(selector) = selector.filter(|_| text(object, "/spec/type") != "ExternalName") else { return Ok(()) };
        let snapshot = self.objects.snapshot();
        let AdmissionRequest { identity, namespace, .. } = *request;
        // The warning shows a part of the pods.
        let access = Access::Object { verb: "list", group: "", resource: "pods", subresource: "", namespace, name: "" };
        let may_list_pods = is_cluster_admin(&self.objects, identity)
            || snapshot.projection::<Rights>().allow(&identity.user, identity.each_group(), access);
        if may_list_pods && let Some(declared) = declared_ports(&snapshot, namespace, selector) {
            let ports = list(object, "/spec/ports").iter().enumerate();
            ports.filter_map(|(index, port)| warning(index, port, &declared)).for_each(|one| request.warnings.add(one));
        }
        Ok(())
    }
}

/// The ports of the selected pods and templates. `None` if there are none, or they are not all known.
fn declared_ports(snapshot: &Snapshot, namespace: &str, selector: &Map<String, Value>) -> Option<Vec<ContainerPort>> {
    let is_selected = |labels: Option<&BTreeMap<String, String>>| {
        labels.is_some_and(|labels| {
            selector.iter().all(|(key, value)| labels.get(key).map(String::as_str) == value.as_str())
        })
    };
    let pods = snapshot.list(id::PODS, Some(namespace)).filter(|pod| is_selected(pod.meta.labels.as_ref()));
    let workloads = [id::DEPLOYMENTS, id::STATEFUL_SETS, id::DAEMON_SETS];
    let workloads = workloads.into_iter().flat_map(|resource| snapshot.list(resource, Some(namespace)));
    let objects: Vec<_> = workloads.chain(pods).take(MAX_OBJECTS + 1).collect();
    if objects.len() > MAX_OBJECTS {
        return None;
    }
    let mut declared = Vec::new();
    for object in objects {
        for port in ports_of(object, &is_selected)? {
            if declared.len() <= MAX_PORTS && !declared.contains(&port) {
                declared.push(port);
            }
        }
    }
    (1..=MAX_PORTS).contains(&declared.len()).then_some(declared)
}

/// The ports of a pod, or of a workload's template if that is selected. `None` if the object is unreadable.
fn ports_of(
    object: &Object,
    is_selected: &dyn Fn(Option<&BTreeMap<String, String>>) -> bool,
) -> Option<Vec<ContainerPort>> {
    let of_spec = |spec: &PodSpec| -> Vec<ContainerPort> {
        let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
        containers.flat_map(|container| container.ports.iter().flatten()).cloned().collect()
    };
    let of_template = |template: &PodTemplateSpec| {
        let labels = template.metadata.as_ref().and_then(|metadata| metadata.labels.as_ref());
        template.spec.as_ref().filter(|_| is_selected(labels)).map_or_default(of_spec)
    };
    Some(if object.key.is(id::PODS) {
        of_spec(object.view::<Pod>().ok()?.spec.as_ref()?)
    } else if object.key.is(id::DEPLOYMENTS) {
        of_template(&object.view::<Deployment>().ok()?.spec.template)
    } else if object.key.is(id::STATEFUL_SETS) {
        of_template(&object.view::<StatefulSet>().ok()?.spec.template)
    } else {
        of_template(&object.view::<DaemonSet>().ok()?.spec.template)
    })
}

fn warning(index: usize, port: &Value, declared: &[ContainerPort]) -> Option<String> {
    let target = at(port, "/targetPort");
    let is_target = |one: &ContainerPort| match target.as_str() {
        Some(name) => one.name.as_deref() == Some(name),
        None => target.as_i64() == Some(i64::from(one.container_port)),
    };
    if declared.iter().any(is_target) {
        return None;
    }
    let describe = |one: &ContainerPort| match &one.name {
        Some(name) => format!("{} ({name})", one.container_port),
        None => one.container_port.to_string(),
    };
    let declared = declared.iter().map(describe).collect::<Vec<_>>().join(", ");
    Some(format!("spec.ports[{index}].targetPort: no selected pod declares port {target}; the pods declare {declared}"))
}
