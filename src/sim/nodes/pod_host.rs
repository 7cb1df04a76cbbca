//! What pods need of a simulated machine: containers, images, addresses, volumes.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub use super::users::IMAGE;
use crate::cluster::run::ClusterOptions;
use crate::holdings::{self, Holding, LOG_ROOT};
use crate::mesh::net::Slot;
use crate::mesh::time::{NodeClock, SteadyClock};
use crate::outages::OutageScenario;
use crate::storage::StorageScenario;
use shoal_actors::agent::ImagePuller;
use shoal_actors::agent::parts::{MachineFacts as Facts, NodeSettings};
use shoal_actors::node::NodeParts;
use shoal_actors::settings::Reserves;
use shoal_api::server::service::RequestLimits;
use shoal_mesh::handle::Mesh;
use shoal_plan::cluster::failure_policy::FailurePolicy;
use shoal_plan::cluster::liveness::decide_after;
use shoal_registry::admission::ServiceAddresses;
use shoal_runtime::hollow::{Hollow, HollowMachine, HollowNetwork, MachineOptions, MemoryLogs};
use shoal_runtime::machine::MachineNames;
use shoal_runtime::probe::HollowProber;
use shoal_runtime::volume::HollowVolumes;
use shoal_store::Store;
use shoal_world::World;
use shoal_world::disk::sim::SimDisk;
use shoal_world::entropy::SeededEntropy;

/// Within which a node that has died is declared dead; the same on every node.
pub const DECLARE_AFTER: Duration = Duration::from_secs(3);
/// How long pods that say nothing stay on a node that was declared dead.
pub const TOLERATION: Duration = Duration::from_secs(5);
/// Images that are pulled at the same time.
const PULLS: usize = 4;

/// The part of a machine that pods see. It survives its node's process as long as the power does not go. Cheap to clone.
#[derive(Clone)]
pub struct PodHost {
    /// Whether its users have volumes.
    pub storage: Option<StorageScenario>,
    /// Whether scripted outages run, during which users change nothing.
    pub outages: Option<OutageScenario>,
    slot: Slot,
    machine: Arc<HollowMachine>,
    volumes: Arc<HollowVolumes>,
}

impl PodHost {
    /// A machine on which nothing runs yet; `seed` decides how long things take on it.
    pub fn new(slot: Slot, seed: u64, clock: Arc<NodeClock>, run: &ClusterOptions) -> Self {
        let spread = |most: u64| (Duration::from_millis(1), Duration::from_millis(most));
        let options = MachineOptions {
            pull_latency: spread(500),
            create_latency: spread(50),
            start_latency: spread(100),
            pod_cidr: (Ipv4Addr::new(10, 244, third(slot), 0), 24),
            images: vec![IMAGE.into()],
            ..MachineOptions::default()
        };
        // The pretended machine writes no files.
        let disk = SimDisk::new(seed).boot();
        let machine = HollowMachine::new(
            options,
            World {
                clock: Arc::new(SteadyClock(clock)),
                entropy: Arc::new(SeededEntropy::new(seed)),
                disk,
                tasks: Default::default(),
            },
        );
        Self { storage: run.storage, outages: run.outages, slot, machine, volumes: HollowVolumes::new() }
    }

    /// The power goes: containers end, mounts are lost.
    pub fn lose_power(&self) {
        self.machine.reboot();
        self.volumes.reboot();
    }

    /// The pretended machine.
    pub fn machine(&self) -> &Arc<HollowMachine> {
        &self.machine
    }

    /// Its volumes.
    pub fn volumes(&self) -> &HollowVolumes {
        &self.volumes
    }

    /// Everything that it has of pods.
    pub fn holdings(&self) -> Vec<Holding> {
        holdings::of(&self.machine, &self.volumes)
    }

    /// A node's parts on this machine.
    pub fn parts(&self, name: &str, store: Store, mesh: Mesh, world: World) -> NodeParts {
        let runtime = Hollow::new(self.machine.clone());
        NodeParts {
            puller: ImagePuller::new(runtime.clone(), PULLS, None, None),
            runtime,
            network: HollowNetwork::new(self.machine.clone()),
            volumes: self.volumes.clone(),
            prober: HollowProber::new(),
            logs: MemoryLogs::new(self.machine.clone()),
            agent: self.agent(name),
            services: ServiceAddresses::default(),
            failure_policy: FailurePolicy { default_toleration: TOLERATION, ..FailurePolicy::default() },
            authority_pem: "simulated".into(),
            endpoint: SocketAddr::from((self.address(), 6443)),
            limits: RequestLimits::default(),
            store,
            world,
            mesh: Some(mesh),
            guard: Arc::default(),
        }
    }

    fn agent(&self, name: &str) -> NodeSettings {
        NodeSettings {
            name: name.to_owned(),
            ips: vec![IpAddr::V4(self.address())],
            api_port: 6443,
            kubelet_port: 0,
            mesh: Vec::new(),
            pod_cidr: format!("10.244.{}.0/24", third(self.slot)),
            labels: BTreeMap::new(),
            barred: false,
            initial: Default::default(),
            machine: Facts { cpus: 8, memory_bytes: 16 << 30, disk_bytes: 64 << 30, ..Facts::default() },
            log_root: PathBuf::from(LOG_ROOT),
            cloud: Default::default(),
            cluster_dns: None,
            cluster_domain: "cluster.local".into(),
            names: MachineNames::default(),
            seccomp_profiles: PathBuf::new(),
            max_pods: 110,
            swap_bytes: 0,
            seccomp_default: true,
            allowed_sysctls: Vec::new(),
            devices: Default::default(),
            reserves: Reserves { least_free_disk: 5, least_free_memory: 100 << 20, ..Reserves::default() },
            decide_after: decide_after(DECLARE_AFTER),
        }
    }

    fn address(&self) -> Ipv4Addr {
        Ipv4Addr::new(10, 0, 0, third(self.slot))
    }
}

fn third(slot: Slot) -> u8 {
    u8::try_from(slot).unwrap_or(u8::MAX)
}
