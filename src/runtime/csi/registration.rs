//! The handshake with a registrar: which driver it stands for, and what that driver knows of the node.

use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;

use super::client::GrpcSocket;
use super::messages::{GetPluginInfoResponse, NodeGetInfoResponse, PluginInfo, RegistrationStatus};
use super::{CsiPlugin, CsiPlugins, KUBELET_ROOT};
use crate::Error;
use shoal_node::volume::RegisteredDriver;

const GET_INFO: &str = "/pluginregistration.Registration/GetInfo";

/// Whoever listens at a socket of the registration directory.
pub struct Registrar(GrpcSocket);

/// The plugin behind a registration socket.
pub enum IdentifiedPlugin {
    Csi(CsiPlugin),
    /// A plugin of another type, for a [`PluginHandler`].
    Other(AnnouncedPlugin),
}

/// A registrar's description of its plugin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AnnouncedPlugin {
    /// The plugin's type, such as `DevicePlugin`.
    pub kind: String,
    pub name: String,
    /// The plugin's socket on this node.
    pub socket: PathBuf,
    pub versions: Vec<String>,
}

/// Registers the plugins of one type other than CSI.
#[async_trait]
pub trait PluginHandler: Send + Sync {
    /// The type, as registrars name it.
    fn kind(&self) -> &'static str;

    /// Registers a plugin, notifies its registrar, and runs for as long as the plugin is registered. The future is
    /// dropped when the registration socket is removed. After it returns, the registration is repeated.
    ///
    /// # Errors
    /// [`Error::Config`] rejects the plugin; the caller notifies the registrar.
    async fn serve(&self, plugin: AnnouncedPlugin, registrar: &Registrar) -> Result<(), Error>;
}

impl Registrar {
    /// Each call to it, and to its driver, may take until `deadline`.
    pub fn at(path: PathBuf, deadline: Duration) -> Self {
        Self(GrpcSocket { path, deadline })
    }

    /// Its driver.
    ///
    /// # Errors
    /// [`Error::Config`] where it is none that a node can use.
    pub async fn plugin(&self, plugins: &CsiPlugins) -> Result<CsiPlugin, Error> {
        let info: PluginInfo = self.0.call(GET_INFO, ()).await?;
        self.csi_plugin(info, plugins).await
    }

    /// Like [`Self::plugin`], but also accepts a plugin of one of the `other_kinds`.
    pub async fn identify(&self, plugins: &CsiPlugins, other_kinds: &[&str]) -> Result<IdentifiedPlugin, Error> {
        let info: PluginInfo = self.0.call(GET_INFO, ()).await?;
        if !other_kinds.contains(&info.kind.as_str()) {
            return self.csi_plugin(info, plugins).await.map(IdentifiedPlugin::Csi);
        }
        let endpoint = Path::new(info.endpoint.trim_start_matches("unix://"));
        let socket = if info.endpoint.is_empty() { self.0.path.clone() } else { plugins.on_node(endpoint) };
        let PluginInfo { kind, name, supported_versions: versions, .. } = info;
        Ok(IdentifiedPlugin::Other(AnnouncedPlugin { kind, name, socket, versions }))
    }

    async fn csi_plugin(&self, info: PluginInfo, plugins: &CsiPlugins) -> Result<CsiPlugin, Error> {
        let is_first = |version: &String| version.trim_start_matches('v').split('.').next() == Some("1");
        if info.kind != "CSIPlugin" || !info.supported_versions.iter().any(is_first) {
            return Err(Error::Config(
                "GetInfo: only plugins of type CSIPlugin with a version 1.x are supported".into(),
            ));
        }
        let endpoint = Path::new(info.endpoint.trim_start_matches("unix://"));
        let path = if info.endpoint.is_empty() { self.0.path.clone() } else { plugins.on_node(endpoint) };
        let socket = GrpcSocket { path, deadline: self.0.deadline };
        let own: GetPluginInfoResponse = socket.call("/csi.v1.Identity/GetPluginInfo", ()).await?;
        if own.name != info.name {
            return Err(Error::Config(
                "GetPluginInfo: the driver's name differs from the name that its registrar reports".into(),
            ));
        }
        let node: NodeGetInfoResponse = socket.call("/csi.v1.Node/NodeGetInfo", ()).await?;
        let topology = node.accessible_topology.unwrap_or_default().segments;
        Ok(CsiPlugin {
            name: info.name,
            node: RegisteredDriver { node_id: node.node_id, max_volumes: node.max_volumes_per_node, topology },
            socket,
            mapped_root: endpoint.starts_with(KUBELET_ROOT).then(|| plugins.root.clone()),
        })
    }

    /// Tells it that its driver is registered, or why it is refused.
    pub async fn notify(&self, refusal: Option<String>) -> Result<(), Error> {
        let status = RegistrationStatus { plugin_registered: refusal.is_none(), error: refusal.unwrap_or_default() };
        Ok(self.0.call("/pluginregistration.Registration/NotifyRegistrationStatus", status).await?)
    }
}
