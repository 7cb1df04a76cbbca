//! What is known of a pod's ResourceClaims on its node.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::ResourceStatus;

use crate::pod::backoff::Backoff;

/// The entries of `allocatedResourcesStatus` for claims, by container.
pub type ClaimHealth = BTreeMap<String, Vec<ResourceStatus>>;

/// What is known of a pod's claims.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ClaimsView {
    pub(super) state: ClaimsState,
    pub(super) prepare: Backoff,
    pub(super) unprepare: Backoff,
    /// The last health that the drivers reported.
    pub health: ClaimHealth,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum ClaimsState {
    /// The node holds nothing for the pod.
    #[default]
    Released,
    /// A failed action or an earlier process may have prepared some claims.
    Uncertain,
    Prepared,
}

impl ClaimsView {
    /// Whether no driver holds anything for the pod.
    pub fn is_released(&self) -> bool {
        self.state == ClaimsState::Released
    }
}
