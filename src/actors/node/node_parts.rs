//! The parts from which a node is assembled, real or simulated.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::agent::{ImagePuller, parts};
use crate::control::guard::ControllerGuard;
use shoal_api::server::service::RequestLimits;
use shoal_mesh::handle::Mesh;
use shoal_plan::cluster::failure_policy::FailurePolicy;
use shoal_registry::admission::ServiceAddresses;
use shoal_runtime::logs::LogSource;
use shoal_runtime::probe::Prober;
use shoal_runtime::volume::Volumes;
use shoal_runtime::{ContainerRuntime, PodNetwork};
use shoal_store::Store;
use shoal_world::World;

/// What a node is made of.
pub struct NodeParts {
    /// Clock, randomness, disk.
    pub world: World,
    /// The open store.
    pub store: Store,
    /// What is true of the node as a place to run pods.
    pub agent: parts::NodeSettings,
    /// Containers and images.
    pub runtime: Arc<dyn ContainerRuntime>,
    /// Addresses of pods.
    pub network: Arc<dyn PodNetwork>,
    /// Volumes and files of pods.
    pub volumes: Arc<dyn Volumes>,
    /// Probes over the network.
    pub prober: Arc<dyn Prober>,
    /// Pulls of images.
    pub puller: Arc<ImagePuller>,
    /// Logs of containers.
    pub logs: Arc<dyn LogSource>,
    /// Addresses that services are given.
    pub services: ServiceAddresses,
    /// Default tolerations, the restart grace, and which pods are fenced.
    pub failure_policy: FailurePolicy,
    /// The certificate that clients of the API must trust, PEM.
    pub authority_pem: String,
    /// Where pods and others reach the API.
    pub endpoint: SocketAddr,
    /// Bounds of the API.
    pub limits: RequestLimits,
    /// The other nodes; `None` for a node that is alone by design (the simulator's).
    pub mesh: Option<Mesh>,
    /// Decides what the controllers may work on.
    pub guard: Arc<ControllerGuard>,
}
