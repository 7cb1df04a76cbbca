//! One autoscaler's part of the scenario `autoscaling`: its objects, its load and its invariants.

use std::time::Duration;

use futures::future::LocalBoxFuture;
use serde_json::Value;

use crate::client::Client;
use crate::home::Home;
use crate::trace::Trace;
use shoal_actors::node::Core;
use shoal_actors::supervisor::Child;
use shoal_model::Timestamp;
use shoal_store::Store;

/// The simulated world at one step.
pub struct Stage<'a> {
    pub client: &'a Client,
    pub store: &'a Store,
    pub home: &'a Home,
    pub trace: &'a Trace,
    pub now: Timestamp,
    /// The time since this start of the node.
    pub uptime: Duration,
    /// Whether this is the last start, which is followed by three minutes without faults.
    pub is_calm: bool,
}

/// It outlives the crashes of the node.
pub trait AutoscalerSubject: Sync {
    /// Additional tasks for each start of the node.
    fn children(&self, _core: &Core) -> Vec<Child> {
        Vec::new()
    }

    /// Collection paths and objects. All exist before the first step.
    fn manifests(&self) -> Vec<(String, Value)>;

    /// Drives the load and checks the invariants, once per simulated second.
    fn step<'a>(&'a mut self, stage: &'a Stage<'a>) -> LocalBoxFuture<'a, Result<(), String>>;

    /// Checks the final state, and summarizes the run.
    fn finish(&self) -> Result<String, String>;
}
