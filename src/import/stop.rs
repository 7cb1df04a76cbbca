//! Plans how the source's workloads are stopped. The stop uses only patches, and each records its reversal.
//!
//! - `step`: the patch for each resource.
//! - `record`: the annotation with the original values, and the reversal.
//! - `roles`: operators, infrastructure, GitOps objects and webhooks.
//! - `pods`: facts about pods and their templates.

mod pods;
mod record;
mod roles;
mod step;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use shoal_kube::json::{at, list, text};
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, SharedSort as _};

pub use self::pods::{COPY_POD_LABEL, is_claim_in_use, is_claim_stopped};
use self::pods::{controller, follows_owner, has_custom_controller, is_finished, template, uses_claim};
pub use self::record::{FIELD_MANAGER, STOPPED_ANNOTATION, StopPhase, StopRecord, restore_original, reverse_patch};
pub use self::step::{StopStep, is_import_artifact, stoppable_resources};
use crate::objects::{ImportContext, of_resource};
use crate::report::ImportReport;

/// The objects to stop on the source, and the pods to wait for.
#[derive(Debug, Clone, Default)]
pub struct StopPlan {
    /// Sorted by key.
    pub steps: Vec<StopStep>,
    /// The `--namespace` of the import.
    pub namespace: Option<String>,
    /// The PersistentVolumeClaims whose data is copied.
    pub claims: BTreeSet<ObjectKey>,
    /// Whether an operator that keeps running may own a stopped workload.
    pub may_be_restarted: bool,
    /// The phase in which each workload and each of its dependents stops, by UID.
    phases: BTreeMap<String, StopPhase>,
    skipped: Vec<ObjectKey>,
}

/// Plans the stop of the `selected` objects. `claims` are the PersistentVolumeClaims whose data is copied.
pub fn plan(
    context: &ImportContext<'_>,
    selected: &BTreeSet<ObjectKey>,
    claims: &BTreeSet<ObjectKey>,
    report: &mut ImportReport,
) -> StopPlan {
    let mut plan = StopPlan {
        namespace: context.options.namespace.clone(),
        claims: claims.clone(),
        skipped: context.options.skip.clone(),
        ..StopPlan::default()
    };
    plan.add_workloads(context, selected, report);
    plan.add_webhooks(context, report);
    plan.add_triggers(context, selected, report);
    plan.check_claim_users(context, report);
    plan.steps.shared_sort_by(|one, other| one.key.cmp(&other.key));
    plan
}

impl StopPlan {
    /// The step for a live object. A Job that a CronJob created after the planning also has one.
    pub fn step_for(&self, key: &ObjectKey, live: &Value) -> Option<StopStep> {
        if let Ok(index) = self.steps.binary_search_by(|step| step.key.cmp(key)) {
            return self.steps.get(index).cloned();
        }
        let is_late_job = key.is(id::JOBS) && self.phase_of(live).is_some() && !self.skipped.contains(key);
        is_late_job.then(|| StopStep::new(key, live, StopPhase::Workloads))
    }

    /// Whether a live pod must stop before `phase` is complete.
    pub fn waits_for(&self, phase: StopPhase, key: &ObjectKey, pod: &Value) -> bool {
        if !pods::may_run(pod) {
            return false;
        }
        if phase != StopPhase::Workloads {
            return self.phase_of(pod) == Some(phase);
        }
        // Both clusters can reach storage that is not copied, so its writers must not overlap either.
        let is_persistent =
            |volume: &Value| ["persistentVolumeClaim", "hostPath", "nfs"].iter().any(|kind| volume.get(kind).is_some());
        self.copied_claim(key, pod).is_some()
            || (self.phase_of(pod).is_some() && list(pod, "/spec/volumes").iter().any(is_persistent))
    }

    fn add_workloads(
        &mut self,
        context: &ImportContext<'_>,
        selected: &BTreeSet<ObjectKey>,
        report: &mut ImportReport,
    ) {
        let operators = roles::operator_accounts(context.source);
        let storage = roles::storage_namespaces(context.source);
        let selected_objects = selected.iter().filter_map(|key| context.source.get(key));
        let owners: BTreeSet<&str> =
            selected_objects.filter_map(|object| at(object, "/metadata/uid").as_str()).collect_tree();
        for (key, object) in pods::workloads(context.source) {
            let uid = text(object, "/metadata/uid").to_owned();
            if follows_owner(key, object) {
                if let Some(phase) = self.phase_of(object) {
                    self.phases.insert(uid, phase);
                }
                continue;
            }
            let is_moved = selected.contains(key) || owners.contains(text(controller(object), "/uid"));
            if !is_moved || self.skipped.contains(key) || is_finished(object) || pods::is_terminating_pod(key, object) {
                continue;
            }
            let pod = template(key, object);
            let role = roles::infrastructure_role(pod, storage.contains(&*key.namespace));
            if let Some(role) = role.filter(|_| !key.is(id::CRON_JOBS) && self.copied_claim(key, object).is_none()) {
                report.warning(key, format!("keeps running on the source, because {role}"));
                continue;
            }
            let account = at(pod, "/spec/serviceAccountName").as_str().unwrap_or("default");
            let phase = if key.is(id::CRON_JOBS) {
                StopPhase::Triggers
            } else if operators.contains(&(&*key.namespace, account)) && controller(object).is_null() {
                StopPhase::Operators
            } else {
                StopPhase::Workloads
            };
            if self.namespace.is_some() && has_custom_controller(object) {
                self.may_be_restarted = true;
                report.warning(
                    key,
                    "if its operator runs in another namespace, pause the operator first, \
                     or it restarts this workload and the import fails",
                );
            }
            report_side_effects(key, object, report);
            self.phases.insert(uid, phase);
            self.steps.push(StopStep::new(key, object, phase));
        }
    }

