//! Serves the pod resources API from the device inventory and the prepared ResourceClaims.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use k8s_openapi::api::core::v1::{Container, Pod};
use ractor::ActorRef;

use super::NodeDevices;
use crate::agent::message::Message;
use shoal_kube::object::Object;
use shoal_model::Backoff;
use shoal_plan::devices::PoolDevice;
use shoal_plan::pod::containers::{self, Role};
use shoal_runtime::devices::pod_resources::{
    self, ContainerResources, DynamicResource, NumaNode, PodResources, PodResourcesSource, ResourceDevices,
    TopologyInfo,
};

/// The delays after failures of the socket.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(1));

/// Returns the ResourceClaims of a container of a pod.
pub type ClaimLookup = Arc<dyn Fn(&Pod, &Container) -> Vec<DynamicResource> + Send + Sync>;

struct NodePodResources {
    devices: Arc<NodeDevices>,
    claims: ClaimLookup,
    agent: ActorRef<Message>,
}

/// Runs until the agent ends.
pub async fn run((devices, claims): (Arc<NodeDevices>, ClaimLookup), agent: ActorRef<Message>) {
    let Some(directory) = devices.directories.as_ref().map(|all| all.pod_resources()) else { return };
    let source = Arc::new(NodePodResources { devices, claims, agent });
    for delay in RETRY.delays() {
        if let Err(error) = pod_resources::serve(&directory, source.clone()).await {
            tracing::warn!(directory = %directory.display(), %error, "failed to serve the pod resources API");
        }
        tokio::time::sleep(delay).await;
    }
}

#[async_trait]
impl PodResourcesSource for NodePodResources {
    async fn pods(&self) -> Result<Vec<PodResources>, String> {
        let pods = ractor::call!(self.agent, Message::Supervised).map_err(|_| "the node is restarting".to_owned())?;
        Ok(pods.iter().filter(|(pod, _)| !pod.is_ended_pod()).filter_map(|(pod, _)| self.describe(pod)).collect())
    }

    fn allocatable(&self) -> Vec<ResourceDevices> {
        let inventory = self.devices.inventory.lock();
        inventory.healthy_devices().map(|(resource, id, device)| entry(resource, id, Some(device))).collect()
    }
}

impl NodePodResources {
    /// As in the kubelet, init containers are listed only if they are sidecars.
    fn describe(&self, object: &Object) -> Option<PodResources> {
        let pod = object.view::<Pod>().ok()?;
        let container = |container: &Container| ContainerResources {
            name: container.name.clone(),
            devices: self.devices_of(object.uid(), &container.name),
            dynamic_resources: (self.claims)(&pod, container),
        };
        let lasting = containers::slots(&pod).filter(|slot| slot.role != Role::Init);
        let containers = lasting.map(|slot| container(slot.container)).collect();
        Some(PodResources {
            name: object.key.name.to_string(),
            namespace: object.key.namespace.to_string(),
            containers,
        })
    }

    fn devices_of(&self, pod_uid: &str, container: &str) -> Vec<ResourceDevices> {
        let inventory = self.devices.inventory.lock();
        let mut entries = Vec::new();
        for held in inventory.assignments(pod_uid).iter().filter(|held| held.container == container) {
            entries.extend(held.ids.iter().map(|id| entry(&held.resource, id, inventory.device(&held.resource, id))));
        }
        entries
    }
}

/// The kubelet also sends one entry for each device, because the topology belongs to the device.
fn entry(resource: &str, id: &str, device: Option<&PoolDevice>) -> ResourceDevices {
    let nodes: Vec<_> = device.iter().flat_map(|device| &device.numa_nodes).map(|id| NumaNode { id: *id }).collect();
    let topology = (!nodes.is_empty()).then_some(TopologyInfo { nodes });
    ResourceDevices { resource_name: resource.to_owned(), device_ids: vec![id.to_owned()], topology }
}
