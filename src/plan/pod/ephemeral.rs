//! Ephemeral containers, which a user adds to a running pod. Each runs once and affects neither phase nor readiness.

use k8s_openapi::api::core::v1::{Container, EphemeralContainer, Pod};

/// The pod's ephemeral containers as regular ones, for [`all_slots`](super::containers::all_slots).
///
/// The fields that the API forbids for them, such as probes and restart rules, stay empty.
pub fn containers(pod: &Pod) -> Vec<Container> {
    let convert = |added: &EphemeralContainer| Container {
        name: added.name.clone(),
        image: added.image.clone(),
        image_pull_policy: added.image_pull_policy.clone(),
        command: added.command.clone(),
        args: added.args.clone(),
        working_dir: added.working_dir.clone(),
        env: added.env.clone(),
        env_from: added.env_from.clone(),
        volume_mounts: added.volume_mounts.clone(),
        volume_devices: added.volume_devices.clone(),
        security_context: added.security_context.clone(),
        stdin: added.stdin,
        stdin_once: added.stdin_once,
        tty: added.tty,
        termination_message_path: added.termination_message_path.clone(),
        termination_message_policy: added.termination_message_policy.clone(),
        ..Container::default()
    };
    all(pod).iter().map(convert).collect()
}

/// The entries of `spec.ephemeralContainers`.
pub fn all(pod: &Pod) -> &[EphemeralContainer] {
    pod.spec.as_ref().and_then(|spec| spec.ephemeral_containers.as_deref()).unwrap_or_default()
}

/// The ephemeral container called `name`.
pub fn find<'a>(pod: &'a Pod, name: &str) -> Option<&'a EphemeralContainer> {
    all(pod).iter().find(|added| added.name == name)
}

/// The container whose PID namespace `name` joins. `None` if all containers of the pod share one already.
pub fn pid_target<'a>(pod: &'a Pod, name: &str) -> Option<&'a str> {
    let spec = pod.spec.as_ref()?;
    let is_shared = spec.host_pid == Some(true) || spec.share_process_namespace == Some(true);
    find(pod, name)?.target_container_name.as_deref().filter(|target| !target.is_empty() && !is_shared)
}

/// The names of the volumes that an ephemeral container mounts or uses as a device.
pub fn volume_names(added: &EphemeralContainer) -> impl Iterator<Item = &str> {
    let mounts = added.volume_mounts.iter().flatten().map(|mount| mount.name.as_str());
    mounts.chain(added.volume_devices.iter().flatten().map(|device| device.name.as_str()))
}

/// Whether an ephemeral container uses the volume `name`.
pub fn uses_volume(pod: &Pod, name: &str) -> bool {
    all(pod).iter().flat_map(volume_names).any(|used| used == name)
}
