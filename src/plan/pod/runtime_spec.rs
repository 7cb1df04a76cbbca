//! The pod as every container runtime takes it: namespaces, control group and its values.

use std::path::PathBuf;

use k8s_openapi::api::core::v1::{Pod, PodSpec};
use serde::{Deserialize, Serialize};

use super::handler::Handler;
use super::huge_pages::{self, HugePages};
use super::resources::{self, Resources};
use super::sandbox_security::SandboxSecurity;
use super::selinux::{self, SeLinuxOptions};

/// What the containers of a pod share. Written down by runtimes: fields can be added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodRuntimeSpec {
    /// Uid of the pod.
    pub pod_uid: String,
    /// Namespace of the pod.
    pub namespace: String,
    /// Name of the pod.
    pub name: String,
    /// Hostname inside; at most 63 bytes.
    pub hostname: String,
    /// Pinned namespaces; `None` means the node's own (`hostNetwork`, `hostIPC`).
    pub network_namespace: Option<PathBuf>,
    /// Pinned IPC namespace.
    pub ipc_namespace: Option<PathBuf>,
    /// Pinned UTS namespace.
    pub uts_namespace: Option<PathBuf>,
    /// Owner of the other namespaces; `None` means the node's own (`hostUsers`).
    #[serde(default)]
    pub user_namespace: Option<UserNamespace>,
    /// Use the node's PID namespace (`hostPID`).
    pub host_pid: bool,
    /// Its containers see each other's processes (`shareProcessNamespace`).
    #[serde(default)]
    pub share_processes: bool,
    /// Where that is so, the namespace that they have. For runtimes: whoever asks for a sandbox leaves it empty.
    #[serde(default)]
    pub process_namespace: Option<PathBuf>,
    /// For CRI runtimes. The others take these settings from each container.
    #[serde(default)]
    pub security: SandboxSecurity,
    /// The handler of the pod's RuntimeClass. It is looked up only to create the sandbox; a container's spec may lack it.
    #[serde(default)]
    pub handler: Option<String>,
    /// The pod's `seLinuxOptions`.
    #[serde(default)]
    pub selinux: Option<SeLinuxOptions>,
    /// Set by the runtime; callers leave it empty.
    #[serde(default)]
    pub assigned: SandboxAssignment,
    /// The pod's cgroup, below the node's root for pods, e.g. `burstable/pod<uid>`.
    pub cgroup: String,
    /// Its values.
    #[serde(default)]
    pub resources: Resources,
    /// Its hugetlb limits. A page size without an entry is not limited.
    #[serde(default)]
    pub huge_pages: HugePages,
}

/// What a runtime chooses when it creates a sandbox. Later containers get the same, even if the node's settings change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SandboxAssignment {
    /// `None` for the default handler.
    pub handler: Option<Handler>,
    /// The pod's MCS level; `None` if its containers get no SELinux labels.
    pub selinux_level: Option<String>,
}

/// The user namespace of a pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserNamespace {
    /// Where it is pinned.
    pub path: PathBuf,
    /// The user and group id that its root has on the machine.
    pub first_id: u32,
}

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

impl PodRuntimeSpec {
    /// The spec of `pod`. `None` where a namespace of its own is missing: its containers would get the node's.
    pub fn of(pod: &Pod, hostname: String, pinned: PinnedNamespaces) -> Option<Self> {
        let asks = |field: fn(&PodSpec) -> Option<bool>| pod.spec.as_ref().and_then(field) == Some(true);
        let network = pinned.network.is_some() || asks(|spec| spec.host_network);
        let ipc = pinned.ipc.is_some() || asks(|spec| spec.host_ipc);
        let user = pinned.user.is_some() || !asks(|spec| spec.host_users.map(|shared| !shared));
        (network && ipc && user).then(|| Self {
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
            security: SandboxSecurity::of(pod),
            handler: None,
            selinux: selinux::of_pod(pod),
            assigned: SandboxAssignment::default(),
            cgroup: resources::cgroup(pod),
            resources: resources::of_pod(pod),
            huge_pages: huge_pages::of_pod(pod),
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_pods_that_ask_get_the_nodes_namespaces() {
        let accepted = |host_network: bool, host_ipc: bool, pinned: PinnedNamespaces| {
            let pod = json!({ "spec": { "containers": [], "hostNetwork": host_network, "hostIPC": host_ipc } });
            PodRuntimeSpec::of(&serde_json::from_value(pod).unwrap(), String::new(), pinned).is_some()
        };
        let none = PinnedNamespaces::default;
        assert!(accepted(true, true, none()));
        assert!(!accepted(true, false, none()) && !accepted(false, true, none()));
        assert!(accepted(false, true, PinnedNamespaces { network: Some("/net".into()), ..none() }));
        let pod = json!({ "spec": { "containers": [], "hostNetwork": true, "hostIPC": true, "hostUsers": false } });
        assert_eq!(PodRuntimeSpec::of(&serde_json::from_value(pod).unwrap(), String::new(), none()), None);
    }
}
