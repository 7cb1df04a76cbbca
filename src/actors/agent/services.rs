//! All dependencies of the agent, and the subset that each of its loops gets.
//!
//! Only the code that starts loops names [`AgentServices`]. A loop declares its own struct of dependencies in its own
//! file, and this file fills it in.

use std::sync::Arc;

use super::csi::CsiServices;
use super::devices::{DeviceServices, NodeDevices};
use super::dra::{DraServices, NodeClaims};
use super::fence::LeaseServices;
use super::fence::deadlines::{DeadlineServices, FenceDeadlines};
use super::gateway::LocalGateway;
use super::images::{ImageImports, ImageServices};
use super::metrics::NodeMetrics;
use super::mounter::{Mounter, VolumeServices};
use super::node::NodeStatusServices;
use super::orphans::OrphanServices;
use super::own_pods::OwnPods;
use super::pages::PageServices;
use super::pages::usage::UsageServices;
use super::parts::{NodeSettings, Quorum};
use super::pod::context::PodServices;
use super::pressure::PressureServices;
use super::puller::ImagePuller;
use super::shutdown::MachineShutdown;
use super::slots::Slots;
use super::state_guard::{StateGate, StateGuard};
use super::static_pods::{StaticPodServices, StaticPods};
use super::tokens::PodTokens;
use crate::executor::Executor;
use shoal_runtime::logs::LogSource;
use shoal_runtime::probe::Prober;
use shoal_runtime::volume::Volumes;
use shoal_runtime::{ContainerRuntime, PodNetwork};
use shoal_view::Objects;
use shoal_world::clock::Clock;
use shoal_world::task::Tasks;

/// Everything that the agent and its pods use. Cheap to clone.
#[derive(Clone, shoal_model::ThreadSafe)]
pub struct AgentServices {
    /// The node.
    pub node: Arc<NodeSettings>,
    /// Time of day.
    pub clock: Arc<dyn Clock>,
    /// Containers and images.
    pub runtime: Arc<dyn ContainerRuntime>,
    /// Addresses of pods.
    pub network: Arc<dyn PodNetwork>,
    /// Volumes and files of pods.
    pub volumes: Arc<dyn Volumes>,
    /// What drivers have staged and published.
    pub mounter: Arc<Mounter>,
    /// The devices of extended resources.
    pub devices: Arc<NodeDevices>,
    /// The DRA drivers, and the ResourceClaims that they have prepared.
    pub claims: Arc<NodeClaims>,
    /// The series of the node's own `metrics` page.
    pub metrics: Arc<NodeMetrics>,
    /// Probes over the network.
    pub prober: Arc<dyn Prober>,
    /// Logs of containers.
    pub logs: Arc<dyn LogSource>,
    /// Objects.
    pub objects: Arc<dyn Objects>,
    /// Writes.
    pub executor: Arc<dyn Executor>,
    /// Tokens of pods' accounts.
    pub tokens: Arc<PodTokens>,
    /// Pulls, each image once at a time.
    pub puller: Arc<ImagePuller>,
    /// The state of image imports.
    pub images: Arc<ImageImports>,
    /// Bounds containers that are made at the same time; see [`super::parts::starts`].
    pub starts: Arc<Slots>,
    /// Whether the cluster still hears this node.
    pub quorum: Arc<dyn Quorum>,
    /// The deadlines of fenced pods in the runtime.
    pub deadlines: Arc<FenceDeadlines>,
    /// Whether the machine shuts down.
    pub shutdown: Arc<MachineShutdown>,
    /// Samples the usage of the node and its pods.
    pub sampler: Arc<super::sampler::UsageSampler>,
    /// Keeps the node from acting on an outdated store.
    pub state_guard: Arc<StateGuard>,
    /// The past usage of this node and its pods.
    pub history: Arc<super::history::NodeHistory>,
    /// The pods that the node runs from files.
    pub static_pods: Arc<StaticPods>,
    /// Supervises the agent's loops.
    pub tasks: Tasks,
}

impl AgentServices {
    /// The gate that a task passes before it acts on the local store.
    pub fn state_gate(&self) -> StateGate {
        StateGate { state_guard: self.state_guard.clone(), own_pods: self.own_pods(), orphans: self.orphan_services() }
    }

    /// The deadlines of fenced pods, for their extension before a planned restart.
    pub fn deadline_services(&self) -> DeadlineServices {
        DeadlineServices {
            node: self.node.clone(),
            clock: self.clock.clone(),
            runtime: self.runtime.clone(),
            objects: self.objects.clone(),
            executor: self.executor.clone(),
            deadlines: self.deadlines.clone(),
            state_guard: self.state_guard.clone(),
        }
    }

    /// The dependencies of [`NodeImages`](super::images::NodeImages).
    pub fn image_services(&self) -> ImageServices {
        ImageServices {
            node: self.node.clone(),
            clock: self.clock.clone(),
            runtime: self.runtime.clone(),
            volumes: self.volumes.clone(),
            objects: self.objects.clone(),
            executor: self.executor.clone(),
            puller: self.puller.clone(),
            images: self.images.clone(),
        }
    }

