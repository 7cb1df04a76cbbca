//! What a node is started with: plain values; `cli::settings` reads them from files, environment and flags.

mod layers;
mod live;
mod recovery;
mod secret;
pub mod sync;
mod wireguard;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

pub use layers::{LayeredSettings, LocalLayer, LocalValue, SavedSettings, SettingsSchema};
pub use live::{LiveSettings, LiveSlot};
pub use recovery::{BackupSettings, UndoSettings};
pub use secret::Secret;
use shoal_api::audit::AuditSettings;
use shoal_api::auth_webhooks::ReviewSettings;
use shoal_api::credentials::oidc::OidcSettings;
use shoal_mesh::links::LinkSettings;
use shoal_mesh::membership::MembershipSettings;
use shoal_model::{Cidr, IpFamily, IpRanges};
use shoal_plan::cluster::cloud::CloudProvider;
use shoal_plan::cluster::failure_policy::FailurePolicy;
use shoal_plan::cluster::quorum::QuorumPolicy;
pub use shoal_plan::net::proxy_settings::{AcmeSettings, IngressSettings};
use shoal_plan::net::routes::paths::Routing;
pub use shoal_runtime::images::registry::RegistrySettings;
use shoal_runtime::network::bridge::TrafficOptions;
pub use wireguard::WireGuardSettings;

/// Everything a node must be told.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeSettings {
    /// Directory of all that must survive a restart: `pki/`, the store, images, pods.
    pub data: PathBuf,
    /// Directory of what lives only while the machine is up: pinned namespaces, sockets.
    pub run: PathBuf,
    /// Where the API listens, on TCP and UDP.
    pub listen: SocketAddr,
    /// Name of the node: a DNS label.
    pub name: String,
    /// Address by which others reach the node (`InternalIP`).
    pub address: IpAddr,
    /// Its address of the other family, where it has one; used where pods have that family.
    pub other_address: Option<IpAddr>,
    /// Which runtime runs containers.
    pub runtime: RuntimeKind,
    /// Socket of the containerd daemon.
    pub containerd_socket: PathBuf,
    /// The CRI runtime.
    pub cri: shoal_runtime::cri::CriSettings,
    /// Chained CNI plugins.
    pub cni: shoal_runtime::network::chain::CniSettings,
    /// RuntimeClass handlers and SELinux.
    pub sandboxes: shoal_runtime::assignment::SandboxSettings,
    /// DNS domain of the cluster.
    pub cluster_domain: String,
    /// Pod network.
    pub network: NetworkSettings,
    /// Requests from outside.
    pub ingress: IngressSettings,
    /// Automatic certificates.
    pub acme: AcmeSettings,
    /// The `log` settings, for the edge process.
    pub edge_log: crate::edge_process::LogOptions,
    /// `shoal up --no-controllers`. It is no setting, so that it cannot outlast the repair.
    pub no_controllers: bool,
    /// `shoal sandbox --no-controllers`: only the controllers that the API needs run.
    pub api_only: bool,
    /// Who else there is, and what they are told.
    pub mesh: MeshSettings,
    /// The quorum, the control actors, and what follows a node's death.
    pub control: ControlSettings,
    /// Store.
    pub store: StoreSettings,
    /// Backups on a schedule.
    pub backup: BackupSettings,
    /// The directory of manifests to apply: absolute, or relative to the data directory. Empty for none.
    pub manifests: PathBuf,
    /// The limit of the usage history. 0 turns it off.
    pub history_max_bytes: u64,
    /// The limit of the pushed images of each namespace.
    pub pushed_limit_bytes: u64,
    /// The undo history and the volume trash.
    pub undo: UndoSettings,
    /// `shoal upgrade` and the feature level.
    pub upgrade: crate::upgrade::settings::UpgradeSettings,
    /// API server.
    pub api: ApiSettings,
    /// The node as a place to run pods.
    pub agent: AgentSettings,
    /// Names that this binary answers to in the built-in image (`sh`, ...).
    pub programs: &'static [&'static str],
    /// Image registries.
    pub registries: RegistrySettings,
    /// Others who say who somebody is.
    pub oidc: Vec<OidcSettings>,
    /// The labels and taints that the node registers with.
    pub registration: shoal_plan::cluster::registration::initial::InitialNodeConfig,
    /// The defaults and exemptions of Pod Security.
    pub pod_security: shoal_policy::pod_security::PodSecurityConfig,
    /// See [`NodeSettings::live`].
    pub live: LiveSlot,
    /// The values from files, the environment and flags.
    pub local: LocalLayer,
}

