//! The node's side of the device plugin API, v1beta1: calls to a plugin, and the socket at which plugins register.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use containerd_client::tonic::Code;
use prost::Message as _;
use tokio::time::{Instant, sleep};

use super::messages::{
    AllocateResponse, ContainerAllocateResponse, ContainerPreferenceRequest, DeviceIds, DeviceIdsByContainer,
    DevicePluginOptions, ListAndWatchResponse, ListedDevice, PreferredAllocationRequest, RegisterRequest,
};
use crate::Error;
use crate::csi::{GrpcSocket, GrpcStream};
use crate::grpc::{self, GrpcService};
use shoal_model::CollectTree as _;
use shoal_node::devices::{DeviceGrant, GrantedMount, HostDevice, PoolDevice};

/// The only version of the API.
pub const VERSION: &str = "v1beta1";
/// The deadline of each call. It is the kubelet's for `PreStartContainer`; the kubelet has none for the others.
pub const CALL_DEADLINE: Duration = Duration::from_secs(30);
/// A plugin may register before it listens. The kubelet waits as long.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_INTERVAL: Duration = Duration::from_millis(200);
/// Before the API had a field for CDI names, plugins passed them in annotations with this prefix.
const CDI_ANNOTATION: &str = "cdi.k8s.io/";

/// A device plugin that has responded. Each call opens its own connection.
#[derive(Debug)]
pub struct DevicePlugin {
    socket: GrpcSocket,
    options: DevicePluginOptions,
}

/// The device lists that a plugin sends.
pub struct DeviceWatch(GrpcStream<ListAndWatchResponse>);

/// Decides on the `Register` calls of plugins.
#[async_trait]
pub trait PluginRegistry: Send + Sync + 'static {
    /// The plugin receives the error.
    async fn register(&self, resource: String, version: String, socket: PathBuf) -> Result<(), String>;
}

struct RegistrationService {
    directory: PathBuf,
    registry: Arc<dyn PluginRegistry>,
}

/// Serves `kubelet.sock` in `directory` until the future is dropped.
///
/// Like the kubelet, it first removes all sockets. Plugins watch the directory, and then register again.
pub async fn serve_registration(directory: PathBuf, registry: Arc<dyn PluginRegistry>) -> io::Result<()> {
    std::fs::create_dir_all(&directory)?;
    for entry in std::fs::read_dir(&directory)?.flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_socket()) {
            // Its plugin may have removed it already.
            let _ = std::fs::remove_file(entry.path());
        }
    }
    let service = Arc::new(RegistrationService { directory: directory.clone(), registry });
    grpc::serve(&directory, service).await
}

impl DevicePlugin {
    /// Requests the plugin's options.
    pub async fn connect(path: PathBuf) -> Result<Self, Error> {
        let socket = GrpcSocket { path, deadline: CALL_DEADLINE };
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        loop {
            let response = socket.call("/v1beta1.DevicePlugin/GetDevicePluginOptions", ()).await;
            match response {
                Ok(options) => return Ok(Self { socket, options }),
                Err(failure) if failure.code == Code::Unavailable && Instant::now() < deadline => {}
                Err(failure) => {
                    return Err(Error::System(format!("failed to get device plugin options: {}", failure.text)));
                }
            }
            sleep(CONNECT_INTERVAL).await;
        }
    }

    /// Calls `ListAndWatch`. There is no deadline, because a plugin may respond only when it has found its devices.
    pub async fn watch(&self) -> Result<DeviceWatch, Error> {
        let socket = GrpcSocket { path: self.socket.path.clone(), deadline: Duration::MAX };
        Ok(DeviceWatch(socket.watch("/v1beta1.DevicePlugin/ListAndWatch", ()).await?))
    }

