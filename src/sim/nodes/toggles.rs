//! API clients that patch one `ConfigMap` between two values through every replica.
//!
//! The values repeat on purpose: to a lagging replica, such a patch can look like a no-op.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt as _;
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::client::Client;
use crate::cluster::workload::Shared;
use crate::mesh::net::Slot;
use crate::mesh::time::{NodeClock, SimTime};
use shoal_kube::json::text;
use shoal_world::entropy::Rng;

/// Namespace of the `ConfigMap`.
pub const NAMESPACE: &str = "default";
/// Name of the `ConfigMap`.
pub const NAME: &str = "toggle";
/// Range of the pause between two patches of one client.
const PAUSE_MS: std::ops::Range<u64> = 200..1_200;
/// A client abandons a request after this long. It allows for several syncs of a slow disk.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A patch that the API acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcknowledgedPatch {
    /// The node that served it.
    pub node: Slot,
    /// When it was sent.
    pub sent: SimTime,
    /// When the response arrived.
    pub answered: SimTime,
    /// The value in the request.
    pub requested: String,
    /// The value in the response.
    pub returned: String,
    /// The `resourceVersion` in the response.
    pub revision: u64,
}

/// Sends patches until the run is quiet, and records those that are acknowledged.
pub async fn work(client: Client, slot: Slot, clock: Arc<NodeClock>, shared: Shared, mut rng: Rng) {
    let collection = format!("/api/v1/namespaces/{NAMESPACE}/configmaps");
    let path = format!("{collection}/{NAME}");
    while !shared.is_quiet() {
        sleep(Duration::from_millis(rng.random_range(PAUSE_MS))).await;
        let requested = if rng.random_bool(0.5) { "on" } else { "off" };
        let sent = clock.global();
        let patch = client.patch(&path, json!({"data": {"value": requested}}));
        let Ok(response) = timeout(REQUEST_TIMEOUT, patch).await else { continue };
        let revision = response.revision().filter(|_| response.done());
        shared.trace.note(format!("n{slot} patches {NAME} to {requested}: {} at {revision:?}", response.code));
        if let Some(revision) = revision {
            let (requested, returned) = (requested.to_owned(), text(&response.body, "/data/value").to_owned());
            let patch = AcknowledgedPatch { node: slot, sent, answered: clock.global(), requested, returned, revision };
            shared.history.lock().api_patches.push(patch);
        } else if response.code == 404 {
            client.post(&collection, json!({"metadata": {"name": NAME}})).await;
        }
    }
}
