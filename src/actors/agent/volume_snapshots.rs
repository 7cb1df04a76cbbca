//! The node's side of VolumeSnapshots, and of the local volumes that are restored from a snapshot or cloned.
//!
//! Every task is derived from one object and can be repeated. A copy is cancelled when its object no longer asks for it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until};

use super::mounter::{self, AGAIN_AFTER, VolumeServices};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{Backoff, ObjectKey, Scope};
use shoal_plan::cluster::restore;
use shoal_plan::storage::VolumeFacts;
use shoal_plan::storage::data_source::{FROM_CLONE, FROM_SNAPSHOT};
use shoal_plan::storage::disk_size::{self, DISK_BYTES, SPARE_BYTES};
use shoal_plan::storage::local::{self, VolumeTask};
use shoal_plan::storage::node_volume;
use shoal_plan::storage::volume_snapshot::{self, ContentTask, SNAPSHOT_CONTENTS, SnapshotContent, SnapshotHandle};
use shoal_plan::{Command, select, write};
use shoal_procedure::undo::resources::{FROM_TRASH, KEEP_IN_TRASH};
use shoal_runtime::Error;
use shoal_runtime::volume::{LocalSnapshots, NodeVolume, SnapshotManifest, TrashRequest};
use shoal_view::{Stored as _, WatchEvent, Watcher};
use shoal_world::task::spawn_blocking;

/// The most objects that are handled at a time, and the most of them that copy data.
const MAX_TASKS: usize = 64;
const MAX_COPIES: usize = 2;
/// The delay after a failed request to the API.
const REPORT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(30));
/// The delay after a failed restore or clone. Each attempt at a clone freezes the pods of its source.
const COPY_BACKOFF: Backoff = Backoff::new(AGAIN_AFTER, Duration::from_mins(30));
/// How often a running copy checks that it is still wanted.
const CANCEL_INTERVAL: Duration = Duration::from_secs(1);
/// How often the spare space of the volumes' disk is measured.
const SPACE_INTERVAL: Duration = Duration::from_secs(15);
const NOT_IN_TRASH: &str = "the snapshot's data has expired, was purged, or was released for disk space";

struct SnapshotAgent {
    parts: VolumeServices,
    snapshots: LocalSnapshots,
    copies: Semaphore,
}

/// Works until the agent ends. Returns at once on a node without real volumes.
pub async fn run(parts: VolumeServices) {
    let Some(volumes) = parts.volumes.local() else { return };
    let agent = &SnapshotAgent { parts, snapshots: LocalSnapshots(volumes), copies: Semaphore::new(MAX_COPIES) };
    tokio::join!(agent.report_disk_size(), agent.report_spare_space(), agent.watch());
}

impl SnapshotAgent {
    async fn watch(&self) {
        let scopes = [SNAPSHOT_CONTENTS, id::PERSISTENT_VOLUMES].map(|resource| Scope::resource(resource, None));
        let [mut contents, mut volumes] = scopes.clone().map(|scope| Watcher::new(self.parts.objects.clone(), scope));
        let mut due = BTreeSet::new();
        let mut begun = BTreeSet::new();
        // For each object whose task has failed: the number of failures, and the time of the next attempt if it is to come.
        let mut failures: BTreeMap<ObjectKey, (u32, Option<Instant>)> = BTreeMap::new();
        let mut running = FuturesUnordered::new();
        loop {
            let next: Vec<ObjectKey> = due.difference(&begun).take(MAX_TASKS - begun.len()).cloned().collect();
            for key in next {
                due.remove(&key);
                begun.insert(key.clone());
                running.push(async move { (Box::pin(self.tend(&key)).await, key) });
            }
            let retry_at = failures.values().filter_map(|(_, at)| *at).min();
            let event = tokio::select! {
                biased;
                Some((outcome, key)) = running.next() => {
                    begun.remove(&key);
                    let count = failures.remove(&key).map_or(0, |(count, _)| count);
                    if let Err(backoff) = outcome {
                        failures.insert(key, (count.saturating_add(1), Some(Instant::now() + backoff.delay(count))));
                    }
                    continue;
                }
                () = sleep_until(retry_at.unwrap_or_else(Instant::now)), if retry_at.is_some() => {
                    for (key, (_, at)) in &mut failures {
                        due.extend(at.take_if(|at| *at <= Instant::now()).map(|_| key.clone()));
                    }
                    continue;
                }
                event = contents.next() => event,
                event = volumes.next() => event,
            };
            match event {
                WatchEvent::Listed(records) => due.extend(records.iter().map(|record| record.key.clone())),
                WatchEvent::Changed(batch) => {
                    let keys = batch.changes.iter().map(|change| &change.record.key);
                    due.extend(keys.filter(|key| scopes.iter().any(|scope| scope.covers(key))).cloned());
                }
            }
        }
    }

