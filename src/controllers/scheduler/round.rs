//! One round of scheduling: a batch of pods in queue order, each of which sees what those before it took.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use rand::Rng;

use super::devices::allocator::{Allocator, ClaimPlan, PodDevices};
use super::devices::fit::DeviceFit;
use super::evaluation::Evaluation;
use super::index::SchedulerIndex;
use super::node::PlacedPod;
use super::plugins::{Inputs, Nodes, Reservation};
use super::preemption::{self, DisruptionAllowances, created};
use super::profile::{self, Profiles, QueueOrder};
use super::spec::ClaimNames;
use super::{RETRY_SECONDS, report};
use crate::disruption;
use shoal_kube::object::{DecodeError, Object};
use shoal_model::{CollectTree as _, ObjectKey, SharedSort as _, Timestamp};
use shoal_plan::assumed_pods::AssumedPods;
use shoal_plan::pending_status::{PendingStatuses, nominated_node};
use shoal_plan::{Command, Plan, Snapshot, write};

/// Groups of equal pods whose evaluations are kept up to date; the one that was used longest ago goes first.
const EVALUATIONS: usize = 16;

pub(super) struct Round<'s> {
    pub nodes: Nodes<'s>,
    evaluations: VecDeque<Evaluation<'s>>,
    /// Nominated pods that hold no room yet, by rising priority: they hold it only against pods of no higher one.
    nominated: Vec<(usize, PlacedPod)>,
    budgets: DisruptionAllowances,
    /// Created for the first pod that needs devices.
    allocator: Option<Allocator<'s>>,
}

/// A plan for each key.
pub(super) fn plan(
    keys: &[ObjectKey],
    snapshot: &Snapshot,
    now: Timestamp,
    rng: &mut dyn Rng,
) -> Result<Vec<Result<Plan, DecodeError>>, DecodeError> {
    let (index, profiles) = (&*snapshot.projection::<SchedulerIndex>(), Profiles::read(snapshot)?);
    let mut plans = vec![Ok(Plan::default()); keys.len()];
    let mut queue = Vec::with_capacity(keys.len());
    for (key, plan) in keys.iter().zip(&mut plans) {
        match index.demand(key) {
            Ok(Some(demand)) if !demand.is_gated() => {
                let ours = snapshot.get(key).zip(profiles.named(demand.scheduler_name()));
                queue.extend(ours.map(|(pod, profile)| (pod, Inputs { demand, profile, snapshot, index }, plan)));
            }
            Ok(_) if profile::is_source(key) => {
                *plan = Ok(Plan { commands: profiles.complaints.clone(), again_after: None });
            }
            Ok(_) => {}
            Err(error) => *plan = Err(error),
        }
    }
    if !queue.is_empty() {
        queue.shared_sort_by_key(|(pod, inputs, _)| order(pod, *inputs));
        let mut round = Round::new(index, snapshot)?;
        queue.into_iter().for_each(|(pod, inputs, plan)| *plan = round.place(pod, inputs, now, rng));
        if let Some(allocator) = &round.allocator {
            plans.iter_mut().flatten().for_each(|plan| allocator.complete(plan));
        }
    }
    Ok(plans)
}

fn order<'s>(pod: &'s Object, Inputs { demand, profile, .. }: Inputs<'_>) -> impl Ord + use<'s> {
    let seconds = demand.spec.active_deadline_seconds.filter(|_| profile.queue_order == QueueOrder::Deadline);
    let deadline = seconds.map(|seconds| created(pod) + Duration::from_secs(seconds.unsigned_abs()));
    (Reverse(demand.footprint.priority), deadline.is_none(), deadline, created(pod), &pod.key)
}

impl<'s> Round<'s> {
    pub fn new(index: &'s SchedulerIndex, snapshot: &'s Snapshot) -> Result<Self, DecodeError> {
        let mut nodes = Nodes::read(index, snapshot)?;
        let assumed = reserve_assumed(&mut nodes, index, snapshot);
        let mut nominations: BTreeMap<&ObjectKey, &str> =
            index.nominated().into_iter().map(|(key, node)| (key, &**node)).collect_tree();
        // A nomination that waits for a webhook replaces the stored one. Its pod is not in this round.
        let pending = snapshot.input::<PendingStatuses>().into_iter().flat_map(|pending| &pending.0);
        nominations.extend(pending.filter_map(|(key, status)| Some((key, nominated_node(status)?))));
        let nominee = |(key, node): (&ObjectKey, &str)| {
            if assumed.contains(key) {
                return None;
            }
            Some((nodes.position(node)?, index.demand(key).ok()??.placed(snapshot.get(key)?)))
        };
        let mut nominated: Vec<_> = nominations.into_iter().filter_map(nominee).collect();
        nominated.shared_sort_by_key(|(_, pod)| pod.footprint.priority);
        let budgets = DisruptionAllowances::default();
        Ok(Self { nodes, evaluations: VecDeque::new(), nominated, budgets, allocator: None })
    }

