//! Connects the explain endpoints to the scheduler and the controllers, on which the API server must not depend.

use std::sync::Arc;

use rand::Rng;

use shoal_controllers::networking::gateway;
use shoal_controllers::preview::{self, Preview};
use shoal_controllers::scheduler;
use shoal_diagnosis::traffic::Traffic;
use shoal_kube::object::{DecodeError, Object};
use shoal_model::ResourceId;
use shoal_plan::Snapshot;
use shoal_plan::explain::{ForecastRequest, PlacementReport, Planner, PodForecast};
use shoal_plan::net::services::Services;

/// Translates routes and checks Secrets as the proxy does.
pub(super) fn traffic(snapshot: &Snapshot) -> Traffic {
    let mut traffic = Traffic { secret_problem: Some(crate::edge_process::secret_problem), ..Traffic::default() };
    if snapshot.list(gateway::GATEWAYS, None).next().is_some() {
        traffic.gateway_routes = gateway::table(snapshot, &snapshot.projection::<Services>());
    }
    traffic
}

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

    fn forecast(&self, request: ForecastRequest<'_>, rng: &mut dyn Rng) -> PodForecast {
        let after =
            Preview::within(request.budget, request.is_cancelled, request.snapshot, request.changes, request.now, rng);
        preview::pods::forecast(request.snapshot, &after, request.is_visible)
    }
}
