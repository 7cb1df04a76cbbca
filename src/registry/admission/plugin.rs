//! The interface of a request admission plugin.

use std::any::Any;

use async_trait::async_trait;
use serde_json::Value;

use super::request::AdmissionRequest;
use shoal_kube::status::Status;

/// A plugin that mutates or validates clients' requests.
#[async_trait]
pub trait Admission: Send + Sync + 'static {
    /// The plugin's name; Kubernetes' name if it has the same plugin.
    fn name(&self) -> &'static str;

    /// Whether the plugin is called for `request`. Runs for every request and phase, so it must be cheap.
    fn matches(&self, request: &AdmissionRequest<'_>) -> bool;

    /// Whether code outside Shoal decides the mutations. If such a plugin changes the object, the object is checked and
    /// defaulted again, and all plugins get a second pass.
    fn is_external(&self) -> bool {
        false
    }

    /// Whether [`Self::mutate`] is called for a request that matches. Skipping an external plugin saves a copy of the object.
    fn mutates(&self, _request: &AdmissionRequest<'_>) -> bool {
        true
    }

    /// Whether an external plugin calls [`Reinvocation::report_change`]. If not, the chain compares the object with a copy.
    fn reports_changes(&self) -> bool {
        false
    }

    /// Changes or rejects the object. It must be idempotent, and a built-in plugin must write defaulted values.
    ///
    /// The strategy has not run yet: a new object has no uid and may have no name, and the parts that the request cannot
    /// write, such as the spec in a status update, are as the client sent them or are missing.
    async fn mutate(
        &self,
        _request: &AdmissionRequest<'_>,
        _object: &mut Value,
        _reinvocation: &mut Reinvocation,
    ) -> Result<(), Status> {
        Ok(())
    }

    /// Adds the plugin's own metrics to `registry`.
    fn register_metrics(&self, _registry: &mut prometheus_client::registry::Registry) {}

    /// Accepts or rejects the final, valid object.
    async fn validate(&self, _request: &AdmissionRequest<'_>, _object: &Value) -> Result<(), Status> {
        Ok(())
    }
}

/// The state in which an external plugin leaves an object that it has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutated {
    Unchecked,
    /// The plugin has checked, pruned and defaulted it.
    Normalized,
}

/// The state of one request's mutation phase, which has one or two passes.
#[derive(Default)]
pub struct Reinvocation {
    is_second_pass: bool,
    reported_change: Option<Mutated>,
    states: Vec<Box<dyn Any + Send>>,
}

impl Reinvocation {
    /// Whether the plugin has already been called for this request. An external plugin decides whether to act again.
    pub fn is_second_pass(&self) -> bool {
        self.is_second_pass
    }

    /// Calls `access` with the request's value of type `T`, which starts as the default and lasts through both passes.
    pub fn with_state<T: Default + Send + 'static, R>(&mut self, access: impl FnOnce(&mut T) -> R) -> R {
        if let Some(state) = self.states.iter_mut().find_map(|state| state.downcast_mut()) {
            return access(state);
        }
        let mut state = T::default();
        let result = access(&mut state);
        self.states.push(Box::new(state));
        result
    }

    /// Records that the running plugin has changed the object. See [`Admission::reports_changes`].
    pub fn report_change(&mut self, state: Mutated) {
        self.reported_change = Some(state);
    }

    pub(super) fn take_reported_change(&mut self) -> Option<Mutated> {
        self.reported_change.take()
    }

    pub(super) fn begin_second_pass(&mut self) {
        self.is_second_pass = true;
    }
}
