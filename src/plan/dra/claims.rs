//! The ResourceClaims of a pod, and their allocations and reservations.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Pod, PodResourceClaim, PodResourceClaimStatus};
use k8s_openapi::api::resource::v1::{DeviceRequestAllocationResult, ResourceClaim, ResourceClaimConsumerReference};

use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey};

/// The ResourceClaim that an entry of `spec.resourceClaims` refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimSource<'a> {
    /// The pod names it. Other pods may share it.
    Named(&'a str),
    /// It was generated for the pod, which must be its controller.
    Generated(&'a str),
    /// It has not been generated from its template yet.
    Pending,
    /// The pod's status records that none is needed.
    Unneeded,
}

impl<'a> ClaimSource<'a> {
    /// The name of the ResourceClaim, if it has one.
    pub fn name(self) -> Option<&'a str> {
        match self {
            Self::Named(name) | Self::Generated(name) => Some(name),
            Self::Pending | Self::Unneeded => None,
        }
    }
}

/// The entries of `spec.resourceClaims`.
pub fn entries(pod: &Pod) -> &[PodResourceClaim] {
    pod.spec.as_ref().and_then(|spec| spec.resource_claims.as_deref()).unwrap_or_default()
}

/// The entries of `status.resourceClaimStatuses`.
pub fn statuses(pod: &Pod) -> &[PodResourceClaimStatus] {
    pod.status.as_ref().and_then(|status| status.resource_claim_statuses.as_deref()).unwrap_or_default()
}

/// Resolves the entries of `spec.resourceClaims` whose names are wanted, in their order.
pub fn resolve(
    pod: &Pod,
    is_wanted: impl Fn(&str) -> bool,
) -> impl Iterator<Item = (&PodResourceClaim, ClaimSource<'_>)> {
    // In reverse, so that the first status of a name counts.
    let wanted = statuses(pod).iter().rev().filter(|status| is_wanted(&status.name));
    let generated: BTreeMap<&str, Option<&str>> =
        wanted.map(|status| (status.name.as_str(), status.resource_claim_name.as_deref())).collect_tree();
    entries(pod).iter().filter(move |entry| is_wanted(&entry.name)).map(move |entry| {
        let source = match (entry.resource_claim_name.as_deref(), generated.get(entry.name.as_str()).copied()) {
            (Some(name), _) => ClaimSource::Named(name),
            (None, Some(name)) => name.map_or(ClaimSource::Unneeded, ClaimSource::Generated),
            (None, None) => ClaimSource::Pending,
        };
        (entry, source)
    })
}

/// The name of the ResourceClaim that the scheduler generated for the pod's extended resources.
pub fn extended_claim(pod: &Pod) -> Option<&str> {
    Some(&pod.status.as_ref()?.extended_resource_claim_status.as_ref()?.resource_claim_name)
}

/// The sources of all entries of `spec.resourceClaims`, followed by the ResourceClaim for extended resources.
pub fn sources(pod: &Pod) -> impl Iterator<Item = ClaimSource<'_>> {
    let listed = resolve(pod, |_| true).map(|(_, source)| source);
    listed.chain(extended_claim(pod).map(ClaimSource::Generated))
}

/// Whether a stored pod may have ResourceClaims. It is much cheaper than decoding the pod.
pub fn may_have_claims(pod: &Object) -> bool {
    // Both `spec.resourceClaims` and `status.extendedResourceClaimStatus.resourceClaimName` start like this.
    pod.mentions("\"resourceClaim")
}

/// The key of a ResourceClaim.
pub fn key(namespace: &str, name: &str) -> ObjectKey {
    ObjectKey::new(id::RESOURCE_CLAIMS, namespace, name)
}

/// Checks that `claim` was generated for `pod`. The error has Kubernetes' wording.
pub fn check_owner(pod: &Object, claim: &Object) -> Result<(), String> {
    if crate::owner::controller(claim).is_some_and(|owner| owner.uid == pod.uid()) {
        return Ok(());
    }
    let namespace = &pod.key.namespace;
    Err(format!(
        "ResourceClaim {namespace}/{} was not created for Pod {namespace}/{} (Pod is not owner)",
        claim.key.name, pod.key.name
    ))
}

/// Whether the claim has an allocation. An allocation may consist of no devices.
pub fn is_allocated(claim: &ResourceClaim) -> bool {
    claim.status.as_ref().is_some_and(|status| status.allocation.is_some())
}

/// The allocated devices.
pub fn results(claim: &ResourceClaim) -> &[DeviceRequestAllocationResult] {
    let allocation = claim.status.as_ref().and_then(|status| status.allocation.as_ref());
    allocation.and_then(|allocation| allocation.devices.as_ref()?.results.as_deref()).unwrap_or_default()
}

/// The entries of `status.reservedFor`.
pub fn consumers(claim: &ResourceClaim) -> &[ResourceClaimConsumerReference] {
    claim.status.as_ref().and_then(|status| status.reserved_for.as_deref()).unwrap_or_default()
}

/// Whether the consumer with this uid may use the claim.
pub fn is_reserved_for(claim: &ResourceClaim, uid: &str) -> bool {
    consumers(claim).iter().any(|consumer| consumer.uid == uid)
}

/// Whether an entry of `status.reservedFor` is a pod.
pub fn is_pod(consumer: &ResourceClaimConsumerReference) -> bool {
    consumer.resource == "pods" && consumer.api_group.as_deref().is_none_or(str::is_empty)
}

/// The entry of `status.reservedFor` for a pod.
pub fn consumer(pod: &Object) -> ResourceClaimConsumerReference {
    ResourceClaimConsumerReference {
        api_group: None,
        name: pod.key.name.to_string(),
        resource: "pods".to_owned(),
        uid: pod.uid().to_owned(),
    }
}
