//! Runs admission plugins and commit guards in order.

use std::sync::Arc;

use serde_json::Value;

use super::authorization_webhook::AuthorizationWebhook;
use super::guard::{CommitGuard, PendingCommit};
use super::plugin::{Admission, Mutated, Reinvocation};
use super::request::AdmissionRequest;
use super::webhook::AdmissionWebhooks;
use shoal_kube::status::Status;
use shoal_plan::cluster::settings::LiveValues;
use shoal_store::Op;
use shoal_view::ObjectCache;

/// Checks, prunes and defaults an object that an external plugin has changed.
pub type Normalize<'a> = &'a (dyn Fn(&mut Value, Mutated) -> Result<(), Status> + Sync);

/// The admission plugins and commit guards of a registry. Every method stops at the first rejection and returns it.
#[derive(Default, shoal_model::ThreadSafe)]
pub struct AdmissionChain {
    plugins: Vec<Box<dyn Admission>>,
    guards: Vec<Box<dyn CommitGuard>>,
    webhooks: Option<AdmissionWebhooks>,
    authorization_webhook: AuthorizationWebhook,
    objects: Option<Arc<ObjectCache>>,
}

impl AdmissionChain {
    /// Appends a plugin.
    #[must_use]
    pub fn with_plugin(mut self, plugin: impl Admission) -> Self {
        self.plugins.push(Box::new(plugin));
        self
    }

    /// Removes the plugin with this name.
    pub fn remove_plugin(&mut self, name: &str) {
        self.plugins.retain(|plugin| plugin.name() != name);
    }

    /// Appends the plugin that calls webhooks, and keeps it for status reports.
    pub(super) fn with_webhooks(self, webhooks: AdmissionWebhooks) -> Self {
        Self { webhooks: Some(webhooks.clone()), ..self }.with_plugin(webhooks)
    }

    /// Sets the cache that [`Self::live_values`] reads.
    pub(super) fn with_cache(self, objects: Arc<ObjectCache>) -> Self {
        Self { objects: Some(objects), ..self }
    }

    /// Reads the cluster settings. `None` until the node has them.
    pub(crate) fn live_values<T>(&self, read: impl FnOnce(&LiveValues) -> T) -> Option<T> {
        self.objects.as_ref()?.snapshot().live_values().map(read)
    }

    pub(crate) fn webhooks(&self) -> Option<&AdmissionWebhooks> {
        self.webhooks.as_ref()
    }

    pub(crate) fn authorization_webhook(&self) -> &AuthorizationWebhook {
        &self.authorization_webhook
    }

    /// Appends a guard.
    #[must_use]
    pub fn with_guard(mut self, guard: impl CommitGuard) -> Self {
        self.guards.push(Box::new(guard));
        self
    }

    /// Adds the plugins' own metrics to `registry`.
    pub fn register_metrics(&self, registry: &mut prometheus_client::registry::Registry) {
        self.plugins.iter().for_each(|plugin| plugin.register_metrics(registry));
    }

    /// Whether an external plugin matches `request`.
    pub fn has_external(&self, request: &AdmissionRequest<'_>) -> bool {
        self.plugins.iter().any(|plugin| plugin.is_external() && applies(&**plugin, request))
    }

    /// Runs the mutation phase, and returns whether an external plugin changed the object.
    ///
    /// As in Kubernetes (`apiserver/pkg/admission/reinvocation.go`), such a change causes exactly one more pass over all
    /// plugins, so that an injected container gets its token mount and default limits.
    ///
    /// # Errors
    /// If a plugin or `normalize` rejects the object.
    pub async fn mutate(
        &self,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
        normalize: Normalize<'_>,
    ) -> Result<bool, Status> {
        let mut reinvocation = Reinvocation::default();
        let mut is_changed = false;
        loop {
            for plugin in self.plugins.iter().filter(|plugin| plugin.mutates(request) && applies(&***plugin, request)) {
                let before = (plugin.is_external() && !plugin.reports_changes()).then(|| object.clone());
                plugin.mutate(request, object, &mut reinvocation).await?;
                let observed = before.is_some_and(|before| before != *object).then_some(Mutated::Unchecked);
                if let Some(state) = reinvocation.take_reported_change().or(observed) {
                    tracing::debug!(plugin = plugin.name(), "an external admission plugin changed the object");
                    normalize(object, state)?;
                    is_changed = true;
                }
            }
            if !is_changed || reinvocation.is_second_pass() {
                return Ok(is_changed);
            }
            reinvocation.begin_second_pass();
        }
    }

    /// Runs the validation phase.
    ///
    /// # Errors
    /// If a plugin rejects the object.
    pub async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        for plugin in self.plugins.iter().filter(|plugin| applies(&***plugin, request)) {
            plugin.validate(request, object).await?;
        }
        Ok(())
    }

    /// Runs both phases for a request that has no strategy. Returns the result of [`Self::mutate`].
    ///
    /// # Errors
    /// If a plugin or `normalize` rejects the object.
    pub async fn admit(
        &self,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
        normalize: Normalize<'_>,
    ) -> Result<bool, Status> {
        let is_changed = self.mutate(request, object, normalize).await?;
        self.validate(request, object).await?;
        Ok(is_changed)
    }

    /// Runs [`CommitGuard::prepare`].
    ///
    /// # Errors
    /// If a guard rejects the write.
    pub fn prepare(&self, commit: &PendingCommit<'_>, object: &mut Value) -> Result<(), Status> {
        self.guards.iter().filter(|guard| guard.matches(commit)).try_for_each(|guard| guard.prepare(commit, object))
    }

    /// Runs [`CommitGuard::check`], and returns the operations to commit with the write.
    ///
    /// # Errors
    /// If a guard rejects the write.
    pub fn guard(&self, commit: &PendingCommit<'_>, object: &Value) -> Result<Vec<Op>, Status> {
        let mut ops = Vec::new();
        for guard in self.guards.iter().filter(|guard| guard.matches(commit)) {
            ops.extend(guard.check(commit, object)?);
        }
        Ok(ops)
    }
}

/// Whether `plugin` is called for `request`.
fn applies(plugin: &dyn Admission, request: &AdmissionRequest<'_>) -> bool {
    !(request.is_detached && plugin.is_external()) && plugin.matches(request)
}
