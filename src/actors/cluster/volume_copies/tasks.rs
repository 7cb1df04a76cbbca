//! Carries out one task on a holder: a copy, a check or pruning.

use std::collections::BTreeSet;
use std::io;

use tokio::time::Instant;

use super::holders::CopyHolders;
use crate::cluster::backups::volumes::{blocking, read_objects};
use crate::cluster::cluster_config::ClusterConfig;
use shoal_archive::{BackupCoordinator, BackupManifest, CopyNote, Error, HostedVolume, JobOutcome, JobVolume};
use shoal_archive::{OmittedVolume, VolumeHosts as _, VolumeJob, VolumeKey, VolumeScan, expired_copies, request_job};
use shoal_controllers::storage::moves::rescue;
use shoal_model::Timestamp;
use shoal_plan::storage::copies::state::{CopyCost, CopyFailure, CopyTask, CopyView, LiveVolume};

const NO_ROOM_REMEDY: &str = "free or add disk space, add a node, schedule backups with `shoal backup schedule`, or \
    annotate the claim with shoal.dev/backup=false";

/// One attempt to copy the volumes of a pod.
struct GroupCopy<'a> {
    holders: &'a CopyHolders,
    view: &'a CopyView,
    holder: &'a str,
    volumes: Vec<HostedVolume>,
    began: Timestamp,
    started: Instant,
    cost: CopyCost,
}

/// Runs `task` and records its result. A copy ends early, and without a result, when `interrupted` completes.
pub(super) async fn run(
    holders: &CopyHolders,
    view: &CopyView,
    task: &CopyTask,
    interrupted: impl Future<Output = ()>,
) {
    match task {
        CopyTask::Copy { holder, volume } => {
            let (began, started) = (holders.writer.now(), Instant::now());
            let mut copy =
                GroupCopy { holders, view, holder, volumes: Vec::new(), began, started, cost: CopyCost::default() };
            let result = Box::pin(copy.run(volume, interrupted)).await;
            holders.survey(holder, view, true).await;
            if !matches!(&result, Err(Error::Io(error)) if error.kind() == io::ErrorKind::Interrupted) {
                copy.record(volume, result.err()).await;
            }
        }
        CopyTask::Check { holder } => {
            let check = async {
                let repository = holders.open(holder, false).await?;
                blocking(move || repository.find_damaged()).await
            };
            let damaged = check
                .await
                .inspect_err(|error| tracing::warn!(holder, %error, "failed to check the copies of volumes"));
            for volume in damaged.iter().flatten() {
                let message = format!("the copy of volume {volume} on node {holder} is damaged");
                holders.writer.record_event(true, "VolumeCopyFailed", message).await;
            }
            holders.state.lock().record_check(holder, damaged.ok(), holders.writer.now());
        }
        CopyTask::Prune { holder, dropped, keeps_history } => {
            let result = prune(holders, holder, dropped.clone(), *keeps_history).await;
            if let Err(error) = &result {
                tracing::warn!(holder, %error, "failed to delete old copies of volumes; this is repeated later");
            }
            holders.survey(holder, view, true).await;
            holders.state.lock().record_pruning(holder, result.is_err(), holders.writer.now());
        }
    }
}

async fn prune(
    holders: &CopyHolders,
    holder: &str,
    dropped: BTreeSet<String>,
    keeps_history: bool,
) -> Result<(), Error> {
    // A deposed leader would decide by stale objects.
    holders.writer.store().barrier().await.map_err(io::Error::other)?;
    let repository = holders.open(holder, true).await?;
    blocking(move || repository.prune(|backups| expired_copies(backups, &dropped, keeps_history)).map(drop)).await
}

