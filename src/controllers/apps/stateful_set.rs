//! StatefulSets: one pod for each ordinal, with a stable name and claims of its own (`claims`).
//!
//! A pod's name is its lock: the next pod of an ordinal is made only when the last one's object is gone, and that is removed
//! without its node's word only where [`fencing`] says that it cannot be running.

mod claims;

use std::collections::BTreeMap;
use std::ops::Range;

use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec, StatefulSetStatus};
use rand::Rng;
use serde_json::Value;

use self::claims::VolumeClaims;
use super::history::{Revisions, TemplateRevision};
use super::start_order;
use crate::workload::{self, BurstBudget, SeenPod};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::cluster::fencing::{self, Vacancy};
use shoal_plan::{Controller, Follows, Plan, Snapshot, readiness, write};
use shoal_plan::{owner, select};

const NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";
const INDEX_LABEL: &str = "apps.kubernetes.io/pod-index";

/// Keeps the pods of StatefulSets.
#[derive(Debug, Default)]
pub struct StatefulSets;

impl Controller for StatefulSets {
    fn name(&self) -> &'static str {
        "statefulset-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[
            id::STATEFUL_SETS,
            id::CONTROLLER_REVISIONS,
            id::PODS,
            id::NODES,
            id::PERSISTENT_VOLUME_CLAIMS,
        ])
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        let mut keys = workload::marks(object, id::STATEFUL_SETS, snapshot);
        // Pods and claims matter by their names too, whoever owns them.
        if (object.key.is(id::PODS) || object.key.is(id::PERSISTENT_VOLUME_CLAIMS))
            && let Some((stem, _)) = split_name(&object.key.name)
        {
            let sets = snapshot.list(id::STATEFUL_SETS, Some(&object.key.namespace));
            keys.extend(sets.filter(|set| stem.ends_with(&*set.key.name)).map(|set| set.key.clone()));
        }
        keys
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let Some(set) = snapshot.get(key).filter(|set| !start_order::holds(set)) else { return Ok(Plan::default()) };
        let view = set.view::<StatefulSet>()?;
        let Some(spec) = Some(&view.spec).filter(|_| !set.is_terminating()) else { return Ok(Plan::default()) };
        if spec.replicas == Some(0) && crate::sleep::deadline::is_missed(set, now) {
            return Ok(Plan::default());
        }
        let selector = select::of_object(&spec.selector);
        let ordinal = |pod: &Object| {
            split_name(&pod.key.name).filter(|(stem, _)| *stem == &*key.name).map(|(_, ordinal)| ordinal)
        };
        let claim = owner::claim_where(set, id::PODS, snapshot, |pod| {
            ordinal(pod).is_some() && select::matches(&selector, pod)
        })?;
        let mut plan = Plan::of(claim.commands);
        let revisions = Revisions::sync(set, &selector, snapshot, &mut plan.commands)?;
        let Some(revisions) = revisions.filter(|_| plan.commands.is_empty()) else { return Ok(plan) };
        let mut pods = BTreeMap::new();
        for pod in claim.owned.iter().filter(|pod| pod.is_readable()) {
            pods.extend(ordinal(pod).zip(Some(SeenPod::read(pod)?)));
        }
        let seen = view.status.clone().unwrap_or_default();
        let current = revisions.or_newest(seen.current_revision.as_deref());
        let budget = &BurstBudget::default();
        let claims = VolumeClaims { set, spec, snapshot, budget };
        let members = Members { set, spec, snapshot, now, pods, claims, budget, current, newest: &revisions.newest };
        let status = members.status(&seen, &mut plan);
        if status != seen {
            plan.commands.push(write::status(set, &status, &[])?);
        }
        members.mend(&mut plan)?;
        if members.grow(&mut plan)? && members.shrink(&mut plan) {
            members.roll(&mut plan);
        }
        plan.commands.extend(revisions.trim(spec.revision_history_limit, &claim.owned, &current.id));
        Ok(plan)
    }
}

/// A set with its pods by ordinal.
struct Members<'a> {
    set: &'a Object,
    spec: &'a StatefulSetSpec,
    snapshot: &'a Snapshot,
    now: Timestamp,
    pods: BTreeMap<usize, SeenPod>,
    claims: VolumeClaims<'a>,
    budget: &'a BurstBudget,
    /// The revision that was last rolled out completely.
    current: &'a TemplateRevision,
    newest: &'a TemplateRevision,
}

