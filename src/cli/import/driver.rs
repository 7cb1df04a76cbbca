//! Runs the steps of an import in order.
//!
//! Until the first object is written, a failure or a signal restarts the source. From then on the source stays stopped,
//! because a workload must not run in both clusters, and the same command continues the import.

use std::collections::BTreeSet;
use std::process::ExitCode;

use tokio::time::{Instant, timeout_at};

use super::interrupts::Interrupts;
use super::prepared::PreparedImport;
use super::print::{self, ImportOutcome, ImportResult};
use super::registries::RegistriesCopy;
use super::source::{self, SourceState};
use super::target::{ImportTarget, import_name};
use super::volumes::VolumeCopy;
use super::{stop, webhooks};
use crate::arguments::import::ImportFlags;
use crate::client::Session;
use crate::failure::Failure;
use shoal_import::cutover;
use shoal_import::objects::{ClusterObjects, ImportContext, ImportOptions, key_text};
use shoal_import::plan::plan;
use shoal_import::report::ImportReport;
use shoal_import::stop::StopPlan;
use shoal_model::ObjectKey;
use shoal_registry::backup::restore::RestoreId;

/// Plans the import, and carries it out unless it is a dry run or needs a decision.
pub async fn run(flags: &ImportFlags, options: &ImportOptions) -> Result<ExitCode, Failure> {
    let session = source::connect(&flags.from, flags.from_context.as_deref()).await?;
    let target = ImportTarget::connect(&flags.client).await?;
    let mut run = Box::pin(ImportRun::prepare(flags, options, &session, &target)).await?;
    let report = run.report();
    print::plan(flags, &report, &run.prepared.stop, &run.copy.claims());
    let result = if report.is_blocked() {
        ImportResult::Blocked
    } else if flags.dry_run {
        ImportResult::Planned
    } else {
        run.confirm()?;
        Box::pin(run.execute()).await?;
        if run.not_imported.is_empty() { ImportResult::Imported } else { ImportResult::Incomplete }
    };
    let outcome = ImportOutcome {
        result,
        report: run.report(),
        stopped: print::stopped_objects(run.executed.as_ref().map_or(&run.prepared.stop, |executed| &executed.plan)),
        volumes: run.copy.claims().iter().map(key_text).collect(),
        not_imported: run.not_imported,
        pause_seconds: run.pause_seconds,
    };
    outcome.print(flags, &report)
}

struct ImportRun<'a> {
    flags: &'a ImportFlags,
    options: &'a ImportOptions,
    /// The connection to the source.
    session: &'a Session,
    target: &'a ImportTarget,
    /// The name in the restore mark.
    name: String,
    /// Whether an interrupted run has left the mark, and possibly a part of the objects.
    is_resumed: bool,
    source: SourceState,
    target_objects: ClusterObjects,
    copy: VolumeCopy<'a>,
    registries: RegistriesCopy,
    prepared: PreparedImport,
    /// The findings of the checks that a new plan does not repeat.
    preflight: ImportReport,
    /// Set before the first workload is stopped.
    executed: Option<ExecutedStop>,
    not_imported: Vec<String>,
    pause_seconds: Option<f64>,
}

struct ExecutedStop {
    plan: StopPlan,
    /// The objects that an earlier run stopped. Their copies may run in Shoal, so a failure does not restart them.
    earlier: BTreeSet<ObjectKey>,
    began: Instant,
}

impl<'a> ImportRun<'a> {
    /// Reads both clusters, plans, and runs all checks. It writes nothing.
    async fn prepare(
        flags: &'a ImportFlags,
        options: &'a ImportOptions,
        session: &'a Session,
        target: &'a ImportTarget,
    ) -> Result<Self, Failure> {
        let (source, target_objects) = tokio::try_join!(SourceState::read(session, options), target.read())?;
        target.check_distinct(&source.objects, &target_objects)?;
        let name = import_name(&source.objects, options.namespace.as_deref());
        let is_resumed = target.check_ready(&name).await?;
        let context = ImportContext { source: &source.objects, target: &target_objects, options };
        let mut plan = plan(&context);
        source.report(options, &mut plan.report);
        let mut preflight = ImportReport::default();
        if is_resumed {
            preflight.note("An earlier run is unfinished. Shoal's controllers are paused until the import completes.");
        }
        cutover::report(&context, &plan.selected, &mut preflight);
        let registries = RegistriesCopy::prepare(&context, &mut preflight);
        let copy = VolumeCopy::prepare(
            session,
            &target.session,
            &context,
            &plan.volumes,
            &source.stopped,
            flags,
            &mut preflight,
        )
        .await?;
        let prepared = PreparedImport::new(plan, &context, &copy)?;
        stop::check_permissions(session, &prepared.stop, &mut preflight).await?;
        Ok(Self {
            flags,
            options,
            session,
            target,
            name,
            is_resumed,
            source,
            target_objects,
            copy,
            registries,
            prepared,
            preflight,
            executed: None,
            not_imported: Vec::new(),
            pause_seconds: None,
        })
    }

