//! Replacement before eviction: the contract between the Eviction API and the ReplicaSet controller.
//!
//! 1. The Eviction API sets the pod condition [`REQUESTED`], renews it while the client retries, and returns 429.
//! 2. The controller creates an extra pod with the annotation [`REPLACES`] and reports on it in the condition [`READY`].
//! 3. When [`READY`] is true, the next eviction proceeds as in Kubernetes, within the PodDisruptionBudget.
//!
//! If the client gives up, the controller removes both conditions and only then deletes the extra pod. The eviction
//! deletes only the version of the pod in which it read [`READY`], so the two pods are never both deleted.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim, Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::{Value, json};

use crate::cluster::failure_policy::{Lookup, PodTraits};
use crate::cluster::fencing;
use crate::pod::data_volumes::{self, DataSource};
use crate::{owner, readiness, select};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};

/// Annotation of a Deployment, a pod or an Eviction: `"true"` or `"false"`. See [`is_wanted`].
pub const ANNOTATION: &str = "shoal.dev/replace-before-eviction";
/// Annotation of a replacement: the name of the pod that it was created for.
pub const REPLACES: &str = "shoal.dev/replaces";
/// The pod condition that requests a replacement. Its `lastProbeTime` is the time of the last renewal.
pub const REQUESTED: &str = "shoal.dev/ReplacementRequested";
/// The pod condition that reports whether the replacement is available, and if not, why.
pub const READY: &str = "shoal.dev/ReplacementReady";
/// The reason of [`READY`] if no node can run the replacement.
pub const UNSCHEDULABLE: &str = "Unschedulable";
/// The reason of [`READY`] if the API rejects the replacement.
pub const FAILED_CREATE: &str = "FailedCreate";
/// A request expires this long after its last renewal. `kubectl drain` retries an eviction every 5 s.
pub const REQUEST_LIFETIME: Duration = Duration::from_mins(1);

/// The age at which an eviction renews the request. It limits the writes of a client that polls.
const RENEW_AFTER: Duration = Duration::from_secs(15);
/// The reason of a request that ends when the node is uncordoned.
const NODE_CORDONED: &str = "NodeCordoned";

/// The request for a pod's replacement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplacementRequest {
    /// When an eviction last renewed it.
    pub renewed: Timestamp,
    /// Whether the pod's node was cordoned then.
    pub is_for_drain: bool,
}

/// Why a pod is evicted without a replacement.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReplacementObstacle {
    /// Only a Deployment's strategy states that an extra pod may run.
    #[error("it does not belong to a Deployment")]
    NoDeployment,
    /// The pod receives no requests, and its replacement might never become Ready either.
    #[error("it is not Ready")]
    NotReady,
    /// The user turned the feature off for this workload.
    #[error("the annotation {ANNOTATION} is \"false\"")]
    OptedOut,
    /// `Recreate`, or `maxSurge: 0`.
    #[error("its Deployment's strategy allows no extra pod")]
    Strategy,
    /// The pod must terminate before it is replaced.
    #[error("it is an at-most-one pod")]
    AtMostOne,
    /// The pod's clients address its node.
    #[error("it uses a host port")]
    HostPort,
    /// The template has `nodeName`, so the replacement would run on the same node.
    #[error("its Deployment names the node")]
    NodeName,
    /// A volume or a device that pods on two nodes cannot share.
    #[error("its claim {0} cannot be used on two nodes")]
    Claim(String),
    /// The replacement would be a second writer, or would start on other data.
    #[error("it keeps data in its volume {0}")]
    Data(String),
}

impl ReplacementRequest {
    /// Reads the pod's request, which may have expired.
    pub fn of(pod: &Pod) -> Option<Self> {
        let condition = readiness::condition(pod, REQUESTED)?;
        Some(Self {
            renewed: condition.last_probe_time.as_ref().map_or_default(|time| Timestamp::from(time.0)),
            is_for_drain: condition.reason.as_deref() == Some(NODE_CORDONED),
        })
    }

    /// The time until it expires. A time far in the future counts as expired, so that no request lasts forever.
    pub fn time_left(self, now: Timestamp) -> Duration {
        if self.renewed > now + REQUEST_LIFETIME {
            Duration::ZERO
        } else {
            (self.renewed + REQUEST_LIFETIME).since(now)
        }
    }

    /// Whether an eviction at `now` must renew it.
    pub fn needs_renewal(self, now: Timestamp) -> bool {
        self.time_left(now) + RENEW_AFTER <= REQUEST_LIFETIME
    }

    /// The condition [`REQUESTED`], which was first set at `since`.
    pub fn condition(self, since: Timestamp) -> Value {
        json!({
            "type": REQUESTED,
            "status": "True",
            "reason": if self.is_for_drain { NODE_CORDONED } else { "EvictionRequested" },
            "message": "The pod is evicted when its replacement is available",
            "lastProbeTime": self.renewed.rfc3339(),
            "lastTransitionTime": since.rfc3339(),
        })
    }
}

/// The annotation [`ANNOTATION`] of the pod, or else of its Deployment.
pub fn workload_annotation(pod: &Object, lookup: Lookup<'_>) -> Option<String> {
    let of = |object: &Object| select::annotation(object, ANNOTATION).map(str::to_owned);
    of(pod).or_else(|| of(&*deployment_of(pod, lookup)?))
}

