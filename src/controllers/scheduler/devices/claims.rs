//! The ResourceClaims of a waiting pod, and what they require of its node.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::NodeSelector;
use k8s_openapi::api::resource::v1::{AllocationResult, DeviceClaim, DeviceRequestAllocationResult, ResourceClaim};

use super::extended::{self, GeneratedRequest};
use super::request::variants;
use crate::scheduler::spec::ClaimNames;
use shoal_kube::object::Object;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::Snapshot;
use shoal_plan::dra::claims;

/// The length limit of `status.reservedFor`.
const MAX_CONSUMERS: usize = 256;
/// How long a pod waits for the binding conditions of its devices, as in kube-scheduler.
pub(super) const BINDING_TIMEOUT: Duration = Duration::from_secs(600);

/// The changes of claims that the snapshot does not show yet.
#[derive(Default)]
pub(super) struct Unstored {
    /// The allocations in flight, and those of this round.
    pub allocations: BTreeMap<ObjectKey, Rc<AllocationResult>>,
    /// The claims that a plan of this round writes.
    pub writes: BTreeMap<ObjectKey, ClaimWrite>,
}

pub(super) enum ClaimWrite {
    /// It reserves the claim for these pods, the first of which has the plan.
    Reserve(Vec<Arc<Object>>),
    Release,
}

#[derive(Default)]
pub(super) struct PodClaims {
    /// Those that exist, each once. The generated claim for extended resources comes last.
    pub all: Vec<PodClaim>,
    /// The keys of `all`.
    keys: BTreeSet<ObjectKey>,
    pub needs: Needs,
    /// Whether a claim has yet to be generated from its template.
    pub is_incomplete: bool,
}

pub(super) struct PodClaim {
    pub object: Arc<Object>,
    pub claim: Arc<ResourceClaim>,
    /// An allocation that is not stored yet.
    pub assumed: Option<Rc<AllocationResult>>,
    /// Whether a binding condition has failed or timed out.
    pub has_failed: bool,
    pub is_extended: bool,
}

/// What decides the nodes that fit. Pods with equal needs share their results.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Needs {
    /// Why no node fits.
    pub blocked: Option<String>,
    pub unallocated: Vec<DeviceClaim>,
    /// Those of the allocated claims.
    pub node_selectors: Vec<NodeSelector>,
    /// The score of the allocated claims.
    pub score: i64,
    /// The requests of the claim for extended resources, if it exists.
    pub generated: Option<Vec<GeneratedRequest>>,
}

impl PodClaims {
    /// Without `now`, binding conditions do not time out.
    pub fn read(
        pod: &Object,
        names: &ClaimNames,
        snapshot: &Snapshot,
        unstored: &Unstored,
        now: Option<Timestamp>,
    ) -> Self {
        let mut found = Self { is_incomplete: names.is_incomplete, ..Self::default() };
        if names.is_incomplete {
            found.block(format!("pod \"{}/{}\": ResourceClaim not created yet", pod.key.namespace, pod.key.name));
        }
        let get = |name: &str| snapshot.get(&claims::key(&pod.key.namespace, name));
        for (name, is_generated) in &names.listed {
            match get(name) {
                Some(object) => found.add(pod, object, *is_generated, false, unstored),
                None => found.block(format!("resourceclaim.resource.k8s.io {name:?} not found")),
            }
        }
        if let Some(object) = get(&extended::claim_name(pod)) {
            found.add(pod, object, true, true, unstored);
        }
        let mut all = std::mem::take(&mut found.all);
        for claim in &mut all {
            found.note_needs(claim, now);
        }
        Self { all, ..found }
    }

