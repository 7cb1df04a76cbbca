//! Cancellation of previews.

use rand::Rng;
use tokio::sync::Notify;

use super::*;
use shoal_kube::object::{DecodeError, Object};
use shoal_model::ResourceId;
use shoal_plan::Snapshot;
use shoal_plan::explain::{ForecastRequest, PlacementReport, Planner, PodForecast};

/// Computes until it is cancelled. It runs in a blocking task, which keeps a paused clock from advancing.
#[derive(Default)]
struct Endless {
    started: Notify,
    cancelled: Notify,
}

impl Planner for Endless {
    fn placement_sources(&self) -> Vec<ResourceId> {
        Vec::new()
    }

    fn explain_placement(&self, _: &Arc<Object>, _: &Snapshot) -> Result<PlacementReport, DecodeError> {
        unreachable!("the tests request only previews")
    }

    fn forecast_sources(&self) -> Vec<ResourceId> {
        Vec::new()
    }

    fn forecast(&self, request: ForecastRequest<'_>, _: &mut dyn Rng) -> PodForecast {
        assert!(!(request.is_cancelled)());
        self.started.notify_one();
        for _ in 0..3000 {
            if (request.is_cancelled)() {
                self.cancelled.notify_one();
                break;
            }
            std::thread::park_timeout(Duration::from_millis(10));
        }
        PodForecast::default()
    }
}

impl Endless {
    async fn is_cancelled(&self) -> bool {
        tokio::time::timeout(Duration::from_secs(1), self.cancelled.notified()).await.is_ok()
    }
}

async fn start_preview(api: &TestApi, planner: &Endless) -> impl Future<Output = Value> {
    let objects = json!({ "objects": [{ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "n" } }] });
    let mut response = Box::pin(api.ok("POST", "/shoal/v1/explain/plan", objects));
    tokio::select! {
        early = &mut response => panic!("the preview ended at once: {early}"),
        () = planner.started.notified() => {}
    }
    response
}

#[tokio::test]
async fn preview_stops_when_the_client_leaves_or_after_ten_seconds() {
    let (api, admin) = super::cluster::clustered().await;
    let planner = Arc::new(Endless::default());
    *admin.1.lock() = Some(planner.clone());

    let response = start_preview(&api, &planner).await;
    tokio::time::pause();
    drop(response);
    assert!(planner.is_cancelled().await);
    tokio::time::resume();

    let response = start_preview(&api, &planner).await;
    tokio::time::pause();
    tokio::time::advance(Duration::from_millis(10_001)).await;
    assert!(planner.is_cancelled().await);
    tokio::time::resume();
    assert_eq!(response.await["settled"], false);
}
