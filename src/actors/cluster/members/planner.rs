//! Connects the explain endpoints to the scheduler and the controllers, on which the API server must not depend.

use std::sync::Arc;

use rand::RngCore;

use shoal_controllers::preview::{self, Preview};
use shoal_controllers::scheduler;
use shoal_kube::object::{DecodeError, Object};
use shoal_model::ResourceId;
use shoal_plan::Snapshot;
use shoal_plan::explain::{ForecastRequest, PlacementReport, Planner, PodForecast};

pub(super) struct BuiltInPlanner;

impl Planner for BuiltInPlanner {
    fn placement_sources(&self) -> Vec<ResourceId> {
        scheduler::SOURCES.to_vec()
    }

    fn explain_placement(&self, pod: &Arc<Object>, snapshot: &Snapshot) -> Result<PlacementReport, DecodeError> {
        scheduler::explain::report(pod, snapshot)
    }

    fn forecast_sources(&self) -> Vec<ResourceId> {
        preview::sources().into_iter().collect()
    }

    fn forecast(&self, request: ForecastRequest<'_>, rng: &mut dyn RngCore) -> PodForecast {
        let after =
            Preview::within(request.budget, request.is_cancelled, request.snapshot, request.changes, request.now, rng);
        preview::pods::forecast(request.snapshot, &after, request.is_visible)
    }
}