/// Which runtime runs containers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RuntimeKind {
    /// containerd where its socket answers, else embedded.
    Auto,
    /// The containerd daemon.
    Containerd,
    /// A runtime that serves CRI.
    Cri,
    /// The built-in OCI runtime.
    Embedded,
    /// Pretended containers.
    Hollow,
}

/// Most that `mesh.patience` delays news of many that join: routes to their pods wait for them.
const MAX_JOURNAL_PATIENCE: u32 = 8;

/// The node as a member of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MeshSettings {
    /// Members to join through, `host:port` each; empty for a node that founds a cluster or is a member already.
    pub join: Vec<String>,
    /// What a joining node shows to be let in.
    pub token: Option<Secret>,
    /// Failure domain that the node tells; empty where it has none.
    pub zone: String,
    /// How long the node's certificates are good for; they renew themselves long before.
    pub certificate_lifetime: Duration,
    /// Most nodes that this one probes and gossips with.
    pub peers: usize,
    /// By how much the times are multiplied after which it asks a node, looks for a relay, suspects it, and takes it for dead.
    pub patience: u32,
    /// Where others dial this node, best first; never empty.
    pub advertise: Vec<SocketAddr>,
}

impl MeshSettings {
    /// Those of connections.
    pub fn links(&self) -> LinkSettings {
        let usual = LinkSettings::default();
        LinkSettings {
            dial_within: usual.dial_within * self.patience,
            patience: self.patience,
            peers: self.peers,
            ..usual
        }
    }

    /// Those of gossip.
    pub fn membership(&self) -> MembershipSettings {
        let usual = MembershipSettings::default();
        MembershipSettings {
            peers: self.peers,
            probe_period: usual.probe_period * self.patience,
            successor_period: usual.successor_period * self.patience,
            sync_period: usual.sync_period * self.patience,
            journal_each: usual.journal_each * self.patience.min(MAX_JOURNAL_PATIENCE),
            probe_again: usual.probe_again * self.patience,
            suspect_after: usual.suspect_after * self.patience,
            suspect_again: usual.suspect_again * self.patience,
            dead_after: usual.dead_after * self.patience,
            ..usual
        }
    }
}

/// Pod network of the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkSettings {
    /// Pod addresses of this node, where the settings fix them; a member gets them assigned otherwise.
    pub pod_cidr: Option<IpRanges>,
    /// Pod addresses of the cluster, which those of its nodes are cut from.
    pub cluster_cidr: IpRanges,
    /// Prefix of the pod addresses that a node is assigned.
    pub node_prefix: NodePrefixes,
    /// Who provides load balancers, node addresses and routes.
    pub cloud: CloudProvider,
    /// UDP port of VXLAN, between nodes that share no link.
    pub vxlan_port: u16,
    /// How pods of nodes on the same link are reached.
    pub routing: Routing,
    /// Ranges from which VXLAN is accepted in addition to the members' addresses.
    pub vxlan_sources: Vec<Cidr>,
    /// Outside networks that may open connections to the pod and Service ranges.
    pub routed_from: Vec<Cidr>,
    /// Namespaces whose pods may send from any address.
    pub source_check_exempt: Vec<String>,
    /// Whether rules for pod traffic are added to the host's firewall.
    pub open_firewall: bool,
    /// Service addresses of the cluster.
    pub service_cidr: IpRanges,
    /// Address of the cluster's DNS, where the settings fix it.
    pub cluster_dns: Option<IpAddr>,
    /// Addresses for services of type `LoadBalancer`; none where nodes answer at their own.
    pub load_balancer_pools: Vec<Cidr>,
    /// How long a pod that ends waits until no node leads anybody to it.
    pub drain_wait: Duration,
    /// Name of the bridge; at most 15 bytes.
    pub bridge: String,
    /// Name of the nftables table.
    pub nft_table: String,
    /// MTU of pod interfaces in bytes; 0 for that of the way out.
    pub mtu: u32,
    /// The encryption of pod traffic between nodes.
    pub wireguard: WireGuardSettings,
}

