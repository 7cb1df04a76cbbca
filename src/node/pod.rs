//! The settings of pods and containers that a runtime applies: namespaces, cgroup values and privileges.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::handler::Handler;
use crate::selinux::SeLinuxOptions;

/// Name of the AppArmor profile `RuntimeDefault`.
pub const DEFAULT_APPARMOR: &str = "shoal-default";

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

/// Runtimes store it, so fields can only be added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SandboxSecurity {
    /// Whether any container of the pod is privileged.
    pub privileged: bool,
    /// The pod's `sysctls`.
    pub sysctls: BTreeMap<String, String>,
}

/// User, privileges and file system of a container, as runtimes take them. Written down by them: fields can be added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Security {
    /// Numeric user; the image's where `None`.
    pub run_as_user: Option<u32>,
    /// Numeric group.
    pub run_as_group: Option<u32>,
    /// `USER[:GROUP]`, by name or number, in place of the image's `USER`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_user: Option<String>,
    /// The mount paths of the volumes that get the image's files if they are empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub copy_up: Vec<PathBuf>,
    /// Refuse to run as user 0.
    pub run_as_non_root: bool,
    /// `fsGroup` and `supplementalGroups`.
    pub supplemental_groups: Vec<u32>,
    /// No groups of the image's user besides (`supplementalGroupsPolicy: Strict`).
    #[serde(default)]
    pub strict_groups: bool,
    /// Every capability, every device.
    pub privileged: bool,
    /// Read-only root file system.
    pub read_only_root: bool,
    /// All of `/proc`, as the container's user may have it (`procMount: Unmasked`).
    #[serde(default)]
    pub unmasked_proc: bool,
    /// `allowPrivilegeEscalation: false`.
    pub no_new_privileges: bool,
    /// Added capabilities: `NET_ADMIN`, ... or `ALL`.
    pub add_capabilities: Vec<String>,
    /// Dropped capabilities.
    pub drop_capabilities: Vec<String>,
    /// Only the system calls of the runtime's default seccomp profile, in place of all.
    #[serde(default)]
    pub seccomp: bool,
    /// A profile of the node's own in its place, in OCI's JSON.
    #[serde(default)]
    pub seccomp_profile: Option<String>,
    /// Name of the AppArmor profile.
    #[serde(default)]
    pub apparmor_profile: Option<String>,
    /// The container's `seLinuxOptions`, or else the pod's.
    #[serde(default)]
    pub selinux: Option<SeLinuxOptions>,
    /// Block volumes that it may open.
    #[serde(default)]
    pub block_devices: Vec<BlockDevice>,
    /// Kernel parameters of the pod.
    pub sysctls: BTreeMap<String, String>,
}

/// Access to a block device.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockDevice {
    /// Major number.
    pub major: u64,
    /// Minor number.
    pub minor: u64,
    /// Whether it may only be read.
    pub read_only: bool,
}

/// The identity that the first process of a container starts with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProcessUser {
    pub uid: i64,
    pub gid: i64,
    pub supplemental_groups: Vec<i64>,
}

/// Values of a control group, as runtimes take them. Zero means: not set. Written down by them: fields can be added.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resources {
    /// Requested CPU in thousandths of a core (weight).
    pub cpu_request_millis: u64,
    /// CPU limit in thousandths of a core (quota).
    pub cpu_limit_millis: u64,
    /// Memory limit in bytes.
    pub memory_limit_bytes: u64,
    /// `oom_score_adj` of a container, -1000..=1000; applied only where it does not lower the inherited value.
    pub oom_score_adj: i32,
    /// The swap that the cgroup may use besides its memory. Not stored if absent, so older releases read the same record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub swap_bytes: Option<u64>,
}

/// Amounts in bytes, by page size in bytes.
pub type HugePages = BTreeMap<u64, u64>;

/// The values for the cgroups of a pod.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResizeTarget {
    /// For the pod's own cgroup.
    pub pod: CgroupSize,
    /// For every running container, by name and attempt.
    pub containers: BTreeMap<(String, u32), CgroupSize>,
}

/// The resizable values of one cgroup. Zero means that the value is not set.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CgroupSize {
    /// Determines the CPU weight.
    pub cpu_request_millis: u64,
    /// Determines the CPU quota.
    pub cpu_limit_millis: u64,
    /// The hard memory limit.
    pub memory_limit_bytes: u64,
}

impl CgroupSize {
    /// The smallest size that contains both.
    #[must_use]
    pub fn covering(self, other: Self) -> Self {
        let limit = |one: u64, other: u64| if one == 0 || other == 0 { 0 } else { one.max(other) };
        Self {
            cpu_request_millis: self.cpu_request_millis.max(other.cpu_request_millis),
            cpu_limit_millis: limit(self.cpu_limit_millis, other.cpu_limit_millis),
            memory_limit_bytes: limit(self.memory_limit_bytes, other.memory_limit_bytes),
        }
    }
}
