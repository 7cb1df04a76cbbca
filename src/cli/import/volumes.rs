//! Copies the data of an import's volumes: ahead while the source runs, and the remainder after it has stopped.
//!
//! The nodes stage the data. No volume is installed until all volumes are complete and verified.

mod exec;
mod pods;
mod preflight;
mod program;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::time::timeout;

pub(super) use self::pods::remove_copy_pods;
use self::preflight::{CopyRoute, PlannedCopy, VolumePreflight};
use super::transfer::{TransferSource, TransferTarget, VolumeTransfer};
use crate::arguments::import::ImportFlags;
use crate::backup::progress::{PhaseProgress, describe_size};
use crate::client::Session;
use crate::failure::Failure;
use shoal_import::objects::ImportContext;
use shoal_import::plan::ImportPlan;
use shoal_import::report::ImportReport;
use shoal_import::stop::COPY_POD_LABEL;
use shoal_import::volumes::VolumeImport;
use shoal_import::volumes::copy_pod::mount_path;
use shoal_kube::json::at;
use shoal_model::{CollectTree as _, ObjectKey};
use shoal_plan::storage::moves::relocate;
use shoal_transfer::ImportProgress;

const MAX_PARALLEL_VOLUMES: usize = 4;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// The copy of all volumes of one import.
pub(super) struct VolumeCopy<'a> {
    source: &'a Session,
    target: &'a Session,
    namespace: Option<String>,
    /// By name, including the volumes that keep their data.
    volumes: BTreeMap<String, VolumeImport>,
    copies: Vec<ActiveCopy>,
    /// The counters of the transfers that have started.
    counters: Mutex<Vec<Arc<ImportProgress>>>,
    may_have_pods: bool,
}

struct ActiveCopy {
    plan: PlannedCopy,
    transfer: Option<VolumeTransfer>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Copy,
    CatchUp,
    Finish,
    Install,
}

impl<'a> VolumeCopy<'a> {
    /// Plans the copy and adds its obstacles to `report`, without changing either cluster.
    pub(super) async fn prepare(
        source: &'a Session,
        target: &'a Session,
        context: &ImportContext<'_>,
        volumes: &[VolumeImport],
        stopped: &BTreeSet<ObjectKey>,
        flags: &ImportFlags,
        report: &mut ImportReport,
    ) -> Result<Self, Failure> {
        let preflight = VolumePreflight { source, target, context, stopped, flags, report };
        let planned = Box::pin(preflight.run(volumes)).await?;
        Ok(Self {
            source,
            target,
            namespace: context.options.namespace.clone(),
            volumes: volumes.iter().map(|volume| (volume.name.clone(), volume.clone())).collect_tree(),
            copies: planned.into_iter().map(|plan| ActiveCopy { plan, transfer: None }).collect(),
            counters: Mutex::default(),
            may_have_pods: false,
        })
    }

    /// The claims on the source whose data is copied.
    pub(super) fn claims(&self) -> BTreeSet<ObjectKey> {
        self.copies.iter().map(|copy| copy.plan.volume.claim.clone()).collect_tree()
    }

    /// Assigns the volumes of a later plan to the nodes that have received their data. Fails if a volume is new.
    pub(super) fn apply_placement(&self, plan: &mut ImportPlan) -> Result<(), Failure> {
        for volume in &mut plan.volumes {
            let uid = at(&volume.object, "/metadata/uid");
            let Some(first) = self.volumes.get(&volume.name).filter(|first| at(&first.object, "/metadata/uid") == uid)
            else {
                let name = &volume.name;
                return Err(Failure::new(format!(
                    "volume {name} appeared on the source during the import; run the command again"
                )));
            };
            volume.clone_from(first);
            if let Some(object) = plan.objects.get_mut(&volume.key()) {
                relocate(object, &volume.node);
            }
        }
        Ok(())
    }

    /// Copies and verifies the data while the workloads run.
    pub(super) async fn copy_ahead(&mut self) -> Result<(), Failure> {
        if !self.volumes.is_empty() {
            // An interrupted import can have left pods behind.
            self.remove_pods().await;
        }
        self.may_have_pods = self.copies.iter().any(|copy| matches!(copy.plan.route, Some(CopyRoute::Pod(_))));
        self.run(Step::Copy).await?;
        self.run(Step::CatchUp).await?;
        // The first volumes have changed again while the last ones were verified.
        if self.copies.len() > 1 {
            self.run(Step::CatchUp).await?;
        }
        Ok(())
    }

