//! The allocations of one round, and the commands that store them.
//!
//! One write of a claim's status stores its allocation and its reservation, and the registry adds the finalizer in the
//! same transaction. Each write holds only for the version of the claim that was read.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{AllocationResult, ResourceClaim};
use rand::Rng;
use serde_json::{Value, json};

use super::claims::{ClaimWrite, PodClaim, PodClaims, Unstored, results};
use super::extended::{self, ExtendedClaim};
use super::fit::{DeviceFit, OTHER_EXTENDED_RESOURCES, UNAVAILABLE, describe_fault};
use super::index::DeviceIndex;
use super::pool::selects;
use super::result;
use super::tracker::DeviceTracker;
use crate::scheduler::demand::Demand;
use crate::scheduler::node::NodeInfo;
use crate::scheduler::spec::ClaimNames;
use crate::workload::pod_status;
use shoal_kube::Typed as _;
use shoal_kube::object::{DecodeError, Object};
use shoal_model::Timestamp;
use shoal_plan::dra::claims;
use shoal_plan::pending_allocations::PendingAllocations;
use shoal_plan::{Command, Plan, Snapshot, write};

/// Distinct needs whose results are retained in a round. The one that was used longest ago is dropped first.
const MAX_FITS: usize = 16;
/// When a pod that waits for another plan, or for the next round, is tried again if no change wakes it.
const SHORT_RETRY: Duration = Duration::from_secs(1);

pub(in crate::scheduler) struct Allocator<'s> {
    snapshot: &'s Snapshot,
    tracker: Rc<DeviceTracker<'s>>,
    unstored: Unstored,
    fits: VecDeque<Rc<DeviceFit<'s>>>,
    nodes: usize,
}

/// The claims of one pod, and their plugin.
pub(in crate::scheduler) struct PodDevices<'s> {
    pub fit: Rc<DeviceFit<'s>>,
    pod: Arc<Object>,
    claims: PodClaims,
    has_extended_status: bool,
}

/// What must be written before a pod is bound to its node.
#[derive(Default)]
pub(in crate::scheduler) struct ClaimPlan {
    /// If it has `again_after`, the pod cannot be bound yet.
    pub plan: Plan,
    /// The new `status.extendedResourceClaimStatus` of the pod. Null removes it.
    pub extended_status: Option<Value>,
}

impl<'s> Allocator<'s> {
    /// Whether a pod may need devices. `names` are those of its claims.
    pub fn is_needed(names: Option<&ClaimNames>, demand: &Demand, index: &DeviceIndex) -> bool {
        names.is_some() || !extended::backed_resources(demand, index).is_empty()
    }

    pub fn new(index: &'s DeviceIndex, snapshot: &'s Snapshot, nodes: usize) -> Self {
        let tracker = Rc::new(DeviceTracker::new(index, snapshot, nodes));
        let mut unstored = Unstored::default();
        for pending in snapshot.input::<PendingAllocations>().into_iter().flat_map(|pending| &pending.0) {
            // With another revision of the claim, the write is either visible or can no longer succeed.
            let is_open = snapshot.get(&pending.claim).is_some_and(|claim| claim.revision == pending.revision);
            if !is_open || unstored.allocations.contains_key(&pending.claim) {
                continue;
            }
            let claim = ResourceClaim::from_value(&json!({ "status": { "allocation": &*pending.allocation } }));
            if let Some(allocation) = claim.ok().and_then(|claim| claim.status?.allocation) {
                tracker.allocate(results(&allocation));
                unstored.allocations.insert(pending.claim.clone(), Rc::new(allocation));
            }
        }
        Self { snapshot, tracker, unstored, fits: VecDeque::new(), nodes }
    }

