//! Turns the audit settings into a policy and running sinks.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::file::{self, LogFile};
use super::metrics::AuditMetrics;
use super::webhook;
use crate::metrics::Metrics;
use crate::webhook_kubeconfig::WebhookKubeconfig;
use shoal_policy::audit::{AuditPolicy, DEFAULT_POLICY, read_policy};
use shoal_registry::Registry;
use shoal_registry::audit::{AuditConfig, EventBuffer};
use shoal_world::task::RestartPolicy;
use shoal_world::text_file;

/// The free space that a log in the data directory leaves to the store, in bytes.
const STORE_RESERVE_BYTES: u64 = 64 << 20;

/// The `audit` settings. An empty path turns its part off.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuditSettings {
    /// Empty for the default policy.
    pub policy_file: PathBuf,
    /// Absolute, relative to the data directory, or `-` for standard output.
    pub log_path: PathBuf,
    /// The size at which the file is rotated, in bytes.
    pub log_max_size: u64,
    /// The number of rotated files to keep.
    pub log_max_backups: u32,
    /// The kubeconfig of the webhook sink.
    pub webhook_config_file: PathBuf,
}

/// A checked configuration that has not been started.
pub struct AuditSetup {
    policy: AuditPolicy,
    has_policy_file: bool,
    file: Option<LogFile>,
    webhook: Option<WebhookKubeconfig>,
}

impl AuditSetup {
    /// Reads the policy and the kubeconfig. It creates no file.
    ///
    /// # Errors
    /// A message that names the setting, the file and the cause.
    pub fn load(settings: &AuditSettings, data: &Path) -> Result<Self, String> {
        let failed = |setting: &str, path: &Path, cause: String| {
            format!("failed to load audit.{setting} {}: {cause}", path.display())
        };
        let AuditSettings { policy_file, log_path, webhook_config_file, .. } = settings;
        let is_set = |path: &Path| !path.as_os_str().is_empty();
        let has_policy_file = is_set(policy_file);
        let text = if has_policy_file { text_file::read(policy_file) } else { Ok(DEFAULT_POLICY.to_owned()) };
        let policy = text
            .map_err(|error| error.to_string())
            .and_then(|text| read_policy(&text).map_err(|error| error.to_string()))
            .map_err(|cause| failed("policy_file", policy_file, cause))?;
        let webhook = is_set(webhook_config_file).then(|| WebhookKubeconfig::load(webhook_config_file)).transpose();
        let webhook = webhook.map_err(|cause| failed("webhook_config_file", webhook_config_file, cause))?;
        let path = data.join(log_path);
        let file = is_set(log_path).then(|| LogFile {
            min_free_bytes: if path.starts_with(data) { STORE_RESERVE_BYTES } else { 0 },
            path: (log_path != Path::new("-")).then_some(path),
            max_bytes: settings.log_max_size,
            max_backups: settings.log_max_backups,
        });
        Ok(Self { policy, has_policy_file, file, webhook })
    }

    /// Starts the log of `registry`, unless there is no sink. The tasks end with `AuditLog::close`.
    pub fn start(self, registry: &Registry, metrics: &Metrics) {
        let log = registry.audit();
        let world = registry.world();
        metrics.extend(|metrics| metrics.register_collector(Box::new(AuditMetrics(log.clone()))));
        let mut buffers = Vec::new();
        if let Some(file) = self.file.map(Arc::new) {
            let buffer = Arc::new(EventBuffer::new("log", file::LIMITS));
            buffers.push(Arc::clone(&buffer));
            let disk = Arc::clone(&world.disk);
            let run = move || file::run(Arc::clone(&file), Arc::clone(&buffer), Arc::clone(&disk));
            world.tasks.spawn("audit/log", RestartPolicy::OnFailure, run).detach();
        }
        if let Some(config) = self.webhook {
            let buffer = Arc::new(EventBuffer::new("webhook", webhook::LIMITS));
            buffers.push(Arc::clone(&buffer));
            let client = Arc::new(config.into_client(registry.store()));
            let run = move || webhook::run(Arc::clone(&client), Arc::clone(&buffer));
            world.tasks.spawn("audit/webhook", RestartPolicy::OnFailure, run).detach();
        }
        if !buffers.is_empty() {
            log.start(AuditConfig { policy: self.policy, includes_own_writes: self.has_policy_file, buffers }, world);
        }
    }
}