    /// Does the task of one object, if it has one. An error is the backoff for the next attempt.
    async fn tend(&self, key: &ObjectKey) -> Result<(), Backoff> {
        let Some(object) = self.get(key) else { return Ok(()) };
        if key.is(id::PERSISTENT_VOLUMES) {
            return if self.is_to_be_filled(&object) { self.fill(&object).await } else { Ok(()) };
        }
        let Some((task, handle)) = ContentTask::of(&object, &self.parts.node.name) else { return Ok(()) };
        if task != ContentTask::Verify {
            self.confirm(&object).await?;
        }
        let commands = match task {
            ContentTask::Begin => vec![volume_snapshot::report_begun(&object, &handle)],
            ContentTask::Take(_) if matches!(local::source(&object), Some((FROM_TRASH, _))) => {
                let found = self.snapshots.recover(&handle.id).await.map_err(|error| {
                    tracing::warn!(snapshot = handle.id, %error, "failed to restore a snapshot from the trash; retrying");
                    REPORT_BACKOFF
                })?;
                self.report(&object, &handle, Ok(found), NOT_IN_TRASH)
            }
            ContentTask::Take(volume) => self.take(&object, &handle, &volume).await,
            ContentTask::Verify => {
                let found = self.snapshots.find(&handle.id).await;
                self.report(&object, &handle, found, &format!("snapshot {handle} has no data"))
            }
            // The rest of a restore may bring the VolumeSnapshot back.
            ContentTask::Delete if self.get(&restore::mark_key()).is_some() => return Err(REPORT_BACKOFF),
            ContentTask::Delete => match self.delete(&object, &handle).await {
                Ok(()) => vec![volume_snapshot::report_deleted(&object)],
                Err(error) => {
                    self.write(vec![write::event(&object, true, "SnapshotDeleteError", error.to_string())]).await?;
                    return Err(COPY_BACKOFF);
                }
            },
        };
        self.write(commands).await
    }

    async fn take(&self, content: &Object, handle: &SnapshotHandle, volume: &str) -> Vec<Command> {
        let is_wanted =
            |newest: &Object| matches!(ContentTask::of(newest, &self.parts.node.name), Some((ContentTask::Take(_), _)));
        let take = async {
            // After a restart, the snapshot may be complete and its source gone.
            if let Some(manifest) = self.snapshots.find(&handle.id).await? {
                return Ok(manifest);
            }
            let (source, _) = self.source(volume)?;
            self.snapshots.take(&handle.id, &source, self.parts.clock.now()).await
        };
        let Some((taken, content)) = self.copy_while(content, is_wanted, take).await else { return Vec::new() };
        match taken {
            Ok(manifest) => {
                let message = format!("Took the snapshot; its pods were frozen for {} ms", manifest.frozen_ms);
                let created = manifest.created.0.saturating_mul(1000);
                let ready = volume_snapshot::report_ready(&content, handle, created, manifest.size_bytes);
                ready.into_iter().chain([write::event(&content, false, "SnapshotCreated", message)]).collect()
            }
            Err(error) => {
                let cause = format!("failed to take the snapshot: {error}");
                Vec::from_iter(volume_snapshot::report_error(&content, &cause, self.parts.clock.now()))
            }
        }
    }