    /// Reads the claims of the next pod. The error is the plan of a pod that is not tried in this round.
    pub fn prepare(
        &mut self,
        pod: &Arc<Object>,
        names: &ClaimNames,
        demand: &'s Demand,
        now: Timestamp,
    ) -> Result<PodDevices<'s>, Plan> {
        let claims = PodClaims::read(pod, names, self.snapshot, &self.unstored, Some(now));
        // As in kube-scheduler, a pod is not reported as unschedulable before its claims are generated.
        if claims.is_incomplete {
            return Err(Plan::default());
        }
        let is_released =
            |one: &PodClaim| matches!(self.unstored.writes.get(&one.object.key), Some(ClaimWrite::Release));
        if self.tracker.work.is_round_exhausted() || claims.all.iter().any(is_released) {
            return Err(Plan { commands: Vec::new(), again_after: Some(SHORT_RETRY) });
        }
        self.tracker.work.begin_pod();
        let backed = extended::backed_resources(demand, self.tracker.index);
        let is_equal = |fit: &Rc<DeviceFit<'s>>| {
            let has_same_resources = fit.backed.is_empty() && backed.is_empty() || std::ptr::eq(fit.demand, demand);
            has_same_resources && fit.needs == claims.needs
        };
        let known = self.fits.iter().position(is_equal).and_then(|at| self.fits.remove(at));
        let fit = known.unwrap_or_else(|| {
            Rc::new(DeviceFit::new(claims.needs.clone(), demand, backed, Rc::clone(&self.tracker), self.nodes))
        });
        fit.fault.take();
        self.fits.push_front(Rc::clone(&fit));
        self.fits.truncate(MAX_FITS);
        Ok(PodDevices { fit, pod: Arc::clone(pod), claims, has_extended_status: names.extended.is_some() })
    }

    /// The plugin for `shoal why`, with detailed reasons.
    pub fn explain(
        &self,
        pod: &Object,
        names: &ClaimNames,
        demand: &'s Demand,
        nodes: &[&NodeInfo],
    ) -> Rc<DeviceFit<'s>> {
        let claims = PodClaims::read(pod, names, self.snapshot, &self.unstored, None);
        let backed = extended::backed_resources(demand, self.tracker.index);
        let mut fit = DeviceFit::new(claims.needs.clone(), demand, backed, Rc::clone(&self.tracker), self.nodes);
        fit.add_details(nodes, &unallocated_names(pod, &claims));
        Rc::new(fit)
    }

    /// Allocates and reserves the claims of a pod on a node that has passed the filter.
    pub fn assign(
        &mut self,
        devices: &PodDevices<'s>,
        (at, node): (usize, &NodeInfo),
        now: Timestamp,
        rng: &mut dyn Rng,
    ) -> Result<ClaimPlan, DecodeError> {
        let pod = &devices.pod;
        let mut planned = ClaimPlan::default();
        let solved = devices.fit.solve(at, node).ok();
        let solved =
            solved.as_ref().and_then(|(variant, solution)| Some((variant, variant.solver.as_ref().ok()?, solution)));
        debug_assert!(solved.is_some(), "the filter has accepted the node");
        let Some((variant, solver, solution)) = solved else {
            planned.plan.waits(SHORT_RETRY);
            return Ok(planned);
        };
        planned.extended_status = devices.changed_extended_status(&variant.extended)?;
        let allocations = result::allocations(&solver.requests, &solution.picks, node.name(), now, rng);
        allocations.iter().for_each(|allocation| self.tracker.allocate(results(allocation)));
        // The revision of a new claim is not known, so all claims are allocated in the next round.
        if devices.claims.needs.generated.is_none() && !variant.extended.requests.is_empty() {
            planned.plan.commands.push(variant.extended.create(pod));
        }
        if planned.extended_status.is_some() || !planned.plan.commands.is_empty() {
            planned.plan.waits(SHORT_RETRY);
            return Ok(planned);
        }
        let mut allocations = allocations.into_iter().map(Rc::new);
        let mut is_newly_waiting = false;
        for claim in &devices.claims.all {
            let new = if claim.allocation().is_some() { None } else { allocations.next() };
            let deadline = new.as_deref().or(claim.allocation()).and_then(|one| claim.binding_deadline(one, now));
            planned.plan.waits(deadline.map_or(Duration::ZERO, |deadline| deadline.since(now).max(SHORT_RETRY)));
            if !claims::is_reserved_for(&claim.claim, pod.uid()) {
                is_newly_waiting |= deadline.is_some();
                self.reserve(pod, claim, new.or(claim.assumed.clone()), &mut planned.plan);
            }
        }
        if is_newly_waiting {
            let message = format!("waiting for binding conditions for device on node {}", node.name());
            planned.plan.commands.push(write::event(pod, false, "BindingConditionsPending", message));
        }
        Ok(planned)
    }

    /// Gives up the claims of a pod that fits nowhere, if it holds them or they tie it to unsuitable nodes. Returns the
    /// commands and kube-scheduler's note about them. `reasons` are those of the plugin.
    pub fn release(
        &mut self,
        devices: &PodDevices<'s>,
        reasons: &[&str],
        nodes: &[&NodeInfo],
    ) -> Option<(Vec<Command>, &'static str)> {
        let uid = devices.pod.uid();
        let mut commands = Vec::new();
        let mut note = "deallocation of ResourceClaim completed";
        for claim in &devices.claims.all {
            if self.unstored.writes.contains_key(&claim.object.key) {
                continue;
            }
            let selector = claim.allocation().and_then(|allocation| allocation.node_selector.as_ref());
            let excludes = |selector| nodes.iter().any(|node| !selects(selector, node.name(), node.labels()));
            let is_blocking = claim.has_failed || reasons.contains(&UNAVAILABLE) && selector.is_some_and(excludes);
            let is_reserved = claims::is_reserved_for(&claim.claim, uid);
            let others: Vec<_> = claims::consumers(&claim.claim).iter().filter(|one| one.uid != uid).collect();
            let before = commands.len();
            if others.is_empty() && claims::is_allocated(&claim.claim) && (is_reserved || is_blocking) {
                let cleared = json!({ "allocation": null, "reservedFor": null, "devices": null });
                commands.push(write::status_fields(&claim.object, cleared));
            } else if is_reserved {
                commands.push(write::status_fields(&claim.object, json!({ "reservedFor": others })));
            }
            if claim.is_extended && reasons.contains(&OTHER_EXTENDED_RESOURCES) && !claim.object.is_terminating() {
                commands.push(write::delete(&claim.object));
                note = "deletion of ResourceClaim completed";
            }
            if commands.len() > before {
                self.unstored.writes.insert(claim.object.key.clone(), ClaimWrite::Release);
            }
        }
        (!commands.is_empty()).then_some((commands, note))
    }

    /// Adds the pods that share a claim to the one write of that claim. Separate writes would conflict with each other.
    pub fn complete(&self, plan: &mut Plan) {
        for command in &mut plan.commands {
            if let Command::Apply { key, body, .. } = command
                && let Some(ClaimWrite::Reserve(pods)) = self.unstored.writes.get(key)
                && let Some(Value::Array(consumers)) = body.pointer_mut("/status/reservedFor")
            {
                consumers.extend(pods.iter().skip(1).map(|pod| json!(claims::consumer(pod))));
            }
        }
    }

    /// `unstored` is the allocation of the claim, unless the snapshot has it.
    fn reserve(
        &mut self,
        pod: &Arc<Object>,
        claim: &PodClaim,
        unstored: Option<Rc<AllocationResult>>,
        plan: &mut Plan,
    ) {
        let key = &claim.object.key;
        if let Some(ClaimWrite::Reserve(pods)) = self.unstored.writes.get_mut(key) {
            pods.push(Arc::clone(pod));
            plan.waits(SHORT_RETRY);
            return;
        }
        let mut consumers = claims::consumers(&claim.claim).to_vec();
        consumers.push(claims::consumer(pod));
        let mut status = json!({ "reservedFor": consumers });
        if let Some(allocation) = unstored {
            write::set(&mut status, "allocation", json!(&*allocation));
            self.unstored.allocations.insert(key.clone(), allocation);
        }
        self.unstored.writes.insert(key.clone(), ClaimWrite::Reserve(vec![Arc::clone(pod)]));
        plan.commands.push(write::status_fields(&claim.object, status));
    }
}

