//! Registers device plugins, by `Register` or through the plugin watcher, and receives their device lists.
//!
//! The plugin that registered last provides a resource. No plugin can delay another.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::DeviceServices;
use shoal_model::Backoff;
use shoal_plan::devices::inventory::{DeviceSource, MAX_RESOURCES};
use shoal_plan::devices::is_extended_resource;
use shoal_runtime::Error;
use shoal_runtime::csi::{AnnouncedPlugin, PluginHandler, Registrar};
use shoal_runtime::devices::plugin::{self, CALL_DEADLINE, DevicePlugin, PluginRegistry, VERSION};

/// The delays after failures of the registration socket.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(1));
const DISCONNECTED: &str = "DevicePluginDisconnected";

/// Accepts `Register` calls, and passes the plugins to [`run`].
struct Registrations {
    parts: DeviceServices,
    accepted: mpsc::Sender<Connection>,
}

/// A registered plugin. Dropping it makes its devices unallocatable, unless another plugin has replaced it.
struct Connection {
    parts: DeviceServices,
    resource: String,
    plugin: Arc<DevicePlugin>,
}

/// Serves the registration socket, and watches the plugins that register there.
pub async fn run(parts: DeviceServices) {
    let Some(directory) = parts.devices.directories.as_ref().map(|all| all.device_plugins()) else { return };
    let (accepted, mut connections) = mpsc::channel(MAX_RESOURCES);
    let mut server = pin!(listen(directory, Arc::new(Registrations { parts, accepted })));
    let mut sessions = FuturesUnordered::new();
    loop {
        tokio::select! {
            () = &mut server => return,
            Some(connection) = connections.recv() => sessions.push(session(connection)),
            Some(()) = sessions.next() => {}
        }
    }
}

async fn listen(directory: PathBuf, registrations: Arc<Registrations>) {
    for delay in RETRY.delays() {
        let served = plugin::serve_registration(directory.clone(), registrations.clone()).await;
        if let Err(error) = served {
            let message = format!("failed to serve the device plugin socket in {}: {error}", directory.display());
            registrations.parts.warn("FailedRegisterPlugin", message).await;
        }
        sleep(delay).await;
    }
}

/// As in the kubelet, a plugin whose stream has ended must register again.
async fn session(connection: Connection) {
    let Err(error) = connection.watch().await else { return };
    let parts = connection.parts.clone();
    let message = format!("the device plugin for {} has disconnected: {error}", connection.resource);
    drop(connection);
    parts.warn(DISCONNECTED, message).await;
}

#[async_trait]
impl PluginRegistry for Registrations {
    async fn register(&self, resource: String, version: String, socket: PathBuf) -> Result<(), String> {
        let error = match Connection::open(&self.parts, &resource, &[version], socket).await {
            Ok(connection) => return self.accepted.send(connection).await.map_err(|_| "the node is stopping".into()),
            Err(error) => error.to_string(),
        };
        let message = format!("failed to register the device plugin for {resource}: {error}");
        self.parts.warn("FailedRegisterPlugin", message).await;
        Err(error)
    }
}

#[async_trait]
impl PluginHandler for DeviceServices {
    fn kind(&self) -> &'static str {
        "DevicePlugin"
    }

    async fn serve(&self, plugin: AnnouncedPlugin, registrar: &Registrar) -> Result<(), Error> {
        let connection = Connection::open(self, &plugin.name, &plugin.versions, plugin.socket).await?;
        registrar.notify(None).await?;
        let lost = |error| Error::System(format!("the device plugin for {} has disconnected: {error}", plugin.name));
        connection.watch().await.map_err(lost)?;
        // Another plugin has replaced this one. Registering again now would make the two alternate.
        let mut plugins = self.devices.plugins.subscribe();
        let _ = plugins.wait_for(|all| !all.contains_key(&plugin.name)).await.is_ok();
        Ok(())
    }
}

impl Connection {
    async fn open(parts: &DeviceServices, resource: &str, versions: &[String], socket: PathBuf) -> Result<Self, Error> {
        if !versions.iter().any(|version| version == VERSION) {
            return Err(Error::Config(format!("the API version {versions:?} is not supported: expected {VERSION}")));
        }
        if !is_extended_resource(resource) {
            return Err(Error::Config(format!("the ResourceName {resource:?} is invalid")));
        }
        let plugin = Arc::new(DevicePlugin::connect(socket).await?);
        let is_added = parts.devices.plugins.send_if_modified(|all| {
            let has_room = all.len() < MAX_RESOURCES || all.contains_key(resource);
            all.extend(has_room.then(|| (resource.to_owned(), Arc::clone(&plugin))));
            has_room
        });
        if !is_added {
            return Err(Error::System(format!("the node already has {MAX_RESOURCES} device plugins")));
        }
        tracing::info!(resource, "device plugin registered");
        Ok(Self { parts: parts.clone(), resource: resource.to_owned(), plugin })
    }

    /// Records the plugin's device lists. Returns `Ok` when another plugin replaces it.
    async fn watch(&self) -> Result<(), Error> {
        let mut plugins = self.parts.devices.plugins.subscribe();
        let replaced = async { plugins.wait_for(|all| !self.is_in(all)).await.is_ok() };
        tokio::select! {
            biased;
            _ = replaced => Ok(()),
            result = self.receive() => result,
        }
    }

    async fn receive(&self) -> Result<(), Error> {
        let mut first = pin!(async {
            let mut stream = self.plugin.watch().await?;
            let list = stream.next_list().await?;
            Ok::<_, Error>((stream, list))
        });
        let in_time = timeout(CALL_DEADLINE, &mut first).await;
        let (mut stream, mut list) = match in_time {
            Ok(result) => result?,
            Err(_) => {
                self.lose_devices();
                let seconds = CALL_DEADLINE.as_secs();
                let message = format!("the device plugin for {} has listed no devices in {seconds}s", self.resource);
                self.parts.warn(DISCONNECTED, message).await;
                first.await?
            }
        };
        let devices = &self.parts.devices;
        let mut is_first = true;
        loop {
            let updated = devices.inventory.lock().update(&self.resource, DeviceSource::Plugin, list);
            // The first list may equal its predecessor's, while a container waits for a plugin that works.
            if updated.map_err(Error::System)? || is_first {
                devices.notify();
            }
            is_first = false;
            list = stream.next_list().await?;
        }
    }

    fn lose_devices(&self) {
        let devices = &self.parts.devices;
        devices.inventory.lock().lose(&self.resource, DeviceSource::Plugin, self.parts.clock.now());
        devices.notify();
    }

    fn is_in(&self, plugins: &BTreeMap<String, Arc<DevicePlugin>>) -> bool {
        plugins.get(&self.resource).is_some_and(|current| Arc::ptr_eq(current, &self.plugin))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // Under the lock of the map, so that a successor's first list cannot arrive in between.
        self.parts.devices.plugins.send_if_modified(|all| {
            let is_current = self.is_in(all);
            if is_current {
                all.remove(&self.resource);
                self.lose_devices();
            }
            is_current
        });
    }
}
