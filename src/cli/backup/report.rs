//! The output of `shoal restore`: the list of a dry run, the confirmation prompt, and the result.

use std::process::ExitCode;

use serde_json::{Value, json};

use super::progress::counted;
use super::volumes::{VolumeAction, VolumeOutcome};
use crate::arguments::backup::RestoreFlags;
use crate::failure::{FAILED, Failure};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::cluster::restore::namespace::RECREATED_WITHOUT_DATA;
use shoal_registry::backup::plan::{RestoreAction, RestorePlan, RestoreTotals};
use shoal_store::backup::Head;

/// Maximum number of deleted objects, and of replaced objects, that the prompt lists.
const MAX_PROMPTED: usize = 100;

/// The changes of a restore, planned or made.
pub(super) struct RestoreReport {
    totals: RestoreTotals,
    changes: Vec<(RestoreAction, ObjectKey)>,
    pub(super) notes: Vec<String>,
    volumes: Vec<VolumeOutcome>,
    /// The objects that are not restored, each with the reason.
    pub(super) left_out: Vec<String>,
}

impl RestoreReport {
    pub(super) fn of(plan: &RestorePlan) -> Self {
        let mut changes = plan.changes.clone();
        changes.sort();
        Self {
            totals: plan.totals,
            changes,
            notes: plan.notes.clone(),
            volumes: Vec::new(),
            left_out: plan.left_out.clone(),
        }
    }

    /// Adds the results for volume data, which replace the plan's notes that the data is missing.
    pub(super) fn with_volumes(mut self, volumes: Vec<VolumeOutcome>, notes: &[String]) -> Self {
        self.notes.extend_from_slice(notes);
        for volume in &volumes {
            self.notes.extend(volume.note.clone());
            let prefix = format!("{}: ", ObjectKey::new(id::PERSISTENT_VOLUMES, "", &volume.name));
            self.notes.retain(|note| note.strip_prefix(&prefix) != Some(RECREATED_WITHOUT_DATA));
        }
        Self { volumes, ..self }
    }

    /// Lists the objects that will be lost, and asks whether to continue.
    pub(super) fn confirm(&self, flags: &RestoreFlags, server: &str, head: &Head) -> Result<(), Failure> {
        let mut effects: Vec<String> = self.volumes.iter().map(|volume| volume.describe(false)).collect();
        for (action, verb) in [(RestoreAction::Delete, "delete"), (RestoreAction::Replace, "overwrite")] {
            let mut keys = self.changes.iter().filter(|(one, _)| *one == action).map(|(_, key)| key);
            effects.extend(keys.by_ref().take(MAX_PROMPTED).map(|key| format!("{verb} {key}")));
            let more = keys.count();
            effects.extend((more > 0).then(|| format!("{verb} {more} more objects (--dry-run lists all)")));
        }
        let created = self.totals.created;
        effects.extend((created > 0 || effects.is_empty()).then(|| format!("create {created} objects")));
        effects.extend(self.notes.iter().take(MAX_PROMPTED).map(|note| format!("note: {note}")));
        effects.extend(self.left_out.iter().take(MAX_PROMPTED).map(|object| format!("leave out {object}")));
        let namespace = flags.client.namespace.as_ref();
        let scope = namespace.map_or_else(|| "the whole cluster".to_owned(), |name| format!("namespace {name}"));
        flags.confirmation.ask(&format!("Restoring {scope} at {server} to its state of {} will:", head.time), &effects)
    }

    /// Prints the report. The command fails if an object or a volume's data was left out.
    pub(super) fn print(&self, flags: &RestoreFlags, head: &Head) -> Result<ExitCode, Failure> {
        if flags.output.is_some() {
            std::println!("{}", serde_json::to_string_pretty(&self.to_json(flags, head))?);
        } else {
            self.print_text(flags.dry_run);
        }
        let is_whole = self.left_out.is_empty() && !self.has(VolumeAction::Fail);
        Ok(if is_whole || flags.dry_run { ExitCode::SUCCESS } else { ExitCode::from(FAILED) })
    }

    fn print_text(&self, is_dry_run: bool) {
        for (action, key) in self.changes.iter().filter(|_| is_dry_run) {
            let verb = match action {
                RestoreAction::Create => "create",
                RestoreAction::Replace => "replace",
                RestoreAction::Delete => "delete",
            };
            println!("{verb:<7} {key}");
        }
        for volume in &self.volumes {
            println!("{}", volume.describe(!is_dry_run));
        }
        let RestoreTotals { created, updated, deleted, same, own, left_to_controllers } = self.totals;
        println!(
            "{}created {created}, updated {updated}, deleted {deleted}; {same} unchanged, {own} managed by the cluster \
             and skipped, {} left to {}",
            if is_dry_run { "would have: " } else { "" },
            counted(left_to_controllers as usize, "pod"),
            if left_to_controllers == 1 { "its controller" } else { "their controllers" }
        );
        for note in &self.notes {
            eprintln!("note: {note}");
        }
        if self.has(VolumeAction::Keep) {
            eprintln!("note: existing volume data is replaced only with --overwrite-volumes");
        }
        if self.has(VolumeAction::Fail) && !is_dry_run {
            eprintln!(
                "some volumes were not restored, and pods wait for missing data; fix the cause and run this again"
            );
        }
        if !self.left_out.is_empty() {
            eprintln!("{} objects {} left out:", self.left_out.len(), if is_dry_run { "would be" } else { "were" });
        }
        for object in &self.left_out {
            eprintln!("  {object}");
        }
    }

    fn has(&self, action: VolumeAction) -> bool {
        self.volumes.iter().any(|volume| volume.action == action)
    }

    fn to_json(&self, flags: &RestoreFlags, head: &Head) -> Value {
        let item = |(action, key): &(RestoreAction, ObjectKey)| json!({ "action": action, "resource": &*key.resource, "namespace": &*key.namespace, "name": &*key.name });
        json!({
            "dryRun": flags.dry_run,
            "namespace": flags.client.namespace,
            "backup": { "revision": head.revision, "time": head.time, "release": head.release },
            "totals": self.totals,
            "items": self.changes.iter().map(item).collect::<Vec<_>>(),
            "volumes": self.volumes,
            "notes": self.notes,
            "leftOut": self.left_out,
        })
    }
}