    fn add(&mut self, pod: &Object, object: &Arc<Object>, is_generated: bool, is_extended: bool, unstored: &Unstored) {
        let name = &object.key.name;
        let Ok(claim) = object.view::<ResourceClaim>() else {
            return self.block(format!("resourceclaim {name:?} cannot be decoded"));
        };
        if is_generated && let Err(problem) = claims::check_owner(pod, object) {
            return self.block(problem);
        }
        if !self.keys.insert(object.key.clone()) {
            return;
        }
        let joining = match unstored.writes.get(&object.key) {
            Some(ClaimWrite::Reserve(pods)) => pods.len(),
            _ => 0,
        };
        let is_full = claims::consumers(&claim).len() + joining >= MAX_CONSUMERS;
        if object.is_terminating() {
            self.block(format!("resourceclaim {name:?} is being deleted"));
        } else if is_full && !claims::is_reserved_for(&claim, pod.uid()) {
            self.block("resourceclaim in use".into());
        }
        let assumed = unstored.allocations.get(&object.key).cloned();
        self.all.push(PodClaim { object: Arc::clone(object), claim, assumed, has_failed: false, is_extended });
    }

    fn note_needs(&mut self, claim: &mut PodClaim, now: Option<Timestamp>) {
        let spec = claim.claim.spec.as_ref().and_then(|spec| spec.devices.clone()).unwrap_or_default();
        if claim.is_extended {
            self.needs.generated = Some(GeneratedRequest::all_of(&spec));
        }
        let Some(allocation) = claim.allocation() else { return self.needs.unallocated.push(spec) };
        self.needs.node_selectors.extend(allocation.node_selector.clone());
        for (name, score, _) in spec.requests.iter().flatten().flat_map(variants) {
            self.needs.score += if results(allocation).iter().any(|result| result.request == name) { score } else { 0 };
        }
        if let Some(problem) = claim.binding_failure(now) {
            claim.has_failed = true;
            self.block(problem);
        }
    }

    fn block(&mut self, reason: String) {
        self.needs.blocked.get_or_insert(reason);
    }
}

impl PodClaim {
    pub fn allocation(&self) -> Option<&AllocationResult> {
        self.claim.status.as_ref().and_then(|status| status.allocation.as_ref()).or(self.assumed.as_deref())
    }

    /// When the wait for the binding conditions of `allocation` times out. `None` if they are all true.
    pub fn binding_deadline(&self, allocation: &AllocationResult, now: Timestamp) -> Option<Timestamp> {
        let is_waiting = results(allocation).iter().any(|result| {
            result.binding_conditions.iter().flatten().any(|name| self.true_condition(result, name).is_none())
        });
        let since = allocation.allocation_timestamp.as_ref().map_or(now, |time| Timestamp::from(time.0));
        is_waiting.then(|| since + BINDING_TIMEOUT)
    }

    fn binding_failure(&self, now: Option<Timestamp>) -> Option<String> {
        let allocation = self.allocation()?;
        let name = &self.object.key.name;
        let failed = results(allocation).iter().find_map(|result| {
            result.binding_failure_conditions.iter().flatten().find_map(|name| self.true_condition(result, name))
        });
        if let Some((reason, message)) = failed {
            return Some(format!("device binding failed: claim={name}, reason={reason}, message={message:?}"));
        }
        (self.binding_deadline(allocation, now?)? <= now?).then(|| format!("device binding timeout: claim={name}"))
    }

    /// The reason and the message of a condition that the driver has set to true for a device.
    fn true_condition(&self, result: &DeviceRequestAllocationResult, name: &str) -> Option<(&str, &str)> {
        let status = self.claim.status.as_ref()?.devices.as_ref()?.iter().find(|status| {
            (&status.driver, &status.pool, &status.device) == (&result.driver, &result.pool, &result.device)
                && (status.share_id.is_none() || status.share_id == result.share_id)
        })?;
        let condition = status.conditions.as_ref()?.iter().find(|one| one.type_ == name && one.status == "True")?;
        Some((&condition.reason, &condition.message))
    }
}

/// The devices of an allocation.
pub(super) fn results(allocation: &AllocationResult) -> &[DeviceRequestAllocationResult] {
    allocation.devices.as_ref().and_then(|devices| devices.results.as_deref()).unwrap_or_default()
}
