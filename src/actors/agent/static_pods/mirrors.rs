//! The loop `agent/mirror-pods`: keeps a mirror pod in the API for each static pod, and sends their events.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::StaticPodServices;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{Backoff, ObjectKey, Revision};
use shoal_plan::Command;
use shoal_plan::pod::static_pod::StaticPod;
use shoal_plan::pod::static_pod::mirror_pod::{self, MirrorInputs};
use shoal_view::Stored as _;

/// The delays while a mirror pod is not current.
const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(15));
/// The minimum time between two passes, in case another client keeps undoing the writes.
const PAUSE: Duration = Duration::from_millis(100);
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// What the loop remembers about one name.
#[derive(Default)]
struct Progress {
    /// The revisions of the static pod and of its mirror pod after the last status update.
    synced: Option<(Revision, Revision)>,
    /// The last failure, which is logged once.
    failure: Option<String>,
}

enum Outcome {
    /// Neither a static pod nor a mirror pod has the name.
    Absent,
    Current,
    /// The mirror pod was created or deleted, or was changed concurrently.
    Changed,
}

/// Runs until the agent stops. It does nothing on a node without static pods and mirror pods.
pub async fn run(parts: StaticPodServices) {
    let mut names = BTreeMap::new();
    let mut retries = 0_u32;
    loop {
        let work = parts.static_pods.mirror_work.notified();
        if sync_all(&parts, &mut names).await {
            retries = 0;
            work.await;
        } else {
            let _ = timeout(RETRY.delay(retries), work).await;
            retries = retries.saturating_add(1);
        }
        sleep(PAUSE).await;
    }
}

/// Returns whether nothing is left to do.
async fn sync_all(parts: &StaticPodServices, names: &mut BTreeMap<ObjectKey, Progress>) -> bool {
    let changed = {
        let mut state = parts.static_pods.state.lock();
        // Until the pods are loaded, every mirror pod would look like an orphan.
        if state.set.is_none() {
            return true;
        }
        std::mem::take(&mut state.changed_mirrors)
    };
    let pods = parts.static_pods.objects();
    for key in changed.into_iter().chain(pods.iter().map(|pod| pod.key.clone())) {
        names.entry(key).or_default();
    }
    let mut is_done = true;
    for (key, mut progress) in std::mem::take(names) {
        let pod = pods.iter().find(|pod| pod.key == key).map(|pod| &**pod);
        match sync(parts, &key, pod, &mut progress).await {
            Ok(Outcome::Absent) => continue,
            Ok(Outcome::Current) => progress.failure = None,
            Ok(Outcome::Changed) => is_done = false,
            Err(error) => {
                if progress.failure.as_ref() != Some(&error) {
                    tracing::warn!(pod = %key, error, "failed to update a mirror pod; the static pod is not affected");
                }
                progress.failure = Some(error);
                is_done = false;
            }
        }
        names.insert(key, progress);
    }
    send_events(parts).await && is_done
}

async fn sync(
    parts: &StaticPodServices,
    key: &ObjectKey,
    pod: Option<&Object>,
    progress: &mut Progress,
) -> Result<Outcome, String> {
    let stored = parts.objects.get(key).map(|record| record.object());
    let revisions = pod.zip(stored.as_ref()).map(|(pod, stored)| (pod.revision, stored.revision));
    if revisions.zip(progress.synced).is_some_and(|(now, synced)| now.0 == synced.0 && now.1 <= synced.1) {
        return Ok(Outcome::Current);
    }
    let node = parts.objects.get(&ObjectKey::new(id::NODES, "", &parts.node.name)).map(|record| record.object());
    let pod = pod.map(Object::value).transpose().map_err(|error| error.to_string())?.map(StaticPod);
    let inputs =
        MirrorInputs { pod: pod.as_ref(), stored: stored.as_ref(), node_name: &parts.node.name, node: node.as_ref() };
    let Some(command) = mirror_pod::next(inputs)? else { return Ok(Outcome::Absent) };
    let is_status = matches!(command, Command::Apply { .. });
    match execute(parts, command).await {
        Ok(written) if is_status => {
            progress.synced = revisions.map(|(own, stored)| (own, written.unwrap_or(stored)));
            Ok(Outcome::Current)
        }
        Ok(_) | Err((409, _)) => Ok(Outcome::Changed),
        Err((_, message)) => Err(message),
    }
}

/// Returns false if the API is unavailable. The event stays queued then; one that the API rejects is dropped.
async fn send_events(parts: &StaticPodServices) -> bool {
    let count = parts.static_pods.state.lock().events.len();
    for _ in 0..count {
        let Some(event) = parts.static_pods.state.lock().events.front().cloned() else { break };
        if let Err((503.., _)) = execute(parts, event.clone()).await {
            return false;
        }
        let mut state = parts.static_pods.state.lock();
        if state.events.front() == Some(&event) {
            state.events.pop_front();
        }
    }
    true
}

/// Writes as the node. A failure is an HTTP status code and a message.
async fn execute(parts: &StaticPodServices, command: Command) -> Result<Option<Revision>, (u16, String)> {
    let identity = format!("system:node:{}", parts.node.name);
    match timeout(WRITE_TIMEOUT, parts.executor.execute(&identity, 0, command)).await {
        Ok(result) => result.map_err(|status| (status.code, status.message)),
        Err(_) => Err((504, format!("the API did not respond within {} s", WRITE_TIMEOUT.as_secs()))),
    }
}