    /// The dependencies of the tasks that read static pods and mirror them.
    pub fn static_pod_services(&self) -> StaticPodServices {
        StaticPodServices {
            node: self.node.clone(),
            clock: self.clock.clone(),
            runtime: self.runtime.clone(),
            objects: self.objects.clone(),
            executor: self.executor.clone(),
            static_pods: self.static_pods.clone(),
        }
    }

    /// The API server's gateway to the pods of this agent.
    pub fn gateway(&self) -> LocalGateway {
        LocalGateway {
            node: self.node.clone(),
            runtime: self.runtime.clone(),
            network: self.network.clone(),
            logs: self.logs.clone(),
            objects: self.objects.clone(),
            pages: self.page_services(),
            imports: self.image_services(),
        }
    }

    pub(super) fn pod_services(&self) -> PodServices {
        PodServices {
            dra: self.dra_services(),
            devices: self.devices.clone(),
            metrics: self.metrics.clone(),
            node: self.node.clone(),
            clock: self.clock.clone(),
            runtime: self.runtime.clone(),
            network: self.network.clone(),
            volumes: self.volumes.clone(),
            prober: self.prober.clone(),
            logs: self.logs.clone(),
            objects: self.objects.clone(),
            executor: self.executor.clone(),
            tokens: self.tokens.clone(),
            puller: self.puller.clone(),
            starts: self.starts.clone(),
            deadlines: self.deadlines.clone(),
            shutdown: self.shutdown.clone(),
            storage: self.volume_services(),
            imports: self.image_services(),
        }
    }

    pub(super) fn device_services(&self) -> DeviceServices {
        DeviceServices {
            node: self.node.clone(),
            clock: self.clock.clone(),
            objects: self.objects.clone(),
            executor: self.executor.clone(),
            devices: self.devices.clone(),
        }
    }

    pub(super) fn dra_services(&self) -> DraServices {
        DraServices {
            node: self.node.clone(),
            objects: self.objects.clone(),
            executor: self.executor.clone(),
            quorum: self.quorum.clone(),
            claims: self.claims.clone(),
            checkpoint: self.volumes.csi().map(|plugins| shoal_runtime::dra::ClaimCheckpoint::new(plugins.root())),
        }
    }

    pub(super) fn csi_services(&self) -> CsiServices {
        CsiServices {
            node: self.node.clone(),
            clock: self.clock.clone(),
            objects: self.objects.clone(),
            executor: self.executor.clone(),
            quorum: self.quorum.clone(),
            tokens: self.tokens.clone(),
        }
    }

    pub(super) fn volume_services(&self) -> VolumeServices {
        VolumeServices {
            node: self.node.clone(),
            clock: self.clock.clone(),
            volumes: self.volumes.clone(),
            mounter: self.mounter.clone(),
            objects: self.objects.clone(),
            executor: self.executor.clone(),
            quorum: self.quorum.clone(),
            csi: self.csi_services(),
        }
    }

    pub(super) fn orphan_services(&self) -> OrphanServices {
        OrphanServices {
            dra: self.dra_services(),
            devices: self.devices.clone(),
            node: self.node.clone(),
            runtime: self.runtime.clone(),
            network: self.network.clone(),
            volumes: self.volumes.clone(),
            logs: self.logs.clone(),
            storage: self.volume_services(),
        }
    }

    pub(super) fn own_pods(&self) -> OwnPods {
        OwnPods { node: self.node.clone(), objects: self.objects.clone(), static_pods: self.static_pods.clone() }
    }

    pub(super) fn node_status_services(&self) -> NodeStatusServices {
        NodeStatusServices {
            devices: self.devices.clone(),
            static_pods: self.static_pods.clone(),
            node: self.node.clone(),
            clock: self.clock.clone(),
            runtime: self.runtime.clone(),
            objects: self.objects.clone(),
            executor: self.executor.clone(),
            shutdown: self.shutdown.clone(),
        }
    }

    pub(super) fn pressure_services(&self) -> PressureServices {
        PressureServices {
            metrics: self.metrics.clone(),
            logs: self.logs.clone(),
            node: self.node.clone(),
            clock: self.clock.clone(),
            runtime: self.runtime.clone(),
            volumes: self.volumes.clone(),
            puller: self.puller.clone(),
            images: self.images.clone(),
        }
    }

    pub(super) fn lease_services(&self) -> LeaseServices {
        LeaseServices {
            node: self.node.clone(),
            clock: self.clock.clone(),
            runtime: self.runtime.clone(),
            objects: self.objects.clone(),
            quorum: self.quorum.clone(),
        }
    }

    pub(super) fn usage_services(&self) -> UsageServices {
        UsageServices {
            node: self.node.clone(),
            clock: self.clock.clone(),
            runtime: self.runtime.clone(),
            metrics: self.metrics.clone(),
            own_pods: self.own_pods(),
            sampler: self.sampler.clone(),
            storage: self.volume_services(),
            logs: self.logs.clone(),
        }
    }

    pub(super) fn page_services(&self) -> PageServices {
        PageServices {
            runtime: self.runtime.clone(),
            sampler: self.sampler.clone(),
            storage: self.volume_services(),
            history: self.history.clone(),
            usage: self.usage_services(),
        }
    }
}
