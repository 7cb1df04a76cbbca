//! One round of scheduling: a batch of pods in queue order, each of which sees what those before it took.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use rand::RngCore;

use super::evaluation::Evaluation;
use super::index::SchedulerIndex;
use super::node::PlacedPod;
use super::plugins::{Inputs, Nodes, Reservation};
use super::preemption::{self, DisruptionAllowances, created};
use super::profile::{self, Profiles, QueueOrder};
use super::{RETRY_SECONDS, report};
use crate::disruption;
use shoal_kube::object::{DecodeError, Object};
use shoal_model::{ObjectKey, Timestamp};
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
}

/// A plan for each key.
pub(super) fn plan(
    keys: &[ObjectKey],
    snapshot: &Snapshot,
    now: Timestamp,
    rng: &mut dyn RngCore,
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
        queue.sort_by_cached_key(|(pod, inputs, _)| order(pod, *inputs));
        let mut round = Round::new(index, snapshot)?;
        queue.into_iter().for_each(|(pod, inputs, plan)| *plan = round.place(pod, inputs, now, rng));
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
            index.nominated().into_iter().map(|(key, node)| (key, &**node)).collect();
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
        nominated.sort_by_key(|(_, pod)| pod.footprint.priority);
        Ok(Self { nodes, evaluations: VecDeque::new(), nominated, budgets: DisruptionAllowances::default() })
    }

    /// The evaluation for the next pod, taken out of the round. Pods must come by falling priority.
    pub fn evaluate(&mut self, inputs: Inputs<'s>) -> Evaluation<'s> {
        self.hold_room(inputs.demand.footprint.priority);
        let known = self.evaluations.iter().position(|known| std::ptr::eq(known.inputs.demand, inputs.demand));
        known.and_then(|at| self.evaluations.remove(at)).unwrap_or_else(|| Evaluation::new(inputs, &self.nodes))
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
        rng: &mut dyn RngCore,
    ) -> Result<Plan, DecodeError> {
        let placed = inputs.demand.placed(pod);
        let promised = self.release(&placed, inputs.index);
        let mut evaluation = self.evaluate(inputs);
        let ready = promised.filter(|at| self.nodes.get(*at).is_some_and(|node| evaluation.fits(*at, node)));
        let chosen = ready.or_else(|| evaluation.best(&self.nodes, rng));
        let first = chosen.and_then(|at| evaluation.before_binding(self.nodes.get(at)?));
        let waits = chosen.is_none() || first.is_some();
        let (taken, commands) = match chosen {
            Some(at) if waits => {
                let hold = (chosen != promised).then(|| report::nominate(pod, self.nodes.name(at)));
                (chosen, first.into_iter().flatten().chain(hold).collect())
            }
            Some(at) => (chosen, bind(pod, self.nodes.name(at))),
            None if promised.is_some_and(|at| self.is_being_cleared(at, &evaluation)) => (promised, Vec::new()),
            None => self.make_room(pod, &mut evaluation, now, rng)?,
        };
        self.keep(evaluation);
        if let Some(at) = taken {
            self.reserve(Reservation { at, pod: &placed, delta: 1, nominated: waits });
        }
        Ok(Plan { commands, again_after: waits.then_some(Duration::from_secs(RETRY_SECONDS)) })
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
        rng: &mut dyn RngCore,
    ) -> Result<(Option<usize>, Vec<Command>), DecodeError> {
        let found = preemption::choose(evaluation, &self.nodes, &mut self.budgets, rng);
        let why_not = found.as_ref().err().map(String::as_str);
        let message = report::message(self.nodes.count(), evaluation.diagnosis(&self.nodes), why_not);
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

fn bind(pod: &Object, node: &str) -> Vec<Command> {
    let message = format!("Successfully assigned {}/{} to {node}", pod.key.namespace, pod.key.name);
    let bind = Command::Bind { key: pod.key.clone(), uid: pod.uid().to_owned(), node: node.to_owned() };
    vec![bind, write::event(pod, false, "Scheduled", message)]
}
