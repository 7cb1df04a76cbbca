//! The pod as every container runtime takes it: namespaces, control group and its values.

use std::path::PathBuf;

use k8s_openapi::api::core::v1::{Pod, PodSpec};

use super::{huge_pages, resources, sandbox_security, selinux};
pub use shoal_node::pod::{PodRuntimeSpec, SandboxAssignment, UserNamespace};

/// Paths of the kernel namespaces that were made for a pod.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PinnedNamespaces {
    /// Network.
    pub network: Option<PathBuf>,
    /// IPC.
    pub ipc: Option<PathBuf>,
    /// Host name.
    pub uts: Option<PathBuf>,
    /// Users.
    pub user: Option<UserNamespace>,
}

/// The spec of `pod`. `None` where a namespace of its own is missing: its containers would get the node's.
pub fn of(pod: &Pod, hostname: String, pinned: PinnedNamespaces) -> Option<PodRuntimeSpec> {
    let asks = |field: fn(&PodSpec) -> Option<bool>| pod.spec.as_ref().and_then(field) == Some(true);
    let network = pinned.network.is_some() || asks(|spec| spec.host_network);
    let ipc = pinned.ipc.is_some() || asks(|spec| spec.host_ipc);
    let user = pinned.user.is_some() || !asks(|spec| spec.host_users.map(|shared| !shared));
    (network && ipc && user).then(|| PodRuntimeSpec {
        pod_uid: pod.metadata.uid.clone().unwrap_or_default(),
        namespace: pod.metadata.namespace.clone().unwrap_or_default(),
        name: pod.metadata.name.clone().unwrap_or_default(),
        hostname,
        network_namespace: pinned.network,
        ipc_namespace: pinned.ipc,
        uts_namespace: pinned.uts,
        user_namespace: pinned.user,
        host_pid: asks(|spec| spec.host_pid),
        share_processes: asks(|spec| spec.share_process_namespace),
        process_namespace: None,
        security: sandbox_security::of(pod),
        handler: None,
        selinux: selinux::of_pod(pod),
        assigned: SandboxAssignment::default(),
        cgroup: resources::cgroup(pod),
        resources: resources::of_pod(pod),
        huge_pages: huge_pages::of_pod(pod),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_pods_that_ask_get_the_nodes_namespaces() {
        let accepted = |host_network: bool, host_ipc: bool, pinned: PinnedNamespaces| {
            let pod = json!({ "spec": { "containers": [], "hostNetwork": host_network, "hostIPC": host_ipc } });
            of(&serde_json::from_value(pod).unwrap(), String::new(), pinned).is_some()
        };
        let none = PinnedNamespaces::default;
        assert!(accepted(true, true, none()));
        assert!(!accepted(true, false, none()) && !accepted(false, true, none()));
        assert!(accepted(false, true, PinnedNamespaces { network: Some("/net".into()), ..none() }));
        let pod = json!({ "spec": { "containers": [], "hostNetwork": true, "hostIPC": true, "hostUsers": false } });
        assert_eq!(of(&serde_json::from_value(pod).unwrap(), String::new(), none()), None);
    }
}