/// Whether an eviction should wait for a replacement. `"false"` on either the Eviction or the workload wins over
/// `"true"` on the other. If neither has the annotation, the result is `default`.
pub fn is_wanted(eviction: Option<bool>, workload: Option<bool>, default: bool) -> bool {
    eviction != Some(false) && workload.or(eviction).unwrap_or(default)
}

/// Checks that a replacement may run beside `object`.
///
/// # Errors
/// The first reason why it must not. An object that cannot be decoded is such a reason.
pub fn check(object: &Object, lookup: Lookup<'_>) -> Result<(), ReplacementObstacle> {
    let deployment = deployment_of(object, lookup).and_then(|deployment| deployment.view::<Deployment>().ok());
    let (Some(deployment), Ok(pod)) = (deployment, object.view::<Pod>()) else {
        return Err(ReplacementObstacle::NoDeployment);
    };
    if workload_annotation(object, lookup).as_deref() == Some("false") {
        return Err(ReplacementObstacle::OptedOut);
    }
    if !allows_surge(&deployment) {
        return Err(ReplacementObstacle::Strategy);
    }
    if fencing::is_at_most_one(object) {
        return Err(ReplacementObstacle::AtMostOne);
    }
    if deployment
        .spec
        .template
        .spec
        .as_ref()
        .is_some_and(|spec| spec.node_name.as_ref().is_some_and(|name| !name.is_empty()))
    {
        return Err(ReplacementObstacle::NodeName);
    }
    if let Some(spec) = &pod.spec {
        check_resources(&object.key.namespace, spec, lookup)?;
    }
    if let Some(inline) =
        data_volumes::volumes_of(object).into_iter().find(|data| !matches!(data.source, DataSource::Claim(_)))
    {
        return Err(ReplacementObstacle::Data(inline.volume.name));
    }
    if readiness::is_active(&pod) && readiness::is_ready(&pod) { Ok(()) } else { Err(ReplacementObstacle::NotReady) }
}

/// Whether the pod's replacement cannot be created or scheduled, so that waiting is unlikely to help.
pub fn is_stuck(pod: &Object) -> bool {
    let Ok(pod) = pod.view::<Pod>() else { return false };
    let reason = readiness::condition(&pod, READY).and_then(|condition| condition.reason.as_deref());
    matches!(reason, Some(UNSCHEDULABLE | FAILED_CREATE))
}

/// Whether the pod's node is unschedulable.
pub fn is_on_cordoned_node(pod: &Object, lookup: Lookup<'_>) -> bool {
    let node = pod.pod_node().and_then(|name| lookup(&ObjectKey::new(id::NODES, "", name))?.view::<Node>().ok());
    node.is_some_and(|node| node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true)))
}

/// The pod's Deployment, unless it or the ReplicaSet is being deleted and would create no pod.
fn deployment_of(pod: &Object, lookup: Lookup<'_>) -> Option<Arc<Object>> {
    let controller = |object: &Object, resource| {
        let found = lookup(&owner::controller_key(object, resource)?)?;
        (found.uid() == owner::controller(object)?.uid && !found.is_terminating()).then_some(found)
    };
    controller(&*controller(pod, id::REPLICA_SETS)?, id::DEPLOYMENTS)
}

fn allows_surge(deployment: &Deployment) -> bool {
    let Some(strategy) = &deployment.spec.strategy else { return true };
    let is_zero = match strategy.rolling_update.as_ref().and_then(|rolling| rolling.max_surge.as_ref()) {
        Some(IntOrString::Int(pods)) => *pods == 0,
        Some(IntOrString::String(percent)) => percent.trim_end_matches('%').parse() == Ok(0_u32),
        None => false,
    };
    strategy.type_.as_deref() != Some("Recreate") && !is_zero
}

/// Ephemeral volumes and ResourceClaims from templates are no obstacle, because the replacement gets its own.
fn check_resources(namespace: &str, spec: &PodSpec, lookup: Lookup<'_>) -> Result<(), ReplacementObstacle> {
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let mut ports = containers.flat_map(|container| container.ports.iter().flatten());
    if ports.any(|port| port.host_port.is_some_and(|number| number != 0)) {
        return Err(ReplacementObstacle::HostPort);
    }
    let volumes = spec.volumes.iter().flatten().filter_map(|volume| volume.persistent_volume_claim.as_ref());
    let exclusive = volumes.map(|source| &source.claim_name).filter(|name| !is_shared(namespace, name, lookup));
    let devices = spec.resource_claims.iter().flatten().filter_map(|claim| claim.resource_claim_name.as_ref());
    exclusive.chain(devices).next().map_or(Ok(()), |name| Err(ReplacementObstacle::Claim(name.clone())))
}

/// Whether pods on two nodes can mount the PersistentVolumeClaim.
fn is_shared(namespace: &str, name: &str, lookup: Lookup<'_>) -> bool {
    let claim = lookup(&ObjectKey::new(id::PERSISTENT_VOLUME_CLAIMS, namespace, name));
    let Some(claim) = claim.and_then(|claim| claim.view::<PersistentVolumeClaim>().ok()) else { return false };
    let mut modes = claim.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten());
    let traits = PodTraits { namespace: namespace.to_owned(), claims: vec![name.to_owned()], ..PodTraits::default() };
    modes.any(|mode| mode == "ReadWriteMany" || mode == "ReadOnlyMany") && !traits.is_tied_to_node(lookup)
}
