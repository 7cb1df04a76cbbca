//! The task `static-pods`: follows the static pod directory, and saves the pods in a checkpoint.
//!
//! The checkpoint has the last valid content of each file and each pod's status. With it, a restarted node adopts a
//! pod whose file is invalid, and neither repeats its hooks nor forgets its results.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::directory::ManifestDirectory;
use super::{StaticPodServices, StaticPods};
use crate::service::Service;
use crate::supervisor::Child;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey};
use shoal_plan::Command;
use shoal_plan::command::Regarding;
use shoal_plan::pod::static_pod::set::{FileState, Observation, StaticPodSet};
use shoal_runtime::Phase;
use shoal_world::task::{TaskError, spawn_blocking};
use shoal_world::tick;

/// The name of the checkpoint in the data directory.
const CHECKPOINT: &str = "static-pods.json";
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// The interval while the node has neither manifests nor static pods.
const IDLE_INTERVAL: Duration = Duration::from_secs(4);
/// How long a start waits for files that keep changing before it goes on with their previous content.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay after a failed write of the checkpoint.
const SAVE_RETRY: Duration = Duration::from_secs(10);

type Listing = io::Result<BTreeMap<String, FileState>>;

/// The task. Without a `directory`, it stops the static pods of an earlier configuration.
pub fn child(parts: StaticPodServices, directory: Option<PathBuf>, data: &Path) -> Child {
    let checkpoint = data.join(CHECKPOINT);
    Service::child("static-pods", move || {
        let (parts, directory, checkpoint) = (parts.clone(), directory.clone(), checkpoint.clone());
        async move {
            let stored = read_checkpoint(&checkpoint);
            let saving = save(&parts.static_pods, &checkpoint, stored.clone());
            futures::try_join!(follow(&parts, directory, stored), saving).map(drop)
        }
    })
}

async fn follow(parts: &StaticPodServices, path: Option<PathBuf>, stored: StaticPodSet) -> Result<(), TaskError> {
    let mut directory = path.clone().map(|path| ManifestDirectory::new(path, parts.node.name.clone()));
    let mut stored = parts.static_pods.state.lock().set.is_none().then_some(stored);
    let mut reported = BTreeSet::new();
    let began = Instant::now();
    loop {
        let elapsed = began.elapsed();
        let listing;
        (directory, listing) = spawn_blocking(move || {
            let listing = directory.as_mut().map_or_else(|| Ok(BTreeMap::new()), |directory| directory.scan(elapsed));
            (directory, listing)
        })
        .await?;
        let is_settled = listing.iter().flat_map(BTreeMap::values).all(|state| *state != FileState::Changing);
        // After a reboot, the previous version of a changed file must not start.
        if let Some(set) = stored.take_if(|_| is_settled || elapsed >= FIRST_READ_TIMEOUT) {
            load(parts, set, &listing, elapsed).await?;
        }
        let problems = observe(parts, path.as_deref(), &listing, elapsed);
        parts.static_pods.state.lock().is_complete = stored.is_none() && is_settled && problems.is_empty();
        problems.difference(&reported).for_each(|problem| report(parts, problem));
        reported = problems;
        let is_idle = !listing.is_ok_and(|files| !files.is_empty()) && parts.static_pods.objects().is_empty();
        let pause = if is_idle { tick::sleep(IDLE_INTERVAL) } else { sleep(SCAN_INTERVAL) };
        pause.await;
    }
}

/// Publishes the checkpoint's pods together with the first listing.
async fn load(
    parts: &StaticPodServices,
    mut set: StaticPodSet,
    listing: &Listing,
    elapsed: Duration,
) -> Result<(), TaskError> {
    if set.pods().next().is_some() {
        let states = parts.runtime.containers().await?.into_iter();
        let running = states.filter(|state| matches!(state.phase, Phase::Running { .. }));
        let running: BTreeSet<String> = running.map(|state| state.id.pod_uid).collect_tree();
        let is_listed = |name: &str| listing.as_ref().map_or(true, |files| files.contains_key(name));
        set.recover(is_listed, &running, parts.clock.now());
    }
    if let Ok(files) = listing {
        set.observe(files, elapsed);
    }
    set.advance(parts.clock.now());
    parts.static_pods.load(set);
    Ok(())
}

/// Applies a listing and returns its problems. A directory that cannot be listed stops no pod.
fn observe(parts: &StaticPodServices, path: Option<&Path>, listing: &Listing, elapsed: Duration) -> BTreeSet<String> {
    let mut seen = Observation::default();
    parts.static_pods.update(|set| match listing {
        Ok(files) => {
            seen = set.observe(files, elapsed);
            set.advance(parts.clock.now()) || seen.has_changed
        }
        Err(error) => {
            set.observe_failure();
            // Most nodes have no such directory.
            if error.kind() != io::ErrorKind::NotFound || set.pods().next().is_some() {
                seen.problems.extend(path.map(|path| format!("failed to list {}: {error}", path.display())));
            }
            false
        }
    });
    seen.problems
}

fn report(parts: &StaticPodServices, problem: &str) {
    tracing::warn!(problem, "failed to read a static pod manifest; running static pods are unchanged");
    let regarding = Box::new(Regarding {
        key: ObjectKey::new(id::NODES, "", &parts.node.name),
        api_version: "v1".to_owned(),
        kind: "Node".to_owned(),
        // As in a kubelet's events, which is how `kubectl describe node` finds them.
        uid: parts.node.name.clone(),
        field_path: String::new(),
    });
    let event = Command::Event { regarding, warning: true, reason: "InvalidStaticPod".into(), message: problem.into() };
    parts.static_pods.queue_event(event);
}

/// Without a checkpoint, the pods of valid files are still adopted, because their UIDs follow from the files.
fn read_checkpoint(path: &Path) -> StaticPodSet {
    match fs::read(path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
        Ok(set) => set,
        Err(error) if error.kind() == io::ErrorKind::NotFound => StaticPodSet::default(),
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "failed to read the checkpoint of the static pods");
            StaticPodSet::default()
        }
    }
}

/// Writes the checkpoint after each change. A failure delays no pod.
async fn save(pods: &StaticPods, path: &Path, saved: StaticPodSet) -> Result<(), TaskError> {
    let mut saved = serde_json::to_vec(&saved)?;
    let mut changes = pods.subscribe();
    loop {
        let current = pods.state.lock().set.as_ref().map(serde_json::to_vec).transpose()?;
        if let Some(bytes) = current.filter(|bytes| *bytes != saved) {
            let target = path.to_owned();
            match spawn_blocking(move || write_checkpoint(&target, &bytes).map(|()| bytes)).await? {
                Ok(bytes) => saved = bytes,
                Err(error) => {
                    tracing::warn!(path = %path.display(), %error, "failed to write the checkpoint of the static pods");
                    sleep(SAVE_RETRY).await;
                    continue;
                }
            }
        }
        changes.changed().await?;
    }
}

fn write_checkpoint(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let draft = path.with_extension("new");
    // A manifest can hold credentials.
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&draft)?;
    file.write_all(bytes)?;
    file.sync_data()?;
    fs::rename(draft, path)
}
