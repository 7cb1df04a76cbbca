//! Looks up the handler of a pod's RuntimeClass.

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::node::v1::RuntimeClass;

use shoal_kube::Typed;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_runtime::Error;
use shoal_view::Objects;

/// The handler for a new sandbox; `None` if the pod has no class. As with the kubelet, containers in an existing sandbox do
/// not need the class, so they restart after it has been deleted.
pub fn handler(objects: &dyn Objects, pod: &Pod) -> Result<Option<String>, Error> {
    let name = pod.spec.as_ref().and_then(|spec| spec.runtime_class_name.as_deref());
    let Some(name) = name.filter(|name| !name.is_empty()) else { return Ok(None) };
    let record = objects.get(&ObjectKey::new(id::RUNTIME_CLASSES, "", name));
    let record = record.ok_or_else(|| Error::Config(format!("RuntimeClass {name:?} not found")))?;
    let RuntimeClass { handler, .. } =
        Typed::from_json(&record.value).map_err(|error| Error::Config(format!("RuntimeClass {name:?}: {error}")))?;
    Ok(Some(handler))
}