    /// The evaluation for the next pod, taken out of the round. Pods must come by falling priority.
    pub fn evaluate(&mut self, inputs: Inputs<'s>, devices: Option<Rc<DeviceFit<'s>>>) -> Evaluation<'s> {
        self.hold_room(inputs.demand.footprint.priority);
        let known = self.evaluations.iter().position(|known| {
            std::ptr::eq(known.inputs.demand, inputs.demand)
                && known.devices.as_ref().map(Rc::as_ptr) == devices.as_ref().map(Rc::as_ptr)
        });
        let known = known.and_then(|at| self.evaluations.remove(at));
        known.unwrap_or_else(|| Evaluation::new(inputs, devices, &self.nodes))
    }

    /// Gives an evaluation back, so that it hears of what is reserved.
    pub fn keep(&mut self, evaluation: Evaluation<'s>) {
        self.evaluations.push_front(evaluation);
        self.evaluations.truncate(EVALUATIONS);
    }

    pub fn reserve(&mut self, change: Reservation<'_>) {
        self.nodes.reserve(change);
        self.evaluations.iter_mut().for_each(|evaluation| evaluation.reserve(change, &self.nodes));
    }

    fn hold_room(&mut self, against_priority: i32) {
        while let Some((at, pod)) = self.nominated.pop_if(|(_, pod)| pod.footprint.priority >= against_priority) {
            self.reserve(Reservation { at, pod: &pod, delta: 1, nominated: true });
        }
    }

    /// Frees the room that is held for the pod itself; gives the node.
    fn release(&mut self, pod: &PlacedPod, index: &SchedulerIndex) -> Option<usize> {
        let at = self.nodes.position(index.nominated().get(&pod.object.key)?)?;
        self.hold_room(pod.footprint.priority);
        self.reserve(Reservation { at, pod, delta: -1, nominated: true });
        Some(at)
    }

    fn place(
        &mut self,
        pod: &Arc<Object>,
        inputs: Inputs<'s>,
        now: Timestamp,
        rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let devices = match self.prepare_devices(pod, inputs, now) {
            Ok(devices) => devices,
            Err(postponed) => return Ok(postponed),
        };
        let devices = devices.as_ref();
        let placed = inputs.demand.placed(pod);
        let promised = self.release(&placed, inputs.index);
        let mut evaluation = self.evaluate(inputs, devices.map(|devices| Rc::clone(&devices.fit)));
        let ready = promised.filter(|at| self.nodes.get(*at).is_some_and(|node| evaluation.fits(*at, node)));
        let chosen = ready.or_else(|| evaluation.best(&self.nodes, rng));
        let (taken, mut plan) = match (chosen, devices.and_then(PodDevices::take_fault)) {
            (_, Some(message)) => (None, waiting(report::error(pod, message, now)?)),
            (Some(at), None) => (chosen, self.assign(pod, (at, chosen == promised), &evaluation, devices, now, rng)?),
            (None, None) if promised.is_some_and(|at| self.is_being_cleared(at, &evaluation)) => {
                (promised, waiting(Vec::new()))
            }
            (None, None) => match self.release_claims(pod, &evaluation, devices, now)? {
                Some(commands) => (None, waiting(commands)),
                None => self.make_room(pod, &mut evaluation, now, rng).map(|(at, commands)| (at, waiting(commands)))?,
            },
        };
        self.keep(evaluation);
        if let Some(at) = taken {
            self.reserve(Reservation { at, pod: &placed, delta: 1, nominated: plan.again_after.is_some() });
        } else if let Some(retry) = devices.and_then(PodDevices::retry) {
            plan.waits(retry);
        }
        Ok(plan)
    }

    /// `None` if the pod needs no devices. The error is the plan of a pod that is not tried in this round.
    fn prepare_devices(
        &mut self,
        pod: &Arc<Object>,
        Inputs { demand, snapshot, index, .. }: Inputs<'s>,
        now: Timestamp,
    ) -> Result<Option<PodDevices<'s>>, Plan> {
        let names = index.claim_names(&pod.key);
        if !Allocator::is_needed(names, demand, &index.devices) {
            return Ok(None);
        }
        let nodes = self.nodes.count();
        let allocator = self.allocator.get_or_insert_with(|| Allocator::new(&index.devices, snapshot, nodes));
        allocator.prepare(pod, names.unwrap_or(&ClaimNames::default()), demand, now).map(Some)
    }

    /// Binds the pod to a node that fits. If its volumes or devices are not ready, the plan nominates the node and waits.
    fn assign(
        &mut self,
        pod: &Object,
        (at, is_nominated): (usize, bool),
        evaluation: &Evaluation<'s>,
        devices: Option<&PodDevices<'s>>,
        now: Timestamp,
        rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let Some(node) = self.nodes.get(at) else { return Ok(waiting(Vec::new())) };
        let ClaimPlan { mut plan, extended_status } = match self.allocator.as_mut().zip(devices) {
            Some((allocator, devices)) => allocator.assign(devices, (at, &*node.info), now, rng)?,
            None => ClaimPlan::default(),
        };
        if let Some(for_volumes) = evaluation.before_binding(node) {
            plan.commands.extend(for_volumes);
            plan.waits(Duration::from_secs(RETRY_SECONDS));
        }
        if plan.again_after.is_none() {
            plan.commands.extend(bind(pod, node.info.name()));
        } else if !is_nominated || extended_status.is_some() {
            plan.commands.push(report::nominate(pod, node.info.name(), extended_status));
        }
        Ok(plan)
    }

    /// Gives up the claims that keep a pod from being scheduled. No pod is preempted until that has been tried.
    fn release_claims(
        &mut self,
        pod: &Object,
        evaluation: &Evaluation<'s>,
        devices: Option<&PodDevices<'s>>,
        now: Timestamp,
    ) -> Result<Option<Vec<Command>>, DecodeError> {
        let Some((allocator, devices)) = self.allocator.as_mut().zip(devices) else { return Ok(None) };
        let diagnosis = evaluation.diagnosis(&self.nodes);
        let reasons: Vec<_> = diagnosis.reasons.iter().map(|((_, reason), _)| reason.as_str()).collect();
        let Some((releases, note)) = allocator.release(devices, &reasons, &self.nodes.infos()) else { return Ok(None) };
        let message = report::message(self.nodes.count(), diagnosis, Some(note), None);
        // The write of the pod comes first: it fails if the pod has been bound and may use the devices.
        let mut commands = report::unschedulable(pod, message, None, now)?;
        commands.extend(releases);
        Ok(Some(commands))
    }

    /// Whether victims are still ending on a node that can take the pod: no more are preempted meanwhile.
    fn is_being_cleared(&self, at: usize, evaluation: &Evaluation<'_>) -> bool {
        let demand = evaluation.inputs.demand;
        let is_victim =
            |pod: &PlacedPod| pod.footprint.priority < demand.footprint.priority && pod.object.is_terminating();
        let node = self.nodes.get(at).filter(|node| demand.tolerates(&node.info) && demand.selects(&node.info));
        node.is_some_and(|node| node.pods.iter().any(is_victim))
    }

    /// Tells the pod that it fits nowhere, and preempts others where that helps; gives the node that it is nominated to.
    fn make_room(
        &mut self,
        pod: &Object,
        evaluation: &mut Evaluation<'s>,
        now: Timestamp,
        rng: &mut dyn Rng,
    ) -> Result<(Option<usize>, Vec<Command>), DecodeError> {
        let found = preemption::choose(evaluation, &self.nodes, &mut self.budgets, rng);
        let why_not = found.as_ref().err().map(String::as_str);
        let claims = evaluation.devices.as_ref().map(|_| "still not schedulable");
        let message = report::message(self.nodes.count(), evaluation.diagnosis(&self.nodes), claims, why_not);
        let Ok(found) = found else { return Ok((None, report::unschedulable(pod, message, None, now)?)) };
        let node = self.nodes.name(found.at);
        let mut commands = report::unschedulable(pod, message, Some(node), now)?;
        let why =
            format!("{}: preempting to accommodate a higher priority pod", evaluation.inputs.demand.scheduler_name());
        for victim in found.victims.iter().map(|victim| &victim.object).filter(|victim| !victim.is_terminating()) {
            commands.push(disruption::target(victim, "PreemptionByScheduler", &why, now));
            commands.push(write::delete(victim));
            commands.push(write::event(
                victim,
                false,
                "Preempted",
                format!("Preempted by pod {} on node {node}", pod.uid()),
            ));
        }
        Ok((Some(found.at), commands))
    }
}

