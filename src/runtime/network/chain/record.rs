//! The durable record of one attempt to run a pod's plugins, and the `ADD` and `DEL` calls that follow from it.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use shoal_model::json_text;
use shoal_world::task::spawn_blocking;

use super::config::text;
use super::{exec, result};
use crate::netns;
use crate::network::link::INSIDE;
use crate::volume::persistent::write_durably;

/// A plugin's message has to fit into an event.
const MAX_CAUSE_CHARS: usize = 400;

/// Everything that `DEL` needs. It depends on neither the configuration files nor the Pod.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct CniRecord {
    /// `CNI_CONTAINERID`. Each attempt has its own, so that a late `DEL` cannot undo a later `ADD`.
    pub id: String,
    pub pod_uid: String,
    pub pod_namespace: String,
    pub pod_name: String,
    pub plugin_dir: PathBuf,
    pub attachments: Vec<CniAttachment>,
    /// The index of the host's veth on which `ADD` succeeded. `None` until then, and again once `DEL` has begun.
    pub link_index: Option<u32>,
}

/// One list of plugins on one interface.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct CniAttachment {
    pub network: String,
    pub version: String,
    pub interface: String,
    pub plugins: Vec<Map<String, Value>>,
    /// The latest result.
    pub result: Option<Value>,
    /// Whether this process has called `ADD` for it.
    #[serde(skip)]
    pub is_started: bool,
}

/// The parameters that all calls for one record share.
struct Caller {
    plugin_dir: PathBuf,
    variables: Vec<(&'static str, String)>,
    timeout: Duration,
}

impl CniRecord {
    /// Reads all records. An unreadable one is logged and left in place.
    pub fn load_all(directory: &Path) -> Vec<Self> {
        let read = |path: &Path| -> io::Result<Self> { Ok(json_text::read(&fs::read(path)?)?) };
        let mut records = Vec::new();
        for path in fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()) {
            if path.extension().is_some_and(|extension| extension == "draft") {
                let _ = fs::remove_file(&path);
                continue;
            }
            match read(&path) {
                Ok(record) => records.push(record),
                Err(error) => tracing::warn!(path = %path.display(), %error, "failed to read a record of CNI plugins"),
            }
        }
        records
    }

    /// Writes the record durably, or removes it if no plugin is left.
    pub async fn save(&self, directory: &Path) -> Result<(), String> {
        let record = self.clone();
        let target = directory.to_owned();
        let written = spawn_blocking(move || record.write(&target)).await.unwrap_or_else(|error| Err(error.into()));
        written.map_err(|error| format!("failed to record CNI plugins in {}: {error}", directory.display()))
    }

    /// Fails if a program is missing.
    pub fn check_programs(&self) -> Result<(), String> {
        for attachment in &self.attachments {
            let mut plugins = attachment.plugins.iter();
            if let Some(plugin) = plugins.find(|plugin| !self.plugin_dir.join(text(plugin, "type")).is_file()) {
                return Err(format!(
                    "{} is not installed in {}",
                    attachment.describe(plugin),
                    self.plugin_dir.display()
                ));
            }
        }
        Ok(())
    }

    /// Makes the result of Shoal's network the input of the lists on `eth0`.
    pub fn start_from(&mut self, own_result: &Value) {
        for attachment in self.attachments.iter_mut().filter(|attachment| attachment.is_chained()) {
            attachment.result = Some(own_result.clone());
        }
    }

    /// Calls `ADD` in order, up to the first failure.
    pub async fn add(&mut self, namespace: &Path, timeout: Duration) -> Result<(), String> {
        let caller = self.caller(namespace, timeout);
        let mut previous: Option<Value> = None;
        for attachment in &mut self.attachments {
            attachment.is_started = true;
            if attachment.is_chained() && previous.is_some() {
                attachment.result = previous.take();
            }
            for plugin in &attachment.plugins {
                let output = caller.call("ADD", attachment, plugin).await?;
                let result = result::parse(&output)
                    .map_err(|cause| attachment.failure("ADD", plugin, &format!("invalid result: {cause}")))?;
                attachment.result = Some(result);
            }
            previous.clone_from(&attachment.result);
        }
        Ok(())
    }