    fn report(&self) -> ImportReport {
        let mut report = self.prepared.plan.report.clone();
        report.translated.extend_from_slice(&self.preflight.translated);
        report.left_out.extend_from_slice(&self.preflight.left_out);
        report.decisions.extend_from_slice(&self.preflight.decisions);
        report.warnings.extend_from_slice(&self.preflight.warnings);
        report.notes.extend_from_slice(&self.preflight.notes);
        report
    }

    fn confirm(&self) -> Result<(), Failure> {
        let confirmation = self.flags.confirmation;
        if !confirmation.yes && !confirmation.is_needed() {
            return Err(Failure::new(
                "an import stops workloads on the source; pass --yes to confirm it without a terminal. Nothing was changed",
            ));
        }
        let PreparedImport { plan, stop, .. } = &self.prepared;
        let mut effects = vec![
            format!("copy the data of {} volumes", self.copy.claims().len()),
            format!("stop or suspend {} objects on the source", stop.steps.len()),
            format!("write {} objects to Shoal", plan.report.imported.values().sum::<usize>()),
        ];
        if self.flags.overwrite_volumes {
            effects.push("replace the data of volumes that Shoal already has".to_owned());
        }
        let heading = format!("Importing from {} into {} will:", self.session.url(), self.target.session.url());
        confirmation.ask(&heading, &effects)
    }

    async fn execute(&mut self) -> Result<(), Failure> {
        let mut interrupts = Interrupts::listen()?;
        print::reverse_hint(self.flags);
        if let Err(problem) = self.registries.write() {
            eprintln!("warning: {problem}");
        }
        let switched = match interrupts.cancel(Box::pin(self.stop_and_copy())).await {
            Ok(()) => self.pause_target(&mut interrupts).await,
            Err(failure) => Err(failure),
        };
        let written = match switched {
            Ok(Some(run)) => self.write_objects(run, &mut interrupts).await,
            Ok(None) => Ok(()),
            Err(failure) => return Err(Box::pin(self.roll_back(&failure, &mut interrupts)).await),
        };
        self.pause_seconds = self.executed.as_ref().map(|executed| executed.began.elapsed().as_secs_f64());
        self.copy.clean_up().await;
        written?;
        Box::pin(self.create_webhooks(&mut interrupts)).await;
        Ok(())
    }

    /// Copies the volumes ahead, stops the source, and finishes the copies.
    async fn stop_and_copy(&mut self) -> Result<(), Failure> {
        self.copy.copy_ahead().await?;
        // The copy and the prompt can take hours. A problem that has arisen since must be found before the stop.
        if !self.copy.claims().is_empty() || self.flags.confirmation.is_needed() {
            self.is_resumed = self.target.check_ready(&self.name).await?;
            let has_source_changed = self.source.refresh(self.session).await?;
            if self.refresh_target().await? || has_source_changed {
                self.plan_again()?;
            }
        }
        if !self.prepared.affects_source() {
            return Ok(());
        }
        let executed = self.executed.insert(ExecutedStop {
            plan: self.prepared.stop.clone(),
            earlier: self.source.stopped.clone(),
            began: Instant::now(),
        });
        eprintln!("stopping the workloads on the source");
        stop::stop(self.session, &executed.plan).await?;
        let ((), has_source_changed) = tokio::try_join!(self.copy.finish(), self.source.refresh(self.session))?;
        stop::verify(self.session, &executed.plan).await?;
        if has_source_changed {
            self.plan_again()?;
        }
        Ok(())
    }

    /// Sets the mark, updates the plan, and installs the volumes. Returns `None` if there is no object to write.
    async fn pause_target(&mut self, interrupts: &mut Interrupts) -> Result<Option<RestoreId>, Failure> {
        if self.prepared.stages.is_empty() && !self.is_resumed {
            return self.copy.install().await.map(|()| None);
        }
        // A signal does not cancel this request, because only its response allows removing the mark.
        let run = self.target.begin(&self.name).await?;
        // Controllers may have written until the mark was set.
        let update = async { if self.refresh_target().await? { self.plan_again() } else { Ok(()) } };
        let mut updated = interrupts.cancel(Box::pin(update)).await;
        if updated.is_ok() {
            updated = self.copy.install().await;
        }
        if updated.is_err() && (self.is_resumed || self.target.finish(run).await.is_err()) {
            eprintln!(
                "warning: Shoal's controllers stay paused until you repeat the import or run `shoal restore --abandon`"
            );
        }
        updated.map(|()| Some(run))
    }

