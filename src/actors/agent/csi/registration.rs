//! Registration of CSI drivers: one task for each socket in the registration directory, so that none can hold up another.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use tokio::time::{Instant, sleep};

use super::{CsiServices, CsiVolumes, get, spec};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::{Backoff, CollectTree as _};
use shoal_plan::Command;
use shoal_plan::command::Regarding;
use shoal_plan::storage::csi_node;
use shoal_registry::identity::NODE_PREFIX;
use shoal_runtime::Error;
use shoal_runtime::csi::{
    AnnouncedPlugin, CsiPlugin, CsiPlugins, IdentifiedPlugin, PluginHandler, Registrar, RegistrarSocket,
};
use shoal_world::task::{RestartPolicy, Tasks};
use shoal_world::tick;

/// How often the directory is read.
const SCAN_EVERY: Duration = Duration::from_secs(1);
/// How long a call may take: a little less than the mounter waits, so that the error names the call.
const CALL_DEADLINE: Duration = Duration::from_secs(110);
/// The delays after failed registrations.
const RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_mins(1));
/// How often the objects are compared with what a registered driver has said.
const COMPARE_EVERY: Duration = Duration::from_secs(10);
/// While a socket is this new and not registered, nothing is withdrawn: it may be a known driver's.
const SETTLES_WITHIN: Duration = Duration::from_secs(30);
/// Most writes of one announcement, conflicts included.
const MAX_WRITES: usize = 8;
/// The event reasons for a CSI driver or a socket of unknown type, and for any other plugin.
const CSI_FAILURE: &str = "FailedRegisterCSIDriver";
const OTHER_FAILURE: &str = "FailedRegisterPlugin";

/// The handlers of plugins that are no CSI drivers.
pub type PluginHandlers = Vec<Arc<dyn PluginHandler>>;

/// Works until the agent ends.
pub async fn run(parts: CsiServices, plugins: Arc<CsiPlugins>, supervisor: Tasks, handlers: PluginHandlers) {
    let csi = Arc::new(CsiVolumes { parts, plugins });
    let (mut tasks, mut newest) = (BTreeMap::new(), Instant::now());
    loop {
        let sockets = csi.plugins.sockets().unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read the CSI plugin registration directory");
            tasks.keys().cloned().collect_tree()
        });
        tasks.retain(|socket, _| sockets.contains(socket));
        csi.plugins.retain(&sockets);
        for socket in sockets {
            tasks.entry(socket.clone()).or_insert_with(|| {
                newest = Instant::now();
                let driver = csi.clone();
                let handlers = handlers.clone();
                supervisor.spawn("agent/csi-driver", RestartPolicy::OnFailure, move || {
                    driver.clone().serve(socket.clone(), handlers.clone()).map(Ok)
                })
            });
        }
        let registered = csi.plugins.all();
        if (registered.len() == tasks.len() || newest.elapsed() >= SETTLES_WITHIN)
            && let Ok(known) = csi.own(id::CSI_NODES)
            && let Ok(node) = csi.own(id::NODES)
            && let Some(command) = csi_node::withdraw(|name| registered.contains_key(name), &node, &known)
        {
            // Planned again at the next scan.
            let _ = csi.write(command).await;
        }
        tick::sleep(SCAN_EVERY).await;
    }
}

impl CsiVolumes {
    async fn serve(self: Arc<Self>, socket: RegistrarSocket, handlers: PluginHandlers) {
        let (registrar, mut wait) = (Registrar::at(socket.path.clone(), CALL_DEADLINE), RETRY.first);
        let kinds: Vec<&str> = handlers.iter().map(|handler| handler.kind()).collect();
        loop {
            let (reason, result) = match registrar.identify(&self.plugins, &kinds).await {
                Ok(IdentifiedPlugin::Csi(plugin)) => (CSI_FAILURE, self.register(plugin, &registrar, &socket).await),
                Ok(IdentifiedPlugin::Other(plugin)) => (OTHER_FAILURE, delegate(plugin, &registrar, &handlers).await),
                Err(error) => (CSI_FAILURE, Err(error)),
            };
            let Err(error) = result else {
                wait = RETRY.first;
                continue;
            };
            let message = format!("{}: {error}", socket.path.display());
            tracing::warn!(message, reason, "failed to register a plugin");
            if let Ok(node) = self.own(id::NODES) {
                let _ = self.write(warning(&node, reason, message)).await;
            }
            // The usual registrar exits when it is told of a failure: it is not told of one that may pass.
            if let Error::Config(refusal) = error {
                let _ = registrar.notify(Some(refusal)).await;
            }
            sleep(wait).await;
            wait = RETRY.after(wait);
        }
    }

    /// Registers a driver and keeps it known, until it is time to ask it for its limit again.
    async fn register(&self, plugin: CsiPlugin, registrar: &Registrar, socket: &RegistrarSocket) -> Result<(), Error> {
        let (plugin, asked) = (Arc::new(plugin), Instant::now());
        self.announce(&plugin).await?;
        self.plugins.insert(socket.clone(), plugin.clone());
        registrar.notify(None).await?;
        loop {
            sleep(COMPARE_EVERY).await;
            if self.plugins.all().get(&plugin.name).is_some_and(|newest| Arc::ptr_eq(newest, &plugin)) {
                let period = spec(&self.parts, &plugin.name).node_allocatable_update_period_seconds;
                if period.is_some_and(|seconds| asked.elapsed().as_secs() >= seconds.unsigned_abs()) {
                    return Ok(());
                }
                self.announce(&plugin).await?;
            }
        }
    }

    async fn announce(&self, plugin: &CsiPlugin) -> Result<(), Error> {
        let mut last = String::new();
        for _ in 0..MAX_WRITES {
            let (node, known) = (self.own(id::NODES)?, self.own(id::CSI_NODES).ok());
            let next = csi_node::announce(&plugin.name, &plugin.node, &node, known.as_ref()).map_err(Error::Config)?;
            let Some(command) = next else { return Ok(()) };
            match self.write(command).await {
                Err(status) if matches!(status.code, 403 | 422) => return Err(Error::Config(status.message)),
                Err(status) => last = status.message,
                Ok(()) => {}
            }
            // Brings the write into this node's replica.
            self.parts.quorum.answers().await;
        }
        Err(Error::System(format!("failed to update the CSINode: {last}")))
    }

    fn own(&self, resource: shoal_model::ResourceId) -> Result<Object, Error> {
        get(&self.parts, resource, "", &self.parts.node.name)
    }

    async fn write(&self, command: Command) -> Result<(), Status> {
        self.parts.executor.execute(&format!("{NODE_PREFIX}{}", self.parts.node.name), 0, command).await.map(drop)
    }
}

async fn delegate(plugin: AnnouncedPlugin, registrar: &Registrar, handlers: &PluginHandlers) -> Result<(), Error> {
    if let Some(handler) = handlers.iter().find(|handler| handler.kind() == plugin.kind) {
        handler.serve(plugin, registrar).await?;
    }
    // The caller repeats the registration at once.
    sleep(RETRY.first).await;
    Ok(())
}

fn warning(node: &Object, reason: &'static str, message: String) -> Command {
    let (key, uid) = (node.key.clone(), node.uid().to_owned());
    let regarding = Regarding { key, uid, api_version: "v1".into(), kind: "Node".into(), field_path: String::new() };
    Command::Event { regarding: Box::new(regarding), warning: true, reason: reason.into(), message }
}
