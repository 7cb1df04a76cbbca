//! The network of pods: traits and values. `network/bridge.rs` connects the pods of one node, `network/routes.rs` leads to
//! those of other nodes; their fakes are in `hollow`.

pub mod balancer;
mod boundary;
pub mod bridge;
pub mod chain;
pub mod firewall;
pub mod host_probe;
pub mod host_ranges;
mod ipam;
mod link;
pub mod netlink_task;
mod options;
mod owner;
pub mod path_test;
pub mod policies;
pub mod routes;
pub mod services;
mod source_check;
mod sysctl;
pub mod wireguard;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use async_trait::async_trait;
use shoal_node::net::boundary::{AttachedPod, Boundary};
use tokio::net::TcpStream;

use super::Error;
use super::userns::UserNamespace;

pub use routes::{PeerRoute, PodRoutes};
pub use shoal_model::{Cidr, IpFamily, IpRanges};
pub use shoal_node::net::Protocol;

/// Gives pods their network.
#[async_trait]
pub trait PodNetwork: Send + Sync + 'static {
    /// Makes (or finds again, after a restart) the pod's pinned namespaces, its address and its host ports.
    ///
    /// # Errors
    /// Where no address is free, a host port is taken, or the kernel refuses.
    async fn attach(&self, pod: &PodAttachment) -> Result<PodAddresses, Error>;

    /// Runs the CNI plugins of an attached pod that has no running sandbox. Returns warnings about their configuration.
    async fn prepare_sandbox(&self, _request: &SandboxNetworkRequest<'_>) -> Result<Vec<String>, Error> {
        Ok(Vec::new())
    }

    /// Moves an attached pod's interface into `namespace`, which a CRI runtime has created. Returns the pod's addresses
    /// with their prefix lengths.
    async fn move_to(&self, pod_uid: &str, _namespace: &std::path::Path) -> Result<Vec<(IpAddr, u8)>, Error> {
        Err(Error::System(format!("this pod network cannot move pod {pod_uid} into another namespace")))
    }

    /// Returns when no service leads anybody to the pod any more, as far as can be waited for.
    async fn leave_services(&self, _pod_uid: &str) {}

    /// Takes all of it away again. Detaching what is not attached is fine.
    ///
    /// # Errors
    /// Where the kernel refuses.
    async fn detach(&self, pod_uid: &str) -> Result<(), Error>;

    /// Puts right what somebody else has done to the network of pods that are attached. To be called now and then.
    ///
    /// # Errors
    /// Where the kernel refuses.
    async fn repair(&self) -> Result<(), Error> {
        Ok(())
    }

    /// The part of [`Self::repair`] that is about nftables; costs next to nothing where those have not changed.
    async fn repair_rules(&self) -> Result<(), Error> {
        Ok(())
    }

    /// The host ports of the attached pods.
    fn host_ports(&self) -> Vec<HostPort> {
        Vec::new()
    }

    /// Pod uids that are attached.
    ///
    /// # Errors
    /// Where the kernel refuses.
    async fn attached(&self) -> Result<Vec<String>, Error>;

    /// The attached pods that have addresses of their own.
    fn attached_pods(&self) -> Vec<AttachedPod> {
        Vec::new()
    }

    /// Enforces `boundary` from now on, also while no node process runs. Established connections are not affected.
    ///
    /// # Errors
    /// If the kernel rejects the rules; the previous ones stay in force.
    async fn set_boundary(&self, _boundary: Boundary) -> Result<(), Error> {
        Ok(())
    }

    /// False if [`Self::set_boundary`] must be called again, because its rules could not be repaired.
    async fn has_boundary(&self) -> bool {
        true
    }

    /// The source and the original destination of the connections that the host has carried recently.
    ///
    /// # Errors
    /// If the conntrack table cannot be read.
    async fn connections(&self) -> Result<BTreeSet<(IpAddr, IpAddr)>, Error> {
        Ok(BTreeSet::new())
    }

    /// Connects to a port that the pod has on its loopback address.
    ///
    /// # Errors
    /// Where the pod is not attached, or nobody listens.
    async fn connect(&self, pod_uid: &str, port: u16) -> Result<TcpStream, Error>;
}

/// A pod to attach.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodAttachment {
    /// Uid of the pod.
    pub pod_uid: String,
    /// Kubernetes namespace of the pod.
    pub namespace: String,
    /// Hostname to set in its UTS namespace.
    pub hostname: String,
    /// The pod uses the node's network: no namespace, no address of its own.
    pub host_network: bool,
    /// The pod uses the node's IPC namespace.
    pub host_ipc: bool,
    /// The pod uses the node's user namespace.
    pub host_users: bool,
    /// Ports of the node that lead to the pod.
    pub host_ports: Vec<HostPort>,
}

/// A pod whose sandbox is about to be created.
#[derive(Debug, Clone)]
pub struct SandboxNetworkRequest<'a> {
    pub uid: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
    pub annotations: &'a BTreeMap<String, String>,
    pub host_ports: Vec<HostPort>,
    pub host_network: bool,
    /// If true, the plugins run later, in [`PodNetwork::move_to`].
    pub runtime_creates_namespace: bool,
}

/// A port of the node that leads to a port of a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostPort {
    /// Address (unspecified for all) and port on the node.
    pub host: SocketAddr,
    /// Port in the pod.
    pub container_port: u16,
    /// Transport.
    pub protocol: Protocol,
}

/// What an attached pod has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodAddresses {
    /// Its addresses, first the primary one; the node's own for `hostNetwork`.
    pub ips: Vec<IpAddr>,
    /// Pinned network namespace; `None` for `hostNetwork`.
    pub network_namespace: Option<PathBuf>,
    /// Pinned IPC namespace; `None` for `hostIPC`.
    pub ipc_namespace: Option<PathBuf>,
    /// Pinned UTS namespace; `None` for `hostNetwork`.
    pub uts_namespace: Option<PathBuf>,
    /// Pinned user namespace; `None` for `hostUsers`.
    pub user_namespace: Option<UserNamespace>,
}