    /// No undo or purge would find the data of a pre-provisioned content in the trash.
    async fn delete(&self, object: &Object, handle: &SnapshotHandle) -> Result<(), Error> {
        let content = SnapshotContent::of(object).ok().filter(|content| content.spec.source.volume_handle.is_some());
        let Some(content) = content.filter(|_| select::annotation(object, KEEP_IN_TRASH).is_some()) else {
            return self.snapshots.delete(&handle.id).await;
        };
        let owner = &content.spec.volume_snapshot_ref;
        let claim = format!("{}/volumesnapshot/{}", owner.namespace, owner.name);
        let request = TrashRequest { claim, now: self.parts.clock.now(), accepts_loss: false };
        self.snapshots.move_to_trash(&handle.id, request).await
    }

    /// The report on data that should exist. `missing` is the error if it does not.
    fn report(
        &self,
        content: &Object,
        handle: &SnapshotHandle,
        found: Result<Option<SnapshotManifest>, Error>,
        missing: &str,
    ) -> Vec<Command> {
        let now = self.parts.clock.now();
        Vec::from_iter(match found {
            Ok(Some(found)) => {
                volume_snapshot::report_ready(content, handle, found.created.0.saturating_mul(1000), found.size_bytes)
            }
            Ok(None) => volume_snapshot::report_error(content, missing, now),
            Err(error) => volume_snapshot::report_error(content, &error.to_string(), now),
        })
    }

    fn is_to_be_filled(&self, volume: &Object) -> bool {
        local::is_populating(volume)
            && matches!(local::source(volume), Some((FROM_SNAPSHOT | FROM_CLONE, _)))
            && local::is_on(volume, &self.parts.node.name)
            && VolumeFacts::of(volume).is_ok_and(|facts| facts.phase != "Released")
    }

    /// Gives a new volume the data of its source.
    async fn fill(&self, object: &Object) -> Result<(), Backoff> {
        self.confirm(object).await?;
        let volumes = &self.snapshots.0;
        let Ok(volume) = node_volume::of_persistent(object) else { return Ok(()) };
        let (Ok(path), Ok(staged)) = (volumes.path(&volume), volumes.staged_path(&volume)) else { return Ok(()) };
        let stage = async {
            match local::source(object) {
                // Only the report is missing.
                Some((_, source)) if path.exists() => {
                    self.snapshots.check_filled(&volume, source).await?;
                    volumes.remove(&staged).await
                }
                Some((FROM_SNAPSHOT, id)) => self.snapshots.stage_restore(id, &volume).await.map(drop),
                source => self.stage_clone(object, source.unwrap_or_default().1, &volume).await,
            }
        };
        let Some((copied, object)) = self.copy_while(object, |newest| self.is_to_be_filled(newest), stage).await else {
            return volumes.remove(&staged).await.map_err(|_| COPY_BACKOFF);
        };
        let installed = match copied {
            Ok(()) => volumes.install(&volume, &staged).await,
            Err(error) => Err(error),
        };
        let outcome = installed.map_err(|error| format!("failed to copy the data source: {error}"));
        if outcome.is_err() {
            // The next attempt or the volume's deletion repeats this if it fails.
            let _ = volumes.remove(&staged).await;
        }
        let events = local::claim_events(&object, &outcome, &|key| self.get(key));
        let result = outcome.as_ref().map(drop).map_err(|_| COPY_BACKOFF);
        let report = VolumeTask::Provision.report(&object, outcome.map(drop));
        let written = self.write([report].into_iter().chain(events).collect()).await;
        result.and(written)
    }

    async fn stage_clone(&self, object: &Object, source: &str, volume: &NodeVolume) -> Result<(), Error> {
        let (source, facts) = self.source(source)?;
        let namespace = |facts: &VolumeFacts| facts.claim.as_ref().map(|(claim, _)| claim.namespace.clone());
        // An administrator may have given the source to another namespace since the controller checked.
        if VolumeFacts::of(object).ok().and_then(|own| namespace(&own)) != namespace(&facts) {
            return Err(Error::Config(format!("volume {} now belongs to another namespace", source.handle)));
        }
        self.snapshots.stage_clone(&source, volume).await.map(drop)
    }

