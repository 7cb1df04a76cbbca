//! The pod resources API, v1, from which monitoring agents and network plugins learn the devices of each container.
//!
//! Shoal pins neither CPUs nor memory, so the messages omit those fields.

use std::io;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use prost::Message;

pub use super::messages::{CdiDevice, NumaNode, TopologyInfo};
use crate::grpc::{self, GrpcService};

/// The state that the API reports.
#[async_trait]
pub trait PodResourcesSource: Send + Sync + 'static {
    /// The pods of the node that have not ended.
    async fn pods(&self) -> Result<Vec<PodResources>, String>;

    /// The healthy devices, whether or not they are assigned.
    fn allocatable(&self) -> Vec<ResourceDevices>;
}

#[derive(Clone, PartialEq, Message)]
pub struct PodResources {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub namespace: String,
    #[prost(message, repeated, tag = "3")]
    pub containers: Vec<ContainerResources>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ContainerResources {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(message, repeated, tag = "2")]
    pub devices: Vec<ResourceDevices>,
    #[prost(message, repeated, tag = "5")]
    pub dynamic_resources: Vec<DynamicResource>,
}

/// The API's `ContainerDevices`: devices of one extended resource.
#[derive(Clone, PartialEq, Message)]
pub struct ResourceDevices {
    #[prost(string, tag = "1")]
    pub resource_name: String,
    #[prost(string, repeated, tag = "2")]
    pub device_ids: Vec<String>,
    #[prost(message, optional, tag = "3")]
    pub topology: Option<TopologyInfo>,
}

/// A ResourceClaim that a container uses.
#[derive(Clone, PartialEq, Message)]
pub struct DynamicResource {
    #[prost(string, tag = "2")]
    pub claim_name: String,
    #[prost(string, tag = "3")]
    pub claim_namespace: String,
    #[prost(message, repeated, tag = "4")]
    pub claim_resources: Vec<ClaimResource>,
}

/// One device of a ResourceClaim.
#[derive(Clone, PartialEq, Message)]
pub struct ClaimResource {
    #[prost(message, repeated, tag = "1")]
    pub cdi_devices: Vec<CdiDevice>,
    #[prost(string, tag = "2")]
    pub driver_name: String,
    #[prost(string, tag = "3")]
    pub pool_name: String,
    #[prost(string, tag = "4")]
    pub device_name: String,
    #[prost(string, optional, tag = "5")]
    pub share_id: Option<String>,
}

/// `ListPodResourcesResponse`. With one pod, it has the encoding of `GetPodResourcesResponse`.
#[derive(Clone, PartialEq, Message)]
struct PodList {
    #[prost(message, repeated, tag = "1")]
    pods: Vec<PodResources>,
}

#[derive(Clone, PartialEq, Message)]
struct GetRequest {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    namespace: String,
}

#[derive(Clone, PartialEq, Message)]
struct AllocatableResponse {
    #[prost(message, repeated, tag = "1")]
    devices: Vec<ResourceDevices>,
}

struct Lister(Arc<dyn PodResourcesSource>);

/// Serves `kubelet.sock` in `directory` until the future is dropped.
pub async fn serve(directory: &Path, source: Arc<dyn PodResourcesSource>) -> io::Result<()> {
    grpc::serve(directory, Arc::new(Lister(source))).await
}

#[async_trait]
impl GrpcService for Lister {
    async fn call(&self, method: &str, request: &[u8]) -> Option<Result<Vec<u8>, String>> {
        Some(match method.strip_prefix("/v1.PodResourcesLister/")? {
            "List" => self.0.pods().await.map(|pods| PodList { pods }.encode_to_vec()),
            "Get" => self.get(request).await,
            "GetAllocatableResources" => Ok(AllocatableResponse { devices: self.0.allocatable() }.encode_to_vec()),
            _ => return None,
        })
    }
}

impl Lister {
    async fn get(&self, request: &[u8]) -> Result<Vec<u8>, String> {
        let GetRequest { name, namespace } = GetRequest::decode(request).map_err(|error| error.to_string())?;
        let pod = self.0.pods().await?.into_iter().find(|pod| pod.name == name && pod.namespace == namespace);
        let pod = pod.ok_or_else(|| format!("pod {name} in namespace {namespace} not found"))?;
        Ok(PodList { pods: vec![pod] }.encode_to_vec())
    }
}