impl PodDevices<'_> {
    /// The message of an error that the filter met on any node. Kubernetes then schedules the pod nowhere, so that a
    /// broken selector is noticed.
    pub fn take_fault(&self) -> Option<String> {
        let cause = describe_fault(&self.fit.fault.take()?, &unallocated_names(&self.pod, &self.claims));
        Some(format!("running \"DynamicResources\" filter plugin: {cause}"))
    }

    /// When to try the pod again, if it depends on an allocation that may never be stored.
    pub fn retry(&self) -> Option<Duration> {
        self.claims.all.iter().any(|claim| claim.assumed.is_some()).then_some(SHORT_RETRY)
    }

    fn changed_extended_status(&self, extended: &ExtendedClaim) -> Result<Option<Value>, DecodeError> {
        if extended.requests.is_empty() {
            return Ok(self.has_extended_status.then_some(Value::Null));
        }
        let wanted = extended.status(&self.pod, &self.pod.typed::<Pod>()?.spec.unwrap_or_default());
        let stored = json!(pod_status(&self.pod)?.extended_resource_claim_status);
        Ok((stored != wanted).then_some(wanted))
    }
}

/// In the order of the search. The last name is that of a claim for extended resources that does not exist yet.
fn unallocated_names(pod: &Object, claims: &PodClaims) -> Vec<String> {
    let names = claims.all.iter().filter(|claim| claim.allocation().is_none()).map(|claim| &*claim.object.key.name);
    names.chain(["<extended-resources>"]).map(|name| format!("{}/{name}", pod.key.namespace)).collect()
}