impl NetworkSettings {
    /// The settings for pod traffic, combined with what the cloud provider implies.
    pub fn traffic(&self) -> TrafficOptions {
        let routing = match (self.cloud, self.routing) {
            (CloudProvider::ExternalWithRoutes, _) => None,
            // Clouds drop packets with addresses that they do not route.
            (CloudProvider::External, Routing::Auto) => Some(Routing::Tunnel),
            (_, routing) => Some(routing),
        };
        TrafficOptions {
            routing,
            vxlan_port: self.vxlan_port,
            vxlan_sources: self.vxlan_sources.clone(),
            source_check_exempt: self.source_check_exempt.clone(),
            open_firewall: self.open_firewall,
            kubelet_port: None,
        }
    }

    /// Address of the cluster's DNS, given the addresses of services: the tenth, where there are so many.
    pub fn dns_address(&self, services: IpRanges) -> Option<IpAddr> {
        let services = services.primary();
        self.cluster_dns.or_else(|| services.nth(10)).or_else(|| services.nth(2))
    }

    /// Pod addresses of a node that nobody assigned any: those of the settings, else the first of the cluster's.
    pub fn own_pod_cidr(&self) -> IpRanges {
        self.cluster_cidr.replace(|cluster| {
            let fixed = self.pod_cidr.and_then(|own| own.of(cluster.family()));
            fixed.or_else(|| Cidr::new(cluster.network(), self.node_prefix.of(cluster.family())))
        })
    }

    /// Pod addresses of the cluster as a node with the ranges `own` sees them: those of the settings, else those that the cluster
    /// was founded with, or, where both put the node elsewhere, its own alone.
    pub fn cluster_range(&self, own: IpRanges, founded: IpRanges) -> IpRanges {
        own.replace(|own| self.cluster_cidr.iter().chain(founded.iter()).find(|all| all.contains(own.network())))
    }
}

/// Prefix lengths of the ranges that a node is assigned.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NodePrefixes {
    /// For IPv4.
    pub v4: u8,
    /// For IPv6.
    pub v6: u8,
}

impl NodePrefixes {
    /// That of a family.
    pub fn of(self, family: IpFamily) -> u8 {
        if family == IpFamily::V4 { self.v4 } else { self.v6 }
    }
}

/// The quorum, the control actors, and what follows a node's death. Those of the node that leads count.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ControlSettings {
    /// Most voters: 1, 3 or 5.
    pub voters_max: u8,
    /// Most replicas that do not vote.
    pub standbys: u8,
    /// Whether this node may hold a replica; counts when it joins.
    pub eligible: bool,
    /// How long a voter is dead before another node votes instead.
    pub replace_after: Duration,
    /// How long a standby is absent before a worker replaces it. Equals `replace_after` if that is set explicitly.
    pub replace_standby_after: Duration,
    /// Within which a node that has died is declared dead. Must be the same on every node: see `plan::fencing`.
    pub declare_after: Duration,
    /// Default toleration of fenced pods and of stateless ReplicaSet and ReplicationController pods.
    pub default_toleration: Duration,
    /// Default toleration of all other pods.
    pub eviction_toleration: Duration,
    /// How long a node whose edge process responds may be without its node process.
    pub restart_grace: Duration,
    /// Whether StatefulSet pods and pods with an attached single-node volume are fenced.
    pub fence_stateful_pods: bool,
    /// Whether an eviction from a cordoned node waits for the pod's replacement.
    pub replace_before_eviction: bool,
    /// A leader whose syncs take longer than this (99 of 100) hands over.
    pub slow_disk: Duration,
}