/// Places the pods whose bindings are in flight and not yet in the snapshot, and returns their keys.
fn reserve_assumed<'s>(
    nodes: &mut Nodes<'_>,
    index: &SchedulerIndex,
    snapshot: &'s Snapshot,
) -> BTreeSet<&'s ObjectKey> {
    let mut reserved = BTreeSet::new();
    for (key, assumed) in snapshot.input::<AssumedPods>().into_iter().flat_map(|assumed| &assumed.0) {
        let pod = snapshot.get(key).filter(|pod| pod.uid() == assumed.uid);
        if let (Some(pod), Ok(Some(demand)), Some(at)) = (pod, index.demand(key), nodes.position(&assumed.node)) {
            nodes.reserve(Reservation { at, pod: &demand.placed(pod), delta: 1, nominated: false });
            reserved.insert(key);
        }
    }
    reserved
}

fn waiting(commands: Vec<Command>) -> Plan {
    Plan { commands, again_after: Some(Duration::from_secs(RETRY_SECONDS)) }
}

fn bind(pod: &Object, node: &str) -> Vec<Command> {
    let message = format!("Successfully assigned {}/{} to {node}", pod.key.namespace, pod.key.name);
    let bind = Command::Bind { key: pod.key.clone(), uid: pod.uid().to_owned(), node: node.to_owned() };
    vec![bind, write::event(pod, false, "Scheduled", message)]
}
