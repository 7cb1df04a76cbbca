//! The CSI drivers of a node: which are registered, and where their directories are.
//!
//! `messages` are those of the protocol; `client` makes one call; `registration` the handshake with a registrar; `plugin` the calls
//! about volumes, with what they leave on the disk.

mod client;
pub mod layout;
mod messages;
mod plugin;
mod registration;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::{DirBuilderExt as _, FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::Error;
pub(crate) use client::{GrpcFailure, GrpcSocket, GrpcStream};
pub use plugin::{CsiCall, CsiPlugin, was_published, was_staged};
pub use registration::{AnnouncedPlugin, IdentifiedPlugin, PluginHandler, Registrar};
use shoal_model::CollectTree as _;

/// Where manifests of drivers expect the directories of a node.
const KUBELET_ROOT: &str = "/var/lib/kubelet";
/// The directories there that stand for those of the data directory. Its other parts, such as keys, are no driver's business.
const DIRECTORIES: [&str; 5] = ["pods", "plugins", DEVICE_PLUGINS, POD_RESOURCES, REGISTRY];
const DEVICE_PLUGINS: &str = "device-plugins";
const POD_RESOURCES: &str = "pod-resources";
const REGISTRY: &str = "plugins_registry";
/// Most sockets of registrars that are looked at.
const MAX_SOCKETS: usize = 256;
/// How long a call waits for its driver: after a start of the node's process all register anew.
const REGISTERS_WITHIN: Duration = Duration::from_secs(5);

/// The registered drivers.
#[derive(Debug)]
pub struct CsiPlugins {
    root: PathBuf,
    registered: watch::Sender<BTreeMap<RegistrarSocket, Arc<CsiPlugin>>>,
}

/// One incarnation of a socket in the registration directory. Newer ones sort last.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RegistrarSocket {
    made: (i64, i64, u64),
    pub path: PathBuf,
}

impl CsiPlugins {
    /// None yet, for a node with this data directory.
    pub fn new(root: PathBuf) -> Self {
        Self { root, registered: watch::Sender::default() }
    }

    /// The node's data directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The directory with the sockets of device plugins.
    pub fn device_plugins(&self) -> PathBuf {
        self.root.join(DEVICE_PLUGINS)
    }

    /// The directory with the socket of the pod resources API.
    pub fn pod_resources(&self) -> PathBuf {
        self.root.join(POD_RESOURCES)
    }

    /// Creates the directories that stand for the kubelet's.
    pub fn create_directories(&self) -> std::io::Result<()> {
        let mut all = DIRECTORIES.iter().flat_map(|name| [self.stand_in().join(name), self.root.join(name)]);
        all.try_for_each(|path| std::fs::DirBuilder::new().recursive(true).mode(0o750).create(path))
    }

    /// The sockets of registrars. Makes the directories where they are missing.
    pub fn sockets(&self) -> std::io::Result<BTreeSet<RegistrarSocket>> {
        let registry = self.root.join(REGISTRY);
        if !registry.exists() {
            self.create_directories()?;
        }
        let socket = |entry: std::fs::DirEntry| {
            let meta = entry.metadata().ok().filter(|meta| meta.file_type().is_socket())?;
            let made = (meta.mtime(), meta.mtime_nsec(), meta.ino());
            (!entry.file_name().to_string_lossy().starts_with('.'))
                .then(|| RegistrarSocket { made, path: entry.path() })
        };
        Ok(std::fs::read_dir(registry)?.flatten().filter_map(socket).take(MAX_SOCKETS).collect_tree())
    }

    /// Notes the driver behind a socket.
    pub fn insert(&self, socket: RegistrarSocket, plugin: Arc<CsiPlugin>) {
        self.registered.send_modify(|all| drop(all.insert(socket, plugin)));
    }

    /// Forgets the drivers whose sockets are not among these.
    pub fn retain(&self, sockets: &BTreeSet<RegistrarSocket>) {
        self.registered.send_modify(|all| all.retain(|socket, _| sockets.contains(socket)));
    }

    /// The drivers by name. Of two with one name, as during an upgrade, the newer counts.
    pub fn all(&self) -> BTreeMap<String, Arc<CsiPlugin>> {
        self.registered.borrow().values().map(|plugin| (plugin.name.clone(), plugin.clone())).collect_tree()
    }

    /// A driver that is registered, or is within moments.
    pub async fn get(&self, name: &str) -> Result<Arc<CsiPlugin>, Error> {
        let mut changes = self.registered.subscribe();
        let there = async { changes.wait_for(|all| all.values().any(|plugin| plugin.name == name)).await.is_ok() };
        let _ = tokio::time::timeout(REGISTERS_WITHIN, there).await;
        let missing = || Error::System(format!("driver name {name} not found in the list of registered CSI drivers"));
        self.all().remove(name).ok_or_else(missing)
    }

    /// What a `hostPath`, or the endpoint of a driver, means on this node.
    pub fn on_node(&self, path: &Path) -> PathBuf {
        match path.strip_prefix(KUBELET_ROOT) {
            Ok(rest) if rest.as_os_str().is_empty() => self.stand_in(),
            Ok(rest) if DIRECTORIES.iter().any(|name| rest.starts_with(name)) => self.root.join(rest),
            _ => path.to_owned(),
        }
    }

    /// What a container needs mounted inside a mount of `source`, by name.
    pub fn below(&self, source: &Path) -> Vec<(&'static str, PathBuf)> {
        let names = DIRECTORIES.into_iter().filter(|_| source == self.stand_in());
        names.map(|name| (name, self.root.join(name))).collect()
    }

    /// Stands for the whole of [`KUBELET_ROOT`], and holds only mount points.
    fn stand_in(&self) -> PathBuf {
        self.root.join("kubelet")
    }
}