    /// The plugin's choice of `size` devices; empty if it has no preferences. The caller must not trust it.
    pub async fn prefer(&self, free: &[String], required: &[String], size: usize) -> Result<Vec<String>, Error> {
        if !self.options.get_preferred_allocation_available {
            return Ok(Vec::new());
        }
        let size = i32::try_from(size).unwrap_or(i32::MAX);
        let container =
            ContainerPreferenceRequest { available: [required, free].concat(), must_include: required.to_vec(), size };
        let request = PreferredAllocationRequest { containers: vec![container] };
        let response: DeviceIdsByContainer =
            self.socket.call("/v1beta1.DevicePlugin/GetPreferredAllocation", request).await?;
        Ok(response.containers.into_iter().next().map_or_default(|container| container.ids))
    }

    pub async fn allocate(&self, ids: &[String]) -> Result<DeviceGrant, Error> {
        let request = DeviceIdsByContainer { containers: vec![DeviceIds { ids: ids.to_vec() }] };
        let response: AllocateResponse = self.socket.call("/v1beta1.DevicePlugin/Allocate", request).await?;
        let container = response.containers.into_iter().next();
        let container = container.ok_or_else(|| Error::System("Allocate: the response has no container".to_owned()))?;
        Ok(grant(container, self.options.pre_start_required))
    }

    /// Calls `PreStartContainer`, if the plugin requires it.
    pub async fn pre_start(&self, ids: &[String]) -> Result<(), Error> {
        if !self.options.pre_start_required {
            return Ok(());
        }
        Ok(self.socket.call("/v1beta1.DevicePlugin/PreStartContainer", DeviceIds { ids: ids.to_vec() }).await?)
    }
}

impl DeviceWatch {
    /// Waits for the next complete list, by device ID. The end of the stream is an error.
    pub async fn next_list(&mut self) -> Result<BTreeMap<String, PoolDevice>, Error> {
        let ended = || Error::System("ListAndWatch: the plugin ended the stream".to_owned());
        let response = self.0.next().await?.ok_or_else(ended)?;
        let device = |ListedDevice { id, health, topology }| {
            let numa_nodes = topology.into_iter().flat_map(|topology| topology.nodes).map(|node| node.id).collect();
            (id, PoolDevice { is_healthy: health == "Healthy", numa_nodes, aliases: Vec::new() })
        };
        Ok(response.devices.into_iter().filter(|listed| !listed.id.is_empty()).map(device).collect_tree())
    }
}

#[async_trait]
impl GrpcService for RegistrationService {
    async fn call(&self, method: &str, request: &[u8]) -> Option<Result<Vec<u8>, String>> {
        if method != "/v1beta1.Registration/Register" {
            return None;
        }
        Some(self.register(request).await.map(|()| Vec::new()))
    }
}

impl RegistrationService {
    async fn register(&self, request: &[u8]) -> Result<(), String> {
        let request = RegisterRequest::decode(request).map_err(|error| error.to_string())?;
        // The kubelet also appends an absolute endpoint to its directory.
        let endpoint = Path::new(request.endpoint.trim_start_matches('/'));
        if endpoint.as_os_str().is_empty() || endpoint.components().any(|part| part == Component::ParentDir) {
            return Err(format!("the endpoint {:?} is not a socket in the device plugin directory", request.endpoint));
        }
        let socket = self.directory.join(endpoint);
        self.registry.register(request.resource_name, request.version, socket).await
    }
}

fn grant(response: ContainerAllocateResponse, needs_pre_start: bool) -> DeviceGrant {
    let annotated = response.annotations.iter().filter(|(key, _)| key.starts_with(CDI_ANNOTATION));
    let annotated = annotated.flat_map(|(_, names)| names.split_terminator(',')).map(str::to_owned);
    let cdi_names = response.cdi_devices.into_iter().map(|device| device.name).chain(annotated).collect();
    let mounts = response.mounts.into_iter().map(|mount| GrantedMount {
        host_path: mount.host_path.into(),
        container_path: mount.container_path.into(),
        read_only: mount.read_only,
    });
    let nodes = response.devices.into_iter().map(|device| HostDevice {
        host_path: device.host_path.into(),
        container_path: device.container_path.into(),
        permissions: device.permissions,
    });
    DeviceGrant {
        env: response.envs,
        mounts: mounts.collect(),
        nodes: nodes.collect(),
        annotations: response.annotations,
        cdi_names,
        needs_pre_start,
    }
}
