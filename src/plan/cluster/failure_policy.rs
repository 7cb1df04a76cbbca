//! The failure policy of a pod: whether it is fenced, and its default `tolerationSeconds`.
//!
//! Admission applies [`FailurePolicy::decide`] to new pods, and the pod failure policy controller to pods that
//! were created below the feature level. See `docs/operate/failures.md`.

mod volumes;

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::PodSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use serde_json::{Value, json};

use super::fencing::{AT_MOST_ONE, UNREACHABLE};
use crate::owner;
use crate::pod::data_volumes::{self, DataSource};
use shoal_kube::object::{Metadata, Object};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use volumes::ClaimKind;

/// The taints that every pod tolerates for a default time.
pub const DEFAULT_TOLERATION_KEYS: [&str; 2] = ["node.kubernetes.io/not-ready", UNREACHABLE];
/// The largest value of `control.restart_grace`.
pub const MAX_RESTART_GRACE: Duration = Duration::from_hours(1);

/// Reads an object from the store or from a snapshot.
pub type Lookup<'a> = &'a dyn Fn(&ObjectKey) -> Option<Arc<Object>>;

/// The settings of the failure policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FailurePolicy {
    /// Default toleration of fenced pods and of stateless ReplicaSet and ReplicationController pods.
    pub default_toleration: Duration,
    /// Default toleration of all other pods.
    pub eviction_toleration: Duration,
    /// How long a node whose edge process responds may be without its node process; zero disables the grace.
    pub restart_grace: Duration,
    /// Whether StatefulSet pods and pods with an attached single-node volume are fenced.
    pub fence_stateful_pods: bool,
}

/// The properties of a pod that determine its failure policy.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct PodTraits {
    /// The pod's namespace.
    pub namespace: String,
    /// Whether the user set the annotation [`AT_MOST_ONE`].
    pub requests_fencing: bool,
    /// The pod's controller.
    pub controller: Option<OwnerReference>,
    /// The names of the pod's PersistentVolumeClaims.
    pub claims: Vec<String>,
    /// Whether the pod has [data](data_volumes::volumes), in a claim or elsewhere.
    pub has_data: bool,
}

/// The failure policy of one pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PodPolicy {
    /// Whether the pod's node stops it after losing contact with the leader.
    pub is_fenced: bool,
    /// The default toleration of the pod.
    pub toleration: Duration,
}

impl Default for FailurePolicy {
    fn default() -> Self {
        Self {
            default_toleration: Duration::from_secs(5),
            eviction_toleration: Duration::from_mins(5),
            restart_grace: Duration::from_mins(5),
            fence_stateful_pods: false,
        }
    }
}

impl FailurePolicy {
    /// Decides the policy of a pod that has not started yet.
    pub fn decide(&self, pod: &PodTraits, lookup: Lookup<'_>) -> PodPolicy {
        let is_stateful = || pod.is_controlled_by("StatefulSet") || pod.has_claim(ClaimKind::Attached, lookup);
        let is_selected = pod.requests_fencing || (self.fence_stateful_pods && is_stateful());
        let is_fenced = is_selected && !pod.is_tied_to_node(lookup);
        let toleration = if is_fenced { self.default_toleration } else { self.unfenced_toleration(pod, lookup) };
        PodPolicy { is_fenced, toleration }
    }

    /// The default toleration of a pod that is not fenced.
    pub fn unfenced_toleration(&self, pod: &PodTraits, lookup: Lookup<'_>) -> Duration {
        let is_replicated = pod.is_controlled_by("ReplicaSet") || pod.is_controlled_by("ReplicationController");
        let is_stateless = is_replicated && !pod.has_data && !pod.requests_fencing;
        if is_stateless && !pod.uses_recreate(lookup) { self.default_toleration } else { self.eviction_toleration }
    }

    /// Whether `toleration` looks like the short default that all pods get below the feature level.
    pub fn is_short_default(&self, toleration: &Value) -> bool {
        DEFAULT_TOLERATION_KEYS.iter().any(|key| *toleration == default_toleration(key, self.default_toleration))
    }
}

impl PodTraits {
    /// Extracts the traits from a pod's metadata and spec. The spec of a pod that cannot have data may be `None`.
    pub fn new(namespace: &str, name: &str, metadata: &Metadata, spec: Option<&PodSpec>) -> Self {
        let volumes = spec.map_or_default(|spec| data_volumes::volumes(name, metadata, spec));
        let claim = |source| if let DataSource::Claim(name) = source { Some(name) } else { None };
        let annotation = metadata.annotations.as_ref().and_then(|all| all.get(AT_MOST_ONE));
        let mut owners = metadata.owner_references.iter().flatten();
        Self {
            namespace: namespace.to_owned(),
            requests_fencing: annotation.is_some_and(|value| value == "true"),
            controller: owners.find(|owner| owner.controller == Some(true)).cloned(),
            has_data: !volumes.is_empty(),
            claims: volumes.into_iter().filter_map(|volume| claim(volume.source)).collect(),
        }
    }

    /// Whether the pod is fenced unless an annotation records otherwise.
    pub fn is_fenced_without_record(&self) -> bool {
        self.requests_fencing || self.is_controlled_by("StatefulSet")
    }

    /// Whether the pod needs a fencing record. A pod with a claim may get [`AT_MOST_ONE`] from the attach controller.
    pub fn needs_record(&self) -> bool {
        self.is_fenced_without_record() || !self.claims.is_empty()
    }

    /// Whether a local volume prevents the pod from running on another node.
    pub fn is_tied_to_node(&self, lookup: Lookup<'_>) -> bool {
        self.has_claim(ClaimKind::Local, lookup)
    }

    fn has_claim(&self, kind: ClaimKind, lookup: Lookup<'_>) -> bool {
        self.claims.iter().any(|claim| ClaimKind::of(&self.namespace, claim, lookup) == kind)
    }

    fn is_controlled_by(&self, kind: &str) -> bool {
        self.controller.as_ref().is_some_and(|owner| owner.kind == kind)
    }

    fn uses_recreate(&self, lookup: Lookup<'_>) -> bool {
        let strategy = || {
            let owner = self.controller.as_ref().filter(|owner| owner.kind == "ReplicaSet")?;
            let replica_set = lookup(&ObjectKey::new(id::REPLICA_SETS, &self.namespace, &owner.name))?;
            let deployment = lookup(&owner::controller_key(&replica_set, id::DEPLOYMENTS)?)?;
            deployment.view::<Deployment>().ok()?.spec.strategy.as_ref()?.type_.clone()
        };
        strategy().as_deref() == Some("Recreate")
    }
}

/// The toleration that admission adds for the taint `key`.
pub fn default_toleration(key: &str, duration: Duration) -> Value {
    json!({ "effect": "NoExecute", "key": key, "operator": "Exists", "tolerationSeconds": duration.as_secs() })
}
