//! The node's settings, and its view of the quorum.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use super::slots::Slots;
use crate::settings::Reserves;
use shoal_model::Revision;
use shoal_plan::cluster::fencing::lease::NodeStanding;
use shoal_runtime::machine::MachineNames;
use shoal_store::Store;

/// Containers that are made or started at the same time on one node; more wait.
const MAX_STARTS: usize = 8;
/// How long one of them keeps others waiting: a volume whose server is gone may hold it for ever.
const START_TIME: Duration = Duration::from_secs(30);

/// Room for containers that start.
pub fn starts() -> Arc<Slots> {
    Arc::new(Slots::new(MAX_STARTS, START_TIME))
}

/// What is true of the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeSettings {
    /// Its name.
    pub name: String,
    /// Its addresses, the primary one first.
    pub ips: Vec<IpAddr>,
    /// Port of its API.
    pub api_port: u16,
    /// The kubelet port that it has bound; 0 if none.
    pub kubelet_port: u16,
    /// Where other nodes reach it, best first.
    pub mesh: Vec<SocketAddr>,
    /// Addresses of its pods, e.g. `10.244.0.0/24`.
    pub pod_cidr: String,
    /// Who initialises the node and owns its addresses.
    pub cloud: shoal_plan::cluster::cloud::CloudProvider,
    /// Labels besides those that every node has.
    pub labels: BTreeMap<String, String>,
    /// Whether it registers as one that holds no replica.
    pub barred: bool,
    /// The labels and taints that it registers with.
    pub initial: shoal_plan::cluster::registration::initial::InitialNodeConfig,
    /// The machine.
    pub machine: MachineFacts,
    /// Directory of pods' logs.
    pub log_root: PathBuf,
    /// Address of the cluster DNS; `None` where there is none (pods then use the node's servers).
    pub cluster_dns: Option<IpAddr>,
    /// `cluster.local`.
    pub cluster_domain: String,
    /// What the machine itself resolves names with.
    pub names: MachineNames,
    /// Directory of the node's own seccomp profiles, which pods name by their paths in it.
    pub seccomp_profiles: PathBuf,
    /// Most pods.
    pub max_pods: u32,
    /// The swap that Burstable pods share; zero without `LimitedSwap`.
    pub swap_bytes: u64,
    /// Whether containers that say nothing about seccomp get the default profile.
    pub seccomp_default: bool,
    /// Kernel parameters that pods may set beside the safe ones.
    pub allowed_sysctls: Vec<String>,
    /// Where CDI files are, and which of their devices the node offers.
    pub devices: shoal_plan::devices::DeviceSettings,
    /// What pods leave the machine.
    pub reserves: Reserves,
    /// After how much silence the quorum decides on a node's death (`plan::liveness`); the same on all.
    pub decide_after: Duration,
}

/// What the node's machine is.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MachineFacts {
    /// Cores.
    pub cpus: u64,
    /// Bytes of memory.
    pub memory_bytes: u64,
    /// The bytes of its huge page pools, by page size.
    pub huge_pages: shoal_plan::pod::huge_pages::HugePages,
    /// Bytes of the file system that pods write to.
    pub disk_bytes: u64,
    /// Of `nodeInfo`.
    pub machine_id: String,
    /// Of `nodeInfo`.
    pub system_uuid: String,
    /// Of `nodeInfo`.
    pub boot_id: String,
    /// Of `nodeInfo`.
    pub kernel_version: String,
    /// Of `nodeInfo`, e.g. `Debian GNU/Linux 12 (bookworm)`.
    pub os_image: String,
    /// As Go spells it: `amd64`, `arm64`.
    pub architecture: String,
    /// Whether containers can be confined by AppArmor.
    pub apparmor: bool,
    /// Whether the kernel has loaded an SELinux policy.
    pub selinux: bool,
    /// Whether kernel and runtime can give pods user namespaces.
    pub user_namespaces: bool,
}

/// Whoever can say that this node has not been given up.
#[async_trait]
pub trait Quorum: Send + Sync + 'static {
    /// Asks who leads; true once the answer is here, and with it everything that was committed before. May take seconds
    /// where nobody answers. Cancel-safe.
    async fn answers(&self) -> bool;

    /// Requests this node's standing from the leader, without using the local store. `None` if the leader is unknown,
    /// does not respond, or does not support the request. Cancel-safe.
    async fn standing(&self) -> Option<LeaderResponse> {
        None
    }

    /// Waits until the local store has applied the revision of a [`LeaderResponse`]; false after a timeout.
    async fn wait_until_applied(&self, _revision: Revision) -> bool {
        true
    }

    /// Whether this node is the only voter. No other node can declare it then.
    fn is_sole_voter(&self) -> bool {
        false
    }
}

/// The leader's response to [`Quorum::standing`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderResponse {
    /// The standing of the requesting node.
    pub standing: NodeStanding,
    /// The leader's revision at the time of the response.
    pub revision: Revision,
}

#[async_trait]
impl Quorum for Store {
    async fn answers(&self) -> bool {
        self.barrier().await.is_ok()
    }

    fn is_sole_voter(&self) -> bool {
        self.stays_sole_voter()
    }
}

impl NodeSettings {
    /// The machine's resources without the reserves, as the Node's status shows them.
    pub fn allocatable(&self) -> shoal_plan::pod::fields::NodeAllocatable {
        let Self { machine, reserves, .. } = self;
        let reserved = [reserves.memory_bytes, reserves.least_free_memory, machine.huge_pages.values().sum()];
        shoal_plan::pod::fields::NodeAllocatable {
            cpu_millis: (machine.cpus * 1000).saturating_sub(reserves.cpu_millis),
            memory_bytes: reserved.into_iter().fold(machine.memory_bytes, u64::saturating_sub),
            disk_bytes: machine.disk_bytes,
        }
    }
}
