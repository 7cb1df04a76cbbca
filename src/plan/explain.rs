//! The results of `shoal why` and `shoal plan`, and the interface through which the API server computes them.

use std::sync::Arc;

use rand::Rng;
use serde_json::Value;

use crate::Snapshot;
use shoal_kube::object::{DecodeError, Object};
pub use shoal_model::explain::{PlacementReport, PodForecast, PodForecastRow};
use shoal_model::{ObjectKey, ResourceId, Timestamp};

/// Runs the scheduler and the workload controllers on a copy of the cluster. It writes nothing.
pub trait Planner: Send + Sync {
    /// The resources that [`Self::explain_placement`] reads.
    fn placement_sources(&self) -> Vec<ResourceId>;

    /// Runs the scheduler for `pod`. Fails if the pod or a node cannot be decoded.
    fn explain_placement(&self, pod: &Arc<Object>, snapshot: &Snapshot) -> Result<PlacementReport, DecodeError>;

    /// The resources that [`Self::forecast`] reads.
    fn forecast_sources(&self) -> Vec<ResourceId>;

    /// Predicts the effect of the changes on pods.
    fn forecast(&self, request: ForecastRequest<'_>, rng: &mut dyn Rng) -> PodForecast;
}

/// The input of [`Planner::forecast`].
pub struct ForecastRequest<'a> {
    /// The cluster before the changes.
    pub snapshot: &'a Snapshot,
    /// The new versions of the changed objects.
    pub changes: Vec<(ObjectKey, Value)>,
    pub now: Timestamp,
    /// Maximum bytes of objects that the controllers may write.
    pub budget: usize,
    /// Whether the deadline has passed or the client has left. The forecast then ends unsettled.
    pub is_cancelled: &'a dyn Fn() -> bool,
    /// Whether the forecast may name the pods of a namespace.
    pub is_visible: &'a dyn Fn(&str) -> bool,
}
