//! The security settings that a CRI runtime needs when it creates a pod's sandbox, before it sees a container.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};

use super::containers;

/// Runtimes store it, so fields can only be added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SandboxSecurity {
    /// Whether any container of the pod is privileged.
    pub privileged: bool,
    /// The pod's `sysctls`.
    pub sysctls: BTreeMap<String, String>,
}

impl SandboxSecurity {
    pub fn of(pod: &Pod) -> Self {
        let mut contexts = containers::slots(pod).filter_map(|slot| slot.container.security_context.as_ref());
        let sysctls = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref()?.sysctls.as_ref());
        Self {
            privileged: contexts.any(|context| context.privileged == Some(true)),
            sysctls: sysctls.into_iter().flatten().map(|one| (one.name.clone(), one.value.clone())).collect(),
        }
    }
}