impl GroupCopy<'_> {
    async fn run(&mut self, volume: &str, interrupted: impl Future<Output = ()>) -> Result<(), Error> {
        self.volumes = self.group(volume).await?;
        let before = self.scan(&self.volumes).await?;
        if self.confirm_unchanged(&before) {
            self.cost.took = self.started.elapsed();
            return Ok(());
        }
        let repository = self.holders.open(self.holder, false).await?;
        let shared = repository.clone();
        let lease = blocking(move || shared.prepare_held().and_then(|()| shared.lease())).await?;
        let coordinator = BackupCoordinator::new(&self.holders.writer, repository, lease);
        let saved = tokio::select! {
            biased;
            () = interrupted => Err(io::Error::from(io::ErrorKind::Interrupted).into()),
            saved = coordinator.save(&self.volumes, self.manifest()) => saved,
        };
        let frozen_for =
            self.scan(&[]).await.map_or_default(|after| after.frozen_for.saturating_sub(before.frozen_for));
        self.cost = CopyCost { took: self.started.elapsed(), frozen_for };
        let added = async {
            let mut manifest = saved?;
            for (volume, stamp) in self.volumes.iter().zip(before.stamps) {
                let note = CopyNote { stamp, interval_seconds: self.cost.interval().as_secs() };
                manifest.copies.insert(volume.name.clone(), note);
            }
            // With the objects, a holder's disk is enough for `shoal restore` after the loss of all replicas.
            let objects = read_objects(self.holders.writer.store(), &self.holders.live, self.began).await?;
            coordinator.add(manifest, objects).await
        };
        let result = added.await;
        coordinator.release().await;
        result
    }

    async fn group(&self, name: &str) -> Result<Vec<HostedVolume>, Error> {
        let namespace = self.view.volumes.get(name).and_then(|volume| volume.claim.split('/').next());
        let snapshot = self.holders.snapshot(namespace.filter(|namespace| !namespace.is_empty())).await?;
        let members = rescue::group(name, &snapshot).into_iter().filter_map(|object| {
            let volume = self.view.volumes.get(&*object.key.name).filter(|volume| !volume.is_excluded)?;
            let (claim, node) = (volume.claim.clone(), volume.node.clone());
            let object_json = object.value().ok()?.to_string().into();
            Some(HostedVolume { name: object.key.name.to_string(), claim, node, object: object_json })
        });
        Ok(members.collect())
    }

    /// Scans `volumes` on the node of the group.
    async fn scan(&self, volumes: &[HostedVolume]) -> io::Result<VolumeScan> {
        let node = &self.volumes.first().ok_or_else(|| io::Error::other("the volume was deleted"))?.node;
        let keyless = |one: &HostedVolume| JobVolume {
            name: one.name.clone(),
            object: one.object.clone(),
            key: VolumeKey::default(),
        };
        let job = VolumeJob::Scan(volumes.iter().map(keyless).collect());
        match async { request_job(&mut *self.holders.writer.connect(node).await?, &job).await }.await {
            Ok(JobOutcome::Scanned(scan)) if scan.stamps.len() == volumes.len() => Ok(scan),
            Ok(_) => Err(io::Error::other(format!("node {node} sent an unexpected result"))),
            Err(reason) => Err(io::Error::other(format!("node {node}: {reason}"))),
        }
    }

    /// If the holder has all volumes as they are, notes that their copies are current.
    fn confirm_unchanged(&self, scan: &VolumeScan) -> bool {
        let mut state = self.holders.state.lock();
        let Some(disk) = state.disks.get_mut(self.holder) else { return false };
        let is_unchanged = self.volumes.iter().zip(&scan.stamps).all(|(volume, stamp)| {
            stamp.is_some() && disk.copies.get(&volume.name).is_some_and(|copy| copy.stamp == *stamp)
        });
        for volume in self.volumes.iter().filter(|_| is_unchanged) {
            if let Some(newest) = disk.copies.get_mut(&volume.name).and_then(|copy| copy.versions.first_mut()) {
                newest.time = self.began;
            }
        }
        is_unchanged
    }

    fn manifest(&self) -> BackupManifest {
        let omitted = |(name, volume): (&String, &LiveVolume)| OmittedVolume {
            name: name.clone(),
            claim: volume.claim.clone(),
            reason: format!("node {} holds no copy of it", self.holder),
        };
        BackupManifest {
            time: self.began.rfc3339_micro(),
            cluster: ClusterConfig::new(self.holders.writer.registry.clone()).cluster_uid(),
            scheduled: true,
            skipped: self.view.volumes.iter().map(omitted).collect(),
            ..BackupManifest::default()
        }
    }

    async fn record(self, volume: &str, error: Option<Error>) {
        let names: BTreeSet<String> =
            self.volumes.iter().map(|one| one.name.clone()).chain([volume.to_owned()]).collect();
        let failure = error.map(|error| match error {
            Error::Io(error) if error.kind() == io::ErrorKind::StorageFull => {
                CopyFailure { message: format!("there is no room on {error}; {NO_ROOM_REMEDY}"), is_full: true }
            }
            error => CopyFailure { message: error.to_string(), is_full: false },
        });
        let is_repeated = {
            let mut state = self.holders.state.lock();
            let is_repeated = state.attempts.get(volume).is_some_and(|attempt| attempt.failures == 1);
            state.record_copy((&Vec::from_iter(names), self.holder), (self.began, self.cost), failure.as_ref());
            if let Some(source) = self.volumes.first().and_then(|one| state.disks.get_mut(&one.node)) {
                source.live.extend(self.volumes.iter().filter(|_| failure.is_none()).map(|one| one.name.clone()));
            }
            is_repeated
        };
        let (holder, CopyCost { took, frozen_for }) = (self.holder, self.cost);
        let Some(failure) = failure else {
            return tracing::debug!(volume, holder, ?took, ?frozen_for, "the copy of a volume is current");
        };
        tracing::warn!(volume, holder, error = failure.message, "failed to copy a volume to another node");
        if is_repeated {
            let message = format!("failed to copy volume {volume} to node {holder}: {}", failure.message);
            self.holders.writer.record_event(true, "VolumeCopyFailed", message).await;
        }
    }
}