    /// Calls `DEL` in reverse order, keeps only the plugins that failed, and returns the first failure.
    ///
    /// The specification stops at a failure. A broken plugin would then keep the others from releasing their addresses.
    pub async fn delete(&mut self, namespace: &Path, timeout: Duration) -> Result<(), String> {
        let caller = self.caller(namespace, timeout);
        let mut outcome = Ok(());
        for attachment in self.attachments.iter_mut().rev() {
            let mut failed = Vec::new();
            for plugin in attachment.plugins.iter().rev() {
                if let Err(error) = caller.call("DEL", attachment, plugin).await {
                    failed.insert(0, plugin.clone());
                    outcome = outcome.and(Err(error));
                }
            }
            attachment.plugins = failed;
        }
        self.attachments.retain(|attachment| !attachment.plugins.is_empty());
        outcome
    }

    /// The interfaces other than `eth0`.
    pub fn added_interfaces(&self) -> Vec<String> {
        let added = self.attachments.iter().filter(|attachment| !attachment.is_chained());
        added.map(|attachment| attachment.interface.clone()).collect()
    }

    fn write(&self, directory: &Path) -> io::Result<()> {
        let path = directory.join(format!("{}.json", self.id));
        if self.attachments.is_empty() {
            // No sync: plugins must accept a repeated `DEL`.
            return fs::remove_file(path);
        }
        if !directory.exists() {
            netns::private_dir(directory).map_err(io::Error::other)?;
            File::open(directory.join(".."))?.sync_all()?;
        }
        write_durably(&path, &serde_json::to_vec(self)?)
    }

    fn caller(&self, namespace: &Path, timeout: Duration) -> Caller {
        let Self { id, pod_uid, pod_namespace, pod_name, .. } = self;
        let arguments = format!(
            "IgnoreUnknown=1;K8S_POD_NAMESPACE={pod_namespace};K8S_POD_NAME={pod_name};\
             K8S_POD_INFRA_CONTAINER_ID={id};K8S_POD_UID={pod_uid}"
        );
        let variables = vec![
            ("CNI_ARGS", arguments),
            ("CNI_CONTAINERID", id.clone()),
            ("CNI_NETNS", namespace.display().to_string()),
            ("CNI_PATH", self.plugin_dir.display().to_string()),
        ];
        Caller { plugin_dir: self.plugin_dir.clone(), variables, timeout }
    }
}

impl CniAttachment {
    /// Whether it works on Shoal's own interface. Such attachments precede all others.
    pub fn is_chained(&self) -> bool {
        self.interface == INSIDE
    }

    fn describe(&self, plugin: &Map<String, Value>) -> String {
        format!("CNI plugin {:?} of network {:?}", text(plugin, "type"), self.network)
    }

    fn failure(&self, verb: &str, plugin: &Map<String, Value>, cause: &str) -> String {
        let cause: String = cause.chars().take(MAX_CAUSE_CHARS).collect();
        format!("{} failed on {verb}: {}", self.describe(plugin), cause.replace(char::is_control, " "))
    }
}

impl Caller {
    async fn call(
        &self,
        verb: &str,
        attachment: &CniAttachment,
        plugin: &Map<String, Value>,
    ) -> Result<Vec<u8>, String> {
        let version = attachment.version.as_str();
        let mut request = plugin.clone();
        request.insert("cniVersion".into(), version.into());
        request.insert("name".into(), attachment.network.as_str().into());
        // `DEL` has a `prevResult` from version 0.4.0 on.
        if let Some(previous) = attachment.result.as_ref().filter(|_| verb == "ADD" || !version.starts_with("0.3.")) {
            request.insert("prevResult".into(), result::convert(previous.clone(), version));
        }
        let input = Value::Object(request).to_string();
        let mut variables = self.variables.clone();
        variables.extend([("CNI_COMMAND", verb.to_owned()), ("CNI_IFNAME", attachment.interface.clone())]);
        let program = self.plugin_dir.join(text(plugin, "type"));
        let output = exec::run(&program, &variables, input.as_bytes(), self.timeout).await;
        output.map_err(|cause| attachment.failure(verb, plugin, &cause))
    }
}