    fn add_webhooks(&mut self, context: &ImportContext<'_>, report: &mut ImportReport) {
        for (key, object) in
            step::WEBHOOK_CONFIGURATIONS.into_iter().flat_map(|resource| of_resource(context.source, resource))
        {
            let mut configuration = StopStep::new(key, object, StopPhase::Webhooks);
            for webhook in list(object, "/webhooks").iter().filter(|webhook| roles::intercepts_workloads(webhook)) {
                for backend in
                    self.steps.iter_mut().filter(|step| roles::is_backend(context.source, webhook, &step.key))
                {
                    backend.serves_webhook = true;
                    configuration.webhooks.push(text(webhook, "/name").to_owned());
                }
            }
            if !configuration.webhooks.is_empty() {
                report.warning(
                    key,
                    "its backend is stopped, so the source admits workloads without it \
                     (failurePolicy Ignore) until the import is reversed",
                );
                self.steps.push(configuration);
            }
        }
    }

    fn add_triggers(&mut self, context: &ImportContext<'_>, selected: &BTreeSet<ObjectKey>, report: &mut ImportReport) {
        for key in roles::triggers(context.source, selected) {
            let Some(object) = context.source.get(&key) else { continue };
            if self.skipped.contains(&key) {
                self.may_be_restarted = true;
                continue;
            }
            if !selected.contains(&key) {
                self.may_be_restarted |= has_custom_controller(object);
                report.warning(
                    &key,
                    "manages imported objects, so it is suspended on the source, also for its other objects",
                );
            }
            self.steps.push(StopStep::new(&key, object, StopPhase::Triggers));
        }
    }

    fn check_claim_users(&self, context: &ImportContext<'_>, report: &mut ImportReport) {
        for (key, pod) in of_resource(context.source, "pods") {
            let keeps_running =
                pods::may_run(pod) && self.phase_of(pod).is_none() && !pods::is_terminating_pod(key, pod);
            if keeps_running && let Some(claim) = self.copied_claim(key, pod) {
                report.decision(
                    key,
                    format!(
                        "keeps running on the source and uses a volume that is copied; \
                         stop the pod, or pass --skip {claim}"
                    ),
                );
            }
        }
    }

    fn phase_of(&self, object: &Value) -> Option<StopPhase> {
        self.phases
            .get(text(object, "/metadata/uid"))
            .or_else(|| self.phases.get(text(controller(object), "/uid")))
            .copied()
    }

    fn copied_claim(&self, key: &ObjectKey, object: &Value) -> Option<&ObjectKey> {
        self.claims.iter().find(|claim| uses_claim(key, object, claim))
    }
}

/// Reports the effects of a stop that the reversal cannot undo.
fn report_side_effects(key: &ObjectKey, object: &Value, report: &mut ImportReport) {
    if key.is(id::PODS) && matches!(text(object, "/spec/restartPolicy"), "Never" | "OnFailure") {
        report.decision(
            key,
            format!(
                "cannot be stopped and started again, because its restartPolicy is not Always; \
                 wait until it finishes, delete it, or pass --skip {key}"
            ),
        );
    }
    let is_idle =
        at(object, "/spec/replicas").as_i64() == Some(0) || at(object, "/spec/suspend").as_bool() == Some(true);
    if is_idle || key.is(id::CRON_JOBS) {
        return;
    }
    if key.is(id::JOBS) {
        report
            .warning(key, "has not finished; its pods are stopped on the source and start from the beginning on Shoal");
    }
    if step::is_rolling_out(key, object) {
        report.warning(
            key,
            "its rollout is incomplete; after the stop, only the newest revision starts in either cluster",
        );
    }
    let volumes = list(template(key, object), "/spec/volumes");
    if volumes.iter().any(|volume| volume.get("emptyDir").is_some() || volume.get("ephemeral").is_some()) {
        report
            .warning(key, "the data in its emptyDir and ephemeral volumes is not copied, and is deleted with its pods");
    }
}