impl ControlSettings {
    /// The settings of the failure policy.
    pub fn failure_policy(&self) -> FailurePolicy {
        let Self { default_toleration, eviction_toleration, restart_grace, fence_stateful_pods, .. } = *self;
        FailurePolicy { default_toleration, eviction_toleration, restart_grace, fence_stateful_pods }
    }

    /// What they say of the voters.
    pub fn quorum(&self) -> QuorumPolicy {
        QuorumPolicy { voters_max: usize::from(self.voters_max), replace_after: self.replace_after }
    }
}

/// Store of the node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoreSettings {
    /// How long old revisions stay readable.
    pub history: Duration,
    /// Bytes of log after which what it changed is written to the table and the log cut.
    pub snapshot_bytes: u64,
    /// Bytes of objects that are kept in memory of those that need not be.
    pub cache: u64,
    /// The keys that Secrets are encrypted with; absolute, or within the data directory.
    pub key_file: PathBuf,
    /// After which they are replaced.
    pub key_lifetime: Duration,
    /// How long an event is kept after it was last written.
    pub events_keep: Duration,
    /// Bytes of all events; beyond them the oldest go.
    pub events_max_bytes: u64,
}

/// API server of the node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ApiSettings {
    /// The floating address of the API, if the cluster has one.
    pub address: Option<IpAddr>,
    /// Additional DNS names and IP addresses for the API's certificate.
    pub tls_sans: Vec<String>,
    /// Requests (streams not counted) that are worked on at once; further ones get 429.
    pub max_in_flight: usize,
    /// Bytes of objects in protobuf that are remembered.
    pub protobuf_cache: usize,
    /// Whether `/ui` is served, and proxied pages are sandboxed.
    pub is_dashboard_enabled: bool,
    /// The audit log.
    pub audit: AuditSettings,
    /// The export of traces.
    pub tracing: shoal_api::otlp::TracingSettings,
    /// The `authn.webhook` settings.
    pub authentication_webhook: ReviewSettings,
    /// The `authz.webhook` settings.
    pub authorization_webhook: ReviewSettings,
}

/// The node as a place to run pods.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentSettings {
    /// Pods that fit on the node.
    pub max_pods: u32,
    /// Whether Burstable pods may use swap.
    pub limited_swap: bool,
    /// The port of the kubelet pages; 0 disables it.
    pub kubelet_port: u16,
    /// Images that are pulled at once.
    pub parallel_pulls: usize,
    /// Whether containers that say nothing about seccomp get the default profile.
    pub seccomp_default: bool,
    /// Kernel parameters that pods may set beside the safe ones; what ends with `*` stands for all that begin so.
    pub allowed_sysctls: Vec<String>,
    /// Where CDI files are, and which of their devices the node offers.
    pub devices: shoal_plan::devices::DeviceSettings,
    /// How long all pods together may take to end when the machine shuts down; zero: they are not ended.
    pub shutdown_grace: Duration,
    /// What pods leave the machine.
    pub reserves: Reserves,
    /// The directory of static pods: absolute, or relative to the data directory. Empty for none.
    pub static_pods: PathBuf,
    /// The limits for the logs of deleted pods.
    pub deleted_logs: shoal_plan::pod::deleted_logs::LogRetention,
}

/// What pods leave the machine they run on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Reserves {
    /// Percent of the disk's bytes and files that must be free: with less, pods are evicted. 0: none are.
    pub least_free_disk: u64,
    /// Bytes of memory that must be free: with less, pods are evicted. 0: none are.
    pub least_free_memory: u64,
    /// Bytes of memory that pods never get.
    pub memory_bytes: u64,
    /// Thousandths of a core that are not offered to pods.
    pub cpu_millis: u64,
}
