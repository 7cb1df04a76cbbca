//! The steps before a node process stops, in the order in which no API request fails. See `docs/internals/shutdown.md`.

use std::time::Duration;

use tokio::time::timeout;

use crate::stopping::StoppingNodes;
use shoal_api::request::drain::ApiDrain;
use shoal_kube::resource::id;
use shoal_store::Store;

/// How long a former leader waits for its successor to serve.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(2);

/// Closes the API, and then transfers the leadership. The floating API address follows the leader, and its move would
/// reset the connections that are still open.
pub(super) async fn run(api: &ApiDrain, store: &Store, stopping: &StoppingNodes) {
    let _end_handover = stopping.address.ended.clone().drop_guard();
    let mut unfinished = api.finish_requests().await;
    // First, so that a voter whose request for a pod is rejected knows that it should wait.
    stopping.announce(store).await;
    api.close();
    unfinished += api.until_closed().await;
    if unfinished > 0 {
        tracing::warn!(requests = unfinished, "the shutdown interrupts API requests that did not finish in time");
    }
    if store.leads() {
        store.step_aside().await;
        if !store.leads() {
            // Events are not in the Raft log. The successor copies the newest ones from this node before it serves.
            let events = store.of(id::EVENTS);
            let _ = tokio::join!(timeout(SUCCESSOR_TIMEOUT, events.barrier()), stopping.address.wait_for_leader(store));
        }
    }
}
