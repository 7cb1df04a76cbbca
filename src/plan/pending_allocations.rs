//! The scheduler's input about allocations of devices whose writes may still succeed.

use std::sync::Arc;

use serde_json::Value;

use crate::snapshot::Input;
use crate::{Command, Plan};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Revision};

/// The scheduler treats these devices as in use, although the snapshot may not show their allocations yet.
#[derive(Debug, Clone, Default)]
pub struct PendingAllocations(pub Vec<PendingAllocation>);

/// A write of the `status.allocation` of a ResourceClaim.
#[derive(Debug, Clone)]
pub struct PendingAllocation {
    pub claim: ObjectKey,
    /// The write can succeed only while the claim has this revision.
    pub revision: Revision,
    pub allocation: Arc<Value>,
}

impl Input for PendingAllocations {}

impl PendingAllocation {
    /// The allocations that `plan` writes.
    pub fn all_of(plan: &Plan) -> Vec<Self> {
        let read = |command: &Command| match command {
            Command::Apply { key, revision: Some(revision), body, .. } if key.is(id::RESOURCE_CLAIMS) => {
                let allocation = body.pointer("/status/allocation").filter(|allocation| !allocation.is_null())?;
                Some(Self { claim: key.clone(), revision: *revision, allocation: Arc::new(allocation.clone()) })
            }
            _ => None,
        };
        plan.commands.iter().filter_map(read).collect()
    }
}