    /// Copies and verifies the last changes. The workloads must have stopped.
    pub(super) async fn finish(&mut self) -> Result<(), Failure> {
        self.run(Step::Finish).await
    }

    /// Turns the finished copies into the volumes' data. It does not need the source.
    pub(super) async fn install(&mut self) -> Result<(), Failure> {
        self.run(Step::Install).await
    }

    /// Discards the data that was not installed, and deletes the copy pods. Any other step may have been cancelled.
    pub(super) async fn clean_up(&mut self) {
        for copy in &mut self.copies {
            copy.transfer = None;
        }
        if self.may_have_pods {
            self.remove_pods().await;
            self.may_have_pods = false;
        }
    }

    async fn remove_pods(&self) {
        if let Err(failure) = remove_copy_pods(self.source, self.namespace.as_deref()).await {
            let remedy = format!("run `kubectl delete pods -A -l {COPY_POD_LABEL}` there after the import");
            eprintln!("warning: failed to delete the copy pods on the source: {}; {remedy}", failure.message());
        }
    }

    /// Runs one step for all volumes, and returns at the first failure.
    async fn run(&mut self, step: Step) -> Result<(), Failure> {
        let (verb, participle) = step.words();
        let Self { source, target, copies, counters, .. } = self;
        let (source, target, counters) = (*source, *target, &*counters);
        let is_ahead = matches!(step, Step::Copy | Step::CatchUp);
        let mut steps = Vec::new();
        for copy in copies.iter_mut().filter(|copy| !(is_ahead && copy.plan.is_deferred)) {
            steps.push(Box::pin(async move {
                let result = copy.advance(step, source, target, counters).await;
                let VolumeImport { name, claim, node, .. } = &copy.plan.volume;
                (format!("volume {name} ({}/{}) on node {node}", claim.namespace, claim.name), result)
            }));
        }
        let total = steps.len();
        let mut results = stream::iter(steps).buffer_unordered(MAX_PARALLEL_VOLUMES);
        let mut progress = PhaseProgress::start();
        let mut done = 0;
        while done < total {
            if let Ok(Some((volume, result))) = timeout(PROGRESS_INTERVAL, results.next()).await {
                let trash_entry = result.map_err(|failure| failure.context(&format!("failed to {verb} {volume}")))?;
                done += 1;
                if step != Step::CatchUp {
                    // Dropping the old value erases its line.
                    progress = PhaseProgress::start();
                    let replaced = trash_entry.map(|entry| format!("; its previous data is in trash entry {entry}"));
                    eprintln!("{participle} {volume}{}", replaced.unwrap_or_default());
                }
            }
            let bytes = counters.lock().iter().fold(0, |sum: u64, counter| sum.saturating_add(counter.bytes()));
            progress.show(|| format!("{participle} {done} of {total} volumes, {} transferred", describe_size(bytes)));
        }
        Ok(())
    }
}

impl ActiveCopy {
    /// Returns the trash entry of the data that the step has replaced.
    async fn advance(
        &mut self,
        step: Step,
        source: &Session,
        target: &Session,
        counters: &Mutex<Vec<Arc<ImportProgress>>>,
    ) -> Result<Option<i64>, Failure> {
        let mut transfer = match self.transfer.take() {
            Some(transfer) => transfer,
            None => {
                let transfer = self.start(source, target).await?;
                counters.lock().push(transfer.progress());
                transfer
            }
        };
        match step {
            Step::Copy => transfer.pass().await?,
            Step::CatchUp => transfer.catch_up().await?,
            Step::Finish => transfer.finish().await?,
            Step::Install => return transfer.install().await,
        };
        self.transfer = Some(transfer);
        Ok(None)
    }

    async fn start(&self, source: &Session, target: &Session) -> Result<VolumeTransfer, Failure> {
        let PlannedCopy { volume, overwrite, route, .. } = &self.plan;
        let origin = match route.as_ref().ok_or_else(|| Failure::new("its data cannot be read on the source"))? {
            CopyRoute::Directory(path) => TransferSource::Directory(path.clone()),
            CopyRoute::Pod(pod) => TransferSource::Sender(pod.open_sender(source, mount_path(volume)).await?),
        };
        let destination = TransferTarget { node: &volume.node, volume: &volume.object, overwrite: *overwrite };
        VolumeTransfer::start(target, destination, origin).await
    }
}

impl Step {
    /// The infinitive and the past participle.
    fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Copy => ("copy", "copied"),
            Self::CatchUp => ("synchronize", "synchronized"),
            Self::Finish => ("finish the copy of", "verified"),
            Self::Install => ("install", "installed"),
        }
    }
}
