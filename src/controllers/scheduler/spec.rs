//! The part of a pod that the scheduler reads. The rest of its JSON is skipped, and what is kept stays untyped until it is needed.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PodSpec;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use shoal_kube::Typed as _;
use shoal_kube::object::{DecodeError, Object};
use shoal_model::CollectTree as _;

/// Declares a struct of fields that are kept untyped, and left out where they are missing.
macro_rules! kept {
    ($name:ident { $($raw:ident),* ; $($field:ident: $type:ty),* }) => {
        #[derive(Default, Serialize, Deserialize)]
        #[serde(default, rename_all = "camelCase")]
        struct $name {
            $(#[serde(skip_serializing_if = "Option::is_none")] $raw: Option<Value>,)*
            $(#[serde(skip_serializing_if = "Option::is_none")] $field: Option<$type>,)*
        }
    };
}

kept!(Spec {
    active_deadline_seconds, affinity, host_network, host_users, node_selector, os, overhead, preemption_policy, priority,
    resources, scheduler_name, scheduling_gates, tolerations, topology_spread_constraints;
    containers: Vec<Container>, init_containers: Vec<Container>, volumes: Vec<Volume>, resource_claims: Vec<ClaimEntry>
});
kept!(Container { image, ports, resources, restart_policy, restart_policy_rules; });
kept!(Volume { name, ephemeral, persistent_volume_claim; });
kept!(ClaimEntry { ; name: String, resource_claim_name: String });
kept!(Status {
    ; nominated_node_name: String, resource_claim_statuses: Vec<ClaimEntry>, extended_resource_claim_status: ClaimEntry
});
kept!(Pod { ; spec: Spec, status: Status });

/// What the scheduler reads of one version of a pod.
pub(super) struct PodSummary {
    /// The JSON of a `PodSpec`; the same text for pods of one template.
    pub spec: String,
    /// The node on which other pods were preempted for it.
    pub nominated: Option<String>,
    /// Whether it has claims that are named after it.
    pub has_own_claims: bool,
    /// `None` if it refers to no ResourceClaim.
    pub resource_claims: Option<ClaimNames>,
}

/// The ResourceClaims that a pod refers to.
#[derive(Default)]
pub(super) struct ClaimNames {
    /// For the entries of `spec.resourceClaims`, each with whether it was generated for the pod.
    pub listed: Vec<(String, bool)>,
    /// Whether a claim has yet to be generated from its template.
    pub is_incomplete: bool,
    /// The claim for extended resources that the status names.
    pub extended: Option<String>,
}

impl ClaimNames {
    fn read(entries: Vec<ClaimEntry>, status: &Status) -> Option<Self> {
        let extended = status.extended_resource_claim_status.as_ref().and_then(|one| one.resource_claim_name.clone());
        if entries.is_empty() && extended.is_none() {
            return None;
        }
        let mut names = Self { extended, ..Self::default() };
        // In reverse, so that the first status of a name counts.
        let statuses = status.resource_claim_statuses.iter().flatten().rev();
        let statuses: BTreeMap<&str, &ClaimEntry> =
            statuses.map(|one| (one.name.as_deref().unwrap_or_default(), one)).collect_tree();
        for entry in entries {
            let generated = statuses.get(entry.name.as_deref().unwrap_or_default());
            match (entry.resource_claim_name, generated) {
                (Some(name), _) => names.listed.push((name, false)),
                (None, Some(one)) => names.listed.extend(one.resource_claim_name.clone().map(|name| (name, true))),
                (None, None) => names.is_incomplete = true,
            }
        }
        Some(names)
    }

    pub fn all(&self) -> impl Iterator<Item = &String> {
        self.listed.iter().map(|(name, _)| name).chain(&self.extended)
    }
}

impl PodSummary {
    pub fn read(pod: &Object) -> Result<Self, DecodeError> {
        let Pod { spec, status } = pod.decode()?;
        let mut spec = spec.unwrap_or_default();
        let status = status.unwrap_or_default();
        // An empty list stays, so that pods that differ only in the names of their claims are one group.
        let entries = spec.resource_claims.as_mut().map(std::mem::take).unwrap_or_default();
        let volumes = spec.volumes.get_or_insert_default();
        volumes.retain(|volume| volume.ephemeral.is_some() || volume.persistent_volume_claim.is_some());
        Ok(Self {
            has_own_claims: volumes.iter().any(|volume| volume.ephemeral.is_some()),
            spec: serde_json::to_string(&spec).map_err(|error| fault(pod, error))?,
            resource_claims: ClaimNames::read(entries, &status),
            nominated: status.nominated_node_name.filter(|node| !node.is_empty()),
        })
    }
}

/// A pod's spec, with only the fields that decide where it may go.
pub(super) fn typed(pod: &Object) -> Result<PodSpec, DecodeError> {
    PodSpec::from_json(PodSummary::read(pod)?.spec.as_bytes()).map_err(|error| fault(pod, error))
}

/// The `spec.selector` of a service or a workload.
pub(super) fn selector<T: DeserializeOwned>(object: &Object) -> Option<T> {
    #[derive(Deserialize)]
    struct Head<T> {
        spec: Selecting<T>,
    }
    #[derive(Deserialize)]
    struct Selecting<T> {
        selector: T,
    }
    object.decode::<Head<T>>().ok().map(|head| head.spec.selector)
}

pub(super) fn fault(object: &Object, reason: impl ToString) -> DecodeError {
    DecodeError { key: object.key.clone(), reason: reason.to_string() }
}
