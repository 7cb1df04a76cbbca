//! What the actions of a pod's supervisor work with.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;

use crate::agent::fence::deadlines::FenceDeadlines;
use crate::agent::images::ImageServices;
use crate::agent::metrics::NodeMetrics;
use crate::agent::mounter::VolumeServices;
use crate::agent::parts::NodeSettings;
use crate::agent::puller::ImagePuller;
use crate::agent::shutdown::MachineShutdown;
use crate::agent::slots::Slots;
use crate::agent::tokens::PodTokens;
use crate::executor::Executor;
use shoal_kube::object::Object;
use shoal_model::Revision;
use shoal_plan::pod::volumes::MountedVolume;
use shoal_runtime::logs::LogSource;
use shoal_runtime::probe::Prober;
use shoal_runtime::volume::Volumes;
use shoal_runtime::{ContainerId, ContainerRuntime, PodAddresses, PodNetwork};
use shoal_view::Objects;
use shoal_world::clock::Clock;

/// The dependencies of pod supervisors, shared by all of them.
#[derive(Clone)]
pub struct PodServices {
    pub node: Arc<NodeSettings>,
    pub clock: Arc<dyn Clock>,
    pub runtime: Arc<dyn ContainerRuntime>,
    pub network: Arc<dyn PodNetwork>,
    pub volumes: Arc<dyn Volumes>,
    pub prober: Arc<dyn Prober>,
    pub logs: Arc<dyn LogSource>,
    pub objects: Arc<dyn Objects>,
    pub executor: Arc<dyn Executor>,
    pub tokens: Arc<PodTokens>,
    pub puller: Arc<ImagePuller>,
    pub starts: Arc<Slots>,
    pub deadlines: Arc<FenceDeadlines>,
    pub shutdown: Arc<MachineShutdown>,
    pub storage: VolumeServices,
    pub imports: ImageServices,
    pub metrics: Arc<NodeMetrics>,
    pub dra: crate::agent::dra::DraServices,
    pub devices: Arc<crate::agent::devices::NodeDevices>,
}

/// Where an action is done: one pod at one version. Cheap to clone.
#[derive(Clone)]
pub struct PodContext {
    /// Its dependencies.
    pub parts: Arc<PodServices>,
    /// The pod.
    pub object: Arc<Object>,
    /// Its typed view.
    pub pod: Arc<Pod>,
    /// Its volumes that are mounted, by name.
    pub volumes: Arc<BTreeMap<String, MountedVolume>>,
    /// Its network, once attached.
    pub addresses: Option<PodAddresses>,
    /// Whether it was adopted with a sandbox and no running container, as after a reboot with containerd.
    pub adopted_idle_sandbox: bool,
    /// The newest revision of it that is known.
    pub revision: Revision,
    /// Causal id of the request that bound it here.
    pub cause: u64,
}

impl PodContext {
    /// The pod's uid.
    pub fn uid(&self) -> &str {
        self.object.uid()
    }

    /// An incarnation of one of the pod's containers.
    pub fn id(&self, container: &str, attempt: u32) -> ContainerId {
        ContainerId { pod_uid: self.uid().to_owned(), container: container.to_owned(), attempt }
    }

    /// Who writes.
    pub fn identity(&self) -> String {
        format!("system:node:{}", self.parts.node.name)
    }
}