    /// The provisioned volume of this name on this node.
    fn source(&self, name: &str) -> Result<(NodeVolume, Arc<VolumeFacts>), Error> {
        let found = self.get(&ObjectKey::new(id::PERSISTENT_VOLUMES, "", name)).filter(|volume| {
            local::is_on(volume, &self.parts.node.name) && local::state(volume) == Some(local::PROVISIONED)
        });
        let found = found.and_then(|found| node_volume::of_persistent(&found).ok().zip(VolumeFacts::of(&found).ok()));
        found.ok_or_else(|| Error::Config(format!("volume {name} was deleted or has moved to another node")))
    }

    /// Runs `copy` when a slot is free, and returns its result with the newest version of `object`. Returns `None`, and
    /// cancels the copy, as soon as that version does not want it.
    async fn copy_while<T>(
        &self,
        object: &Object,
        is_wanted: impl Fn(&Object) -> bool,
        copy: impl Future<Output = T>,
    ) -> Option<(T, Object)> {
        let newest = || self.get(&object.key).filter(|newest| newest.uid() == object.uid() && is_wanted(newest));
        let limited = async {
            let _slot = self.copies.acquire().await;
            copy.await
        };
        let cancelled = async {
            while newest().is_some() {
                sleep(CANCEL_INTERVAL).await;
            }
        };
        tokio::select! {
            result = limited => Some((result, newest()?)),
            () = cancelled => None,
        }
    }

    /// Publishes the size of the volumes' disk if that is not the disk of the data directory.
    async fn report_disk_size(&self) {
        let node = &self.parts.node;
        let size = self.snapshots.0.disk_bytes().ok().filter(|bytes| *bytes != node.machine.disk_bytes);
        let size = size.map(|bytes| bytes.to_string());
        for delay in REPORT_BACKOFF.delays() {
            if let Some(object) = self.get(&ObjectKey::new(id::NODES, "", &node.name)) {
                let is_current = select::annotation(&object, DISK_BYTES) == size.as_deref();
                if is_current || self.write(vec![write::annotate(&object, DISK_BYTES, size.as_deref())]).await.is_ok() {
                    return;
                }
            }
            sleep(delay).await;
        }
    }

    /// Publishes the space that is left for volumes that move here. The next round repeats a write that failed.
    async fn report_spare_space(&self) {
        let key = ObjectKey::new(id::NODES, "", &self.parts.node.name);
        loop {
            sleep(SPACE_INTERVAL).await;
            let volumes = self.snapshots.0.clone();
            let Ok(Ok(measured)) = spawn_blocking(move || volumes.spare_bytes()).await else { continue };
            let Some(node) = self.get(&key) else { continue };
            let published = disk_size::spare_bytes(&node);
            let next = disk_size::next_spare_bytes(published, measured);
            if published != Some(next) {
                let command = write::annotate(&node, SPARE_BYTES, Some(&next.to_string()));
                if let Err(error) = mounter::write(&self.parts, vec![command]).await {
                    tracing::debug!(%error, "failed to publish the spare disk space");
                }
            }
        }
    }

    /// Fails unless `object` is the newest version in the cluster. This node's copy of the store may be behind.
    async fn confirm(&self, object: &Object) -> Result<(), Backoff> {
        let is_newest = self.parts.quorum.answers().await
            && self.get(&object.key).is_some_and(|newest| newest.revision == object.revision);
        is_newest.then_some(()).ok_or(REPORT_BACKOFF)
    }

    async fn write(&self, commands: Vec<Command>) -> Result<(), Backoff> {
        mounter::write(&self.parts, commands).await.map_err(|error| {
            tracing::info!(%error, "failed to report on a snapshot or a copy of a volume; retrying");
            REPORT_BACKOFF
        })
    }

    fn get(&self, key: &ObjectKey) -> Option<Object> {
        Some(self.parts.objects.get(key)?.object())
    }
}