impl Members<'_> {
    fn wanted(&self) -> Range<usize> {
        let start = workload::count(self.spec.ordinals.as_ref().and_then(|ordinals| ordinals.start).unwrap_or(0));
        start..start + workload::count(self.spec.replicas.unwrap_or(1))
    }

    fn is_ordered(&self) -> bool {
        self.spec.pod_management_policy.as_deref() != Some("Parallel")
    }

    /// The first ordinal that a rolling update reaches; `None` for `OnDelete`.
    fn partition(&self) -> Option<usize> {
        let strategy = self.spec.update_strategy.clone().unwrap_or_default();
        let kept = strategy.rolling_update.and_then(|rolling| rolling.partition).unwrap_or(0);
        (strategy.type_.as_deref() != Some("OnDelete")).then(|| self.wanted().start + workload::count(kept))
    }

    fn is_available(&self, pod: &SeenPod, plan: &mut Plan) -> bool {
        readiness::is_active(&pod.pod)
            && pod.is_available(workload::seconds(self.spec.min_ready_seconds), self.now, plan)
    }

    /// What waits for no order: owners of claims, identity labels, and pods that dead nodes must have stopped.
    fn mend(&self, plan: &mut Plan) -> Result<(), DecodeError> {
        for (ordinal, SeenPod { object, pod }) in &self.pods {
            let is_wanted = self.wanted().contains(ordinal);
            self.claims.retain(object, is_wanted, plan)?;
            if !object.is_terminating() {
                if is_wanted && readiness::phase(pod) == "Pending" {
                    self.claims.provide(&object.key.name, plan)?;
                }
                if select::label(object, NAME_LABEL) != Some(&object.key.name) {
                    let mut body = object.value()?;
                    label(&mut body, &object.key.name, *ordinal);
                    plan.commands.push(write::replace(object, None, body));
                }
            } else if pod.metadata.deletion_grace_period_seconds != Some(0) {
                match fencing::place(object, self.snapshot, self.now)? {
                    Vacancy::Free => plan.commands.push(write::force_delete(object)),
                    Vacancy::Held(left) => _ = plan.waits(left.unwrap_or_default()),
                }
            }
        }
        Ok(())
    }

    /// Makes missing pods and clears ended ones away, lowest first. Whether the next stage may go on.
    fn grow(&self, plan: &mut Plan) -> Result<bool, DecodeError> {
        let mut missing = 0;
        for ordinal in self.wanted() {
            match self.pods.get(&ordinal) {
                Some(pod) if self.is_available(pod, plan) => continue,
                Some(pod) => self.clear_if_ended(pod, plan),
                None => {
                    self.create(ordinal, plan)?;
                    missing += 1;
                }
            }
            if self.is_ordered() || missing == write::BURST || self.budget.is_spent() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn clear_if_ended(&self, pod: &SeenPod, plan: &mut Plan) {
        if pod.object.is_ended_pod() && !pod.object.is_terminating() && !plan.waits(pod.until_recreated(self.now)) {
            let (set, name) = (&self.set.key, &pod.object.key.name);
            let failed = readiness::phase(&pod.pod) == "Failed";
            let (reason, how) =
                if failed { ("RecreatingFailedPod", "failed") } else { ("RecreatingTerminatedPod", "terminated") };
            let message = format!("StatefulSet {}/{} is recreating {how} Pod {name}", set.namespace, set.name);
            plan.commands.push(write::event(self.set, failed, reason, message));
            self.delete(pod, plan);
        }
    }

    /// Deletes pods outside of the ordinals, highest first. Whether the next stage may go on.
    fn shrink(&self, plan: &mut Plan) -> bool {
        let outside = self.pods.iter().rev().filter(|(ordinal, _)| !self.wanted().contains(ordinal));
        let condemned: Vec<&SeenPod> = outside.map(|(_, pod)| pod).collect();
        if !self.is_ordered() {
            condemned
                .iter()
                .filter(|pod| !pod.object.is_terminating())
                .take(write::BURST)
                .for_each(|pod| self.delete(pod, plan));
            return true;
        }
        let Some((highest, lower)) = condemned.split_first() else { return true };
        if self.is_available(highest, plan) || lower.iter().all(|pod| self.is_available(pod, plan)) {
            self.delete(highest, plan);
        }
        false
    }

    /// Deletes pods of an old revision, highest first, while fewer than `maxUnavailable` pods are unavailable.
    ///
    /// An unavailable pod is replaced even beyond that limit, since the update may be its repair. At most `maxUnavailable`
    /// replacements are in progress, so a broken revision cannot take over pods that were unavailable only briefly.
    fn roll(&self, plan: &mut Plan) {
        let Some(partition) = self.partition() else { return };
        let (wanted, limit) = (self.wanted(), self.max_unavailable());
        let available = self.pods.range(wanted.clone()).filter(|(_, pod)| self.is_available(pod, plan)).count();
        let mut disruptions = limit.saturating_sub(wanted.len() - available);
        let pods = (partition..wanted.end).rev().filter_map(|ordinal| self.pods.get(&ordinal));
        let (old, others): (Vec<_>, Vec<_>) =
            pods.partition(|pod| !self.newest.made(&pod.object) && !pod.object.is_terminating());
        let updated = others.iter().filter(|pod| self.is_available(pod, plan)).count();
        let in_progress = (partition..wanted.end).len() - old.len() - updated;
        let mut replacements = limit.saturating_sub(in_progress).min(write::BURST);
        for pod in old {
            let is_disruption = self.is_available(pod, plan);
            if replacements > 0 && (disruptions > 0 || !is_disruption) {
                disruptions -= usize::from(is_disruption);
                replacements -= 1;
                self.delete(pod, plan);
            }
        }
    }

    /// A percentage is rounded down, to at least 1.
    fn max_unavailable(&self) -> usize {
        let rolling = self.spec.update_strategy.as_ref().and_then(|strategy| strategy.rolling_update.as_ref());
        let limit = rolling.and_then(|rolling| rolling.max_unavailable.as_ref());
        let replicas = self.spec.replicas.unwrap_or(1);
        limit.map_or(1, |limit| workload::count(workload::share(Some(limit), replicas, false)).max(1))
    }

    fn create(&self, ordinal: usize, plan: &mut Plan) -> Result<(), DecodeError> {
        let set = &self.set.key;
        let name = format!("{}-{ordinal}", set.name);
        let taken = self.snapshot.get(&ObjectKey::new(id::PODS, &set.namespace, &name));
        let taken = taken.map(|_| format!("pods {name:?} already exists"));
        if let Some(why) = taken.or_else(|| self.claims.obstacle(&name)) {
            let message = format!("Create Pod {name} in StatefulSet {} failed error: {why}", set.name);
            plan.commands.push(write::event(self.set, true, "FailedCreate", message));
            return Ok(());
        }
        if !self.claims.provide(&name, plan)? {
            return Ok(());
        }
        let revision = if self.partition().is_some_and(|first| ordinal < first) { self.current } else { self.newest };
        let mut body = revision.pod_body(self.set);
        label(&mut body, &name, ordinal);
        write::set_at(&mut body, &["metadata", "name"], name.as_str());
        write::set_at(&mut body, &["metadata", "generateName"], format!("{}-", set.name));
        write::set_at(&mut body, &["spec", "hostname"], name.as_str());
        if let Some(service) = self.spec.service_name.as_deref().filter(|name| !name.is_empty()) {
            write::set_at(&mut body, &["spec", "subdomain"], service);
        }
        self.claims.mount(&name, &mut body);
        self.budget.charge(&body);
        let message = format!("Create Pod {name} in StatefulSet {} successful", set.name);
        plan.commands.extend([
            write::create(self.set, id::PODS, body),
            write::event(self.set, false, "SuccessfulCreate", message),
        ]);
        Ok(())
    }

    fn delete(&self, pod: &SeenPod, plan: &mut Plan) {
        if !pod.object.is_terminating() {
            let message = format!("Delete Pod {} in StatefulSet {} successful", pod.object.key.name, self.set.key.name);
            plan.commands
                .extend([write::delete(&pod.object), write::event(self.set, false, "SuccessfulDelete", message)]);
        }
    }

    fn status(&self, seen: &StatefulSetStatus, plan: &mut Plan) -> StatefulSetStatus {
        let pods = || self.pods.values();
        let of = |revision: &TemplateRevision| {
            pods().filter(|pod| !pod.object.is_terminating() && revision.made(&pod.object)).count()
        };
        let ready = pods().filter(|pod| readiness::is_active(&pod.pod) && readiness::is_ready(&pod.pod)).count();
        let complete = [self.pods.len(), ready, of(self.newest)] == [self.wanted().len(); 3];
        let current = if complete { self.newest } else { self.current };
        StatefulSetStatus {
            observed_generation: self.set.meta.generation,
            replicas: write::counter(self.pods.len()),
            ready_replicas: write::nonzero(ready),
            available_replicas: Some(write::counter(pods().filter(|pod| self.is_available(pod, plan)).count())),
            current_replicas: write::nonzero(of(current)),
            updated_replicas: write::nonzero(of(self.newest)),
            current_revision: Some(current.id.clone()),
            update_revision: Some(self.newest.id.clone()),
            collision_count: seen.collision_count.or(Some(0)),
            conditions: seen.conditions.clone(),
        }
    }
}

fn label(pod: &mut Value, name: &str, ordinal: usize) {
    write::set_at(pod, &["metadata", "labels", NAME_LABEL], name);
    write::set_at(pod, &["metadata", "labels", INDEX_LABEL], ordinal.to_string());
}

/// `db-2` as `db` and 2. `db-02` is no member's name: it would be a second pod of that ordinal.
fn split_name(name: &str) -> Option<(&str, usize)> {
    let (stem, digits) = name.rsplit_once('-').filter(|(_, digits)| *digits == "0" || !digits.starts_with('0'))?;
    Some((stem, digits.parse().ok()?))
}

#[cfg(test)]
mod tests;
