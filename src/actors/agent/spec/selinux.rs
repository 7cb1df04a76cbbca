//! The agent's part in SELinux: which mounts the runtime relabels, and which CSI volumes are mounted with a label.

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::storage::v1::CSIDriver;

use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::pod::selinux::{self, Relabel};
use shoal_plan::pod::{PodEvent, claims};
use shoal_runtime::volume::NodeVolume;
use shoal_runtime::{ContainerRuntime, Error};
use shoal_view::{Objects, Stored as _};

/// Decides how the pod's volume `name` is relabelled.
pub fn relabel(objects: &dyn Objects, object: &Object, pod: &Pod, name: &str) -> Relabel {
    let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let Some(volume) = volumes.find(|volume| volume.name == name) else { return Relabel::Never };
    // A claim that cannot be read may be a hostPath.
    let source = claims::source(object, volume, &|key| Some(objects.get(key)?.object()));
    source.map_or(Relabel::Never, |source| selinux::relabel(volume, source.as_ref()))
}

/// The label with which the CSI driver is to mount `source`, the pod's volume `name`.
pub fn mount_context(
    objects: &dyn Objects,
    pod: &Pod,
    name: &str,
    source: &NodeVolume,
) -> Result<Option<String>, Error> {
    let driver = objects.get(&ObjectKey::new(id::CSI_DRIVERS, "", &source.driver));
    let driver = driver.and_then(|record| record.object().typed::<CSIDriver>().ok());
    let is_supported = driver.is_some_and(|driver| driver.spec.se_linux_mount == Some(true));
    let has_own_label = source.mount_options.iter().any(|option| option.starts_with("context="));
    if !is_supported || has_own_label || source.block || source.persistent_volume.is_none() {
        return Ok(None);
    }
    let contexts = shoal_runtime::selinux::is_enforcing().then(shoal_runtime::selinux::contexts);
    let Some(Ok(contexts)) = contexts else { return Ok(None) };
    selinux::mount_context(pod, name, &contexts).map_err(Error::Config)
}

/// The warning for a pod whose `seLinuxOptions` cannot be applied on a host that enforces SELinux.
pub fn warning(runtime: &dyn ContainerRuntime, pod: &Pod) -> Option<PodEvent> {
    let cause = selinux::is_requested(pod).then(|| runtime.selinux_problem())??;
    let message = format!("seLinuxOptions are not applied, and the pod runs without SELinux labels: {cause}");
    Some(PodEvent::about("", true, "SELinuxLabelsUnavailable", message))
}
