//! Creates the deferred webhook configurations once their pods run. Created earlier, they could reject those pods.

use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::target::ImportTarget;
use crate::client::escape;
use crate::failure::Failure;
use shoal_import::objects::{ClusterObjects, key_text};
use shoal_kube::json::{at, list, text};
use shoal_registry::backup::import::ImportBatches;

/// Maximum wait for the pods of all webhooks, which includes the pull of their images.
pub const BACKEND_TIMEOUT: Duration = Duration::from_mins(3);
/// After this time a running pod need not be ready. An operator that writes its own `caBundle` becomes ready only
/// when its configuration exists.
const READINESS_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Ordered from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum BackendState {
    Absent,
    Running,
    Ready,
}

/// Waits until some of `pending` can be created, and returns them. The caller limits the wait, which began at `since`.
pub async fn wait_for_backends(target: &ImportTarget, pending: &ClusterObjects, since: Instant) -> ClusterObjects {
    loop {
        let mut due = ClusterObjects::new();
        for (key, configuration) in pending {
            match configuration_state(target, configuration).await {
                BackendState::Ready => {}
                BackendState::Running if since.elapsed() >= READINESS_TIMEOUT => eprintln!(
                    "warning: the pod of {} runs but is not ready; the webhook rejects requests until it is ready, \
                     unless you run `shoal admission bypass`",
                    key_text(key)
                ),
                _ => continue,
            }
            due.insert(key.clone(), configuration.clone());
        }
        if !due.is_empty() {
            return due;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Writes configurations as the import `name`. Returns those that the server left out, each with the reason.
pub async fn create(target: &ImportTarget, name: &str, due: &ClusterObjects) -> Result<Vec<String>, Failure> {
    let mut missing = ClusterObjects::new();
    for (key, configuration) in due {
        let (group, plural) = key.group_plural();
        // Some operators create their configuration when they start.
        if target.find(&format!("/apis/{group}/v1/{plural}/{}", escape(&key.name))).await?.is_none() {
            missing.insert(key.clone(), configuration.clone());
        }
    }
    if missing.is_empty() {
        return Ok(Vec::new());
    }
    let batches = ImportBatches::new(&missing)?;
    let run = target.begin(name).await?;
    let written = target.write(run, &batches.stages).await;
    // No other object depends on these, so the controllers also resume after a failure.
    target.finish(run).await?;
    written
}

async fn configuration_state(target: &ImportTarget, configuration: &Value) -> BackendState {
    let webhooks = list(configuration, "/webhooks").iter().filter(|hook| text(hook, "/failurePolicy") != "Ignore");
    let mut state = BackendState::Ready;
    for service in webhooks.filter_map(|hook| hook.pointer("/clientConfig/service")) {
        state = state.min(service_state(target, service).await.unwrap_or(BackendState::Absent));
    }
    state
}

/// `None` if an object is missing or a request failed. The next poll tries again.
async fn service_state(target: &ImportTarget, reference: &Value) -> Option<BackendState> {
    let namespace = escape(text(reference, "/namespace"));
    let name = escape(text(reference, "/name"));
    let service = target.find(&format!("/api/v1/namespaces/{namespace}/services/{name}")).await.ok()??;
    if text(&service, "/spec/type") == "ExternalName" {
        return Some(BackendState::Ready);
    }
    let selector = escape("kubernetes.io/service-name=") + &name;
    let path = format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices?labelSelector={selector}");
    let slices = target.find(&path).await.ok()??;
    let endpoints = || list(&slices, "/items").iter().flat_map(|slice| list(slice, "/endpoints"));
    // As in Kubernetes, an endpoint without the condition is ready.
    if endpoints().any(|endpoint| at(endpoint, "/conditions/ready").as_bool() != Some(false)) {
        return Some(BackendState::Ready);
    }
    for pod in endpoints().filter_map(|endpoint| at(endpoint, "/targetRef/name").as_str()) {
        let pod = target.find(&format!("/api/v1/namespaces/{namespace}/pods/{}", escape(pod))).await.ok()??;
        if text(&pod, "/status/phase") == "Running" {
            return Some(BackendState::Running);
        }
    }
    Some(BackendState::Absent)
}
