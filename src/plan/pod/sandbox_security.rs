//! The security settings that a CRI runtime needs when it creates a pod's sandbox, before it sees a container.

use k8s_openapi::api::core::v1::Pod;

use super::containers;
use shoal_model::CollectTree as _;
pub use shoal_node::pod::SandboxSecurity;

/// The settings of `pod`.
pub fn of(pod: &Pod) -> SandboxSecurity {
    let mut contexts = containers::slots(pod).filter_map(|slot| slot.container.security_context.as_ref());
    let sysctls = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref()?.sysctls.as_ref());
    SandboxSecurity {
        privileged: contexts.any(|context| context.privileged == Some(true)),
        sysctls: sysctls.into_iter().flatten().map(|one| (one.name.clone(), one.value.clone())).collect_tree(),
    }
}