    /// Writes the objects and removes the mark. This takes seconds, so only a second signal cancels it.
    async fn write_objects(&mut self, run: RestoreId, interrupts: &mut Interrupts) -> Result<(), Failure> {
        let write = async {
            let left_out = self.target.write(run, &self.prepared.stages).await?;
            self.target.finish(run).await.map(|()| left_out)
        };
        let second_signal = async {
            interrupts.wait().await;
            eprintln!("writing the remaining objects; interrupt again to leave the import incomplete");
            interrupts.wait().await
        };
        let written = tokio::select! {
            written = Box::pin(write) => written,
            failure = second_signal => Err(failure),
        };
        self.not_imported = written.map_err(|failure| {
            Failure::new(format!(
                "{}\nThe import is incomplete: the source stays stopped, and Shoal's controllers stay paused. Run the \
                 same command again to finish it. To give up, restart the source with `{}`; `shoal restore --abandon` \
                 resumes the controllers, which start the workloads that were written",
                failure.message(),
                print::reverse_command(self.flags)
            ))
        })?;
        Ok(())
    }

    async fn create_webhooks(&mut self, interrupts: &mut Interrupts) {
        let mut pending = std::mem::take(&mut self.prepared.plan.deferred_webhooks);
        let since = Instant::now();
        let failure = loop {
            let Some(first) = pending.keys().next() else { return };
            eprintln!("waiting for the pods of {}", key_text(first));
            let wait = Box::pin(webhooks::wait_for_backends(self.target, &pending, since));
            let waited = tokio::select! {
                waited = timeout_at(since + webhooks::BACKEND_TIMEOUT, wait) => waited,
                failure = interrupts.wait() => break failure,
            };
            let Ok(due) = waited else { break Failure::new("its Service has no running pod") };
            match webhooks::create(self.target, &self.name, &due).await {
                Ok(left_out) => self.not_imported.extend(left_out),
                Err(failure) => break failure,
            }
            pending.retain(|key, _| !due.contains_key(key));
        };
        self.not_imported.extend(pending.keys().map(|key| format!("{}: {}", key_text(key), failure.message())));
    }

    /// Restarts the workloads that this run stopped. Returns `cause` with the state of both clusters.
    async fn roll_back(&mut self, cause: &Failure, interrupts: &mut Interrupts) -> Failure {
        eprintln!("canceling the import");
        let undo = async {
            // Copy pods can hold the volumes that the workloads need.
            self.copy.clean_up().await;
            let Some(executed) = &self.executed else { return Ok(()) };
            stop::undo(self.session, &executed.plan, &executed.earlier).await.map(drop)
        };
        let undone = interrupts.cancel(Box::pin(undo)).await;
        let reverse = print::reverse_command(self.flags);
        let mut state = match undone {
            _ if self.executed.is_none() => "No workload was stopped".to_owned(),
            Ok(()) => "The workloads that it stopped on the source were started again".to_owned(),
            Err(failure) => format!("The source may still be stopped ({}); run `{reverse}`", failure.message()),
        };
        if !self.executed.as_ref().map_or(&self.source.stopped, |executed| &executed.earlier).is_empty() {
            state.push_str(&format!(". The workloads that an earlier run stopped stay stopped until `{reverse}`"));
        }
        Failure::new(format!("{}\nThis run imported no object. {state}", cause.message()))
    }

    /// Returns whether the target's objects have changed.
    async fn refresh_target(&mut self) -> Result<bool, Failure> {
        let objects = self.target.read().await?;
        let has_changed = objects != self.target_objects;
        self.target_objects = objects;
        Ok(has_changed)
    }

    fn plan_again(&mut self) -> Result<(), Failure> {
        let context =
            ImportContext { source: &self.source.objects, target: &self.target_objects, options: self.options };
        let mut plan = plan(&context);
        self.source.report(self.options, &mut plan.report);
        self.copy.apply_placement(&mut plan)?;
        self.prepared = PreparedImport::new(plan, &context, &self.copy)?;
        self.prepared.check_unblocked()?;
        self.executed
            .as_ref()
            .map_or(Ok(()), |executed| self.prepared.check_stopped(&executed.plan, &self.source.objects))
    }
}
