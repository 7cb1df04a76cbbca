//! The plan of an import together with the steps on the source and the encoded writes to the target.

use super::volumes::VolumeCopy;
use crate::failure::Failure;
use shoal_import::objects::{ClusterObjects, ImportContext, key_text};
use shoal_import::plan::ImportPlan;
use shoal_import::stop::{self, StopPlan, StopStep};
use shoal_registry::backup::Batch;
use shoal_registry::backup::import::ImportBatches;

/// Maximum number of decisions that an error quotes.
const MAX_QUOTED: usize = 10;

pub struct PreparedImport {
    pub plan: ImportPlan,
    pub stop: StopPlan,
    /// The batches of `plan.objects`, by stage.
    pub stages: Vec<Vec<Batch>>,
}

impl PreparedImport {
    /// Completes a plan. An object that the server would not store becomes a decision.
    pub fn new(mut plan: ImportPlan, context: &ImportContext<'_>, copy: &VolumeCopy<'_>) -> Result<Self, Failure> {
        let stop = stop::plan(context, &plan.selected, &copy.claims(), &mut plan.report);
        let ImportBatches { stages, rejected } = ImportBatches::new(&plan.objects)?;
        for (key, reason) in rejected.into_iter().chain(ImportBatches::new(&plan.deferred_webhooks)?.rejected) {
            let remedy = format!("change it on the source, or pass --skip {}", key_text(&key));
            plan.report.decision(&key, format!("Shoal cannot store the object: {reason}; {remedy}"));
        }
        Ok(Self { plan, stop, stages })
    }

    /// Whether the import stops a workload or reads a volume.
    pub fn affects_source(&self) -> bool {
        !self.stop.steps.is_empty() || !self.plan.volumes.is_empty()
    }

    /// Fails if a plan that was made after the confirmation needs a decision.
    pub fn check_unblocked(&self) -> Result<(), Failure> {
        if !self.plan.report.is_blocked() {
            return Ok(());
        }
        let decisions = self.plan.report.decisions.iter().take(MAX_QUOTED);
        let lines: String = decisions.map(|entry| format!("\n  {}: {}", key_text(&entry.key), entry.message)).collect();
        Err(Failure::new(format!("a cluster changed during the import, which now needs a decision:{lines}")))
    }

    /// Fails if this plan has a workload that `executed` did not stop, because it would run in both clusters.
    pub fn check_stopped(&self, executed: &StopPlan, source: &ClusterObjects) -> Result<(), Failure> {
        for StopStep { key, .. } in &self.stop.steps {
            if source.get(key).is_some_and(|object| executed.step_for(key, object).is_none()) {
                return Err(Failure::new(format!("{key} started on the source during the import; run it again")));
            }
        }
        Ok(())
    }
}
