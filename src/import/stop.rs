//! Plans how the source's workloads are stopped. The stop uses only patches, and each records its reversal.
//!
//! - `step`: the patch for each resource.
//! - `record`: the annotation with the original values, and the reversal.
//! - `roles`: operators, infrastructure and GitOps objects.
//! - `webhooks`: the admission webhooks whose backends the stop needs.
//! - `pods`: facts about pods and their templates.

mod pods;
mod record;
mod roles;
mod step;
#[cfg(test)]
mod tests;
mod webhooks;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use shoal_kube::json::{at, list, text};
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, SharedSort as _};

pub use self::pods::{COPY_POD_LABEL, is_claim_in_use, is_claim_stopped};
use self::pods::{controller, follows_owner, has_custom_controller, is_finished, template, uses_claim};
pub use self::record::{FIELD_MANAGER, STOPPED_ANNOTATION, StopPhase, StopRecord, restore_original, reverse_patch};
pub use self::step::{StopStep, is_import_artifact, stoppable_resources};
use self::webhooks::WorkloadWebhook;
use crate::distribution::addon;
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
    unreachable_nodes: Vec<String>,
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
        unreachable_nodes: pods::unreachable_nodes(context.source),
        ..StopPlan::default()
    };
    let webhooks = webhooks::find(context.source);
    plan.add_workloads(context, selected, &webhooks, report);
    plan.add_triggers(context, selected, report);
    plan.check_webhooks(&webhooks, report);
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
        let is_shareable = pods::has_shareable_storage(key, pod);
        if !pods::may_run(pod) || (self.is_unreachable(pod) && !is_shareable) {
            return false;
        }
        if phase != StopPhase::Workloads {
            return self.phase_of(pod) == Some(phase);
        }
        // Both clusters can reach storage that is not copied, so its writers must not overlap either.
        let is_persistent =
            is_shareable || list(pod, "/spec/volumes").iter().any(|volume| volume.get("hostPath").is_some());
        self.copied_claim(key, pod).is_some() || (self.phase_of(pod).is_some() && is_persistent)
    }

    fn add_workloads(
        &mut self,
        context: &ImportContext<'_>,
        selected: &BTreeSet<ObjectKey>,
        webhooks: &[WorkloadWebhook<'_>],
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
            let is_storage = storage.contains(&*key.namespace) && !pods::has_shareable_storage(key, object);
            let role = roles::infrastructure_role(pod, is_storage);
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
            let mut step = StopStep::new(key, object, phase);
            step.serves_webhook = webhooks.iter().any(|webhook| webhook.backends.contains(&key));
            if step.serves_webhook && self.keep_backend(&step, object, webhooks, report) {
                continue;
            }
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
            self.steps.push(step);
        }
    }

    /// Decides whether the backend of a webhook keeps running. It stops only if it is an operator or has data, and
    /// if the source can stop and start workloads without it.
    fn keep_backend(
        &mut self,
        step: &StopStep,
        object: &Value,
        webhooks: &[WorkloadWebhook<'_>],
        report: &mut ImportReport,
    ) -> bool {
        let key = &step.key;
        let is_operator = step.phase == StopPhase::Operators;
        let has_data = pods::has_shareable_storage(key, object);
        let mut served = webhooks.iter().filter(|webhook| webhook.backends.contains(&key));
        if (is_operator || has_data)
            && !served.any(|webhook| webhook.needs_backend(webhooks, self.namespace.as_deref()))
        {
            report.warning(
                key,
                "its admission webhook is unavailable on the source while it is stopped; --reverse starts it first",
            );
            return false;
        }
        report.warning(key, "keeps running on the source, because it serves an admission webhook for workloads");
        if is_operator {
            self.may_be_restarted = true;
            report.warning(key, "if it restarts stopped workloads, the import fails; pause its reconciliation first");
        }
        if has_data && self.copied_claim(key, object).is_none() {
            report.warning(key, "runs in both clusters; check that two instances can share its volumes");
        }
        true
    }

    fn check_webhooks(&self, webhooks: &[WorkloadWebhook<'_>], report: &mut ImportReport) {
        for webhook in webhooks.iter().filter(|webhook| webhook.backends.is_empty()) {
            if let Some(StopStep { key, .. }) = self.steps.iter().find(|step| webhook.is_required_for(&step.key)) {
                report.warning(
                    webhook.configuration,
                    format!(
                        "has no pod on the source, so it may reject the stop of {key}, or its restart by --reverse"
                    ),
                );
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
            if self.is_unreachable(pod) && self.waits_for(StopPhase::Workloads, key, pod) {
                report.decision(
                    key,
                    "may still write to its volumes, and cannot be stopped because its node is unreachable; \
                     start the node, or taint it node.kubernetes.io/out-of-service:NoExecute if the machine is off",
                );
                continue;
            }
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

    fn is_unreachable(&self, pod: &Value) -> bool {
        self.unreachable_nodes.iter().any(|node| node == text(pod, "/spec/nodeName"))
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
                 wait until it finishes, or pass --skip {key}"
            ),
        );
    }
    let is_idle =
        at(object, "/spec/replicas").as_i64() == Some(0) || at(object, "/spec/suspend").as_bool() == Some(true);
    if is_idle || key.is(id::CRON_JOBS) {
        return;
    }
    if addon(object).is_some() {
        report.warning(key, "k3s applies its manifest again at a restart, which can start it on the source");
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
