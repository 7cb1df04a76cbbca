//! Resolves `recursiveReadOnly: IfPossible` for a runtime that lacks the feature.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;

/// Returns the pod with `IfPossible` replaced by `Disabled` unless `is_supported`. Mounts and their status follow from it.
pub fn resolve(mut pod: Arc<Pod>, is_supported: bool) -> Arc<Pod> {
    if !is_supported && let Some(spec) = &mut Arc::make_mut(&mut pod).spec {
        let containers = spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten());
        let ephemeral = spec.ephemeral_containers.iter_mut().flatten().map(|container| &mut container.volume_mounts);
        let mounts = containers.map(|container| &mut container.volume_mounts).chain(ephemeral).flatten().flatten();
        for mount in mounts.filter(|mount| mount.recursive_read_only.as_deref() == Some("IfPossible")) {
            mount.recursive_read_only = Some("Disabled".to_owned());
        }
    }
    pod
}
