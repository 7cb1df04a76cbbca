//! The input of the scheduler and the load balancer controller about status writes that are still in flight.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

use crate::snapshot::Input;
use crate::{Command, Plan};
use shoal_model::ObjectKey;

/// The fields that running plans apply to the status of their own objects. The snapshot may not show them yet, but a
/// nominated node or an address in them is already reserved.
#[derive(Debug, Clone, Default)]
pub struct PendingStatuses(pub BTreeMap<ObjectKey, Arc<Value>>);

impl Input for PendingStatuses {}

/// The fields that `plan` applies to the status of `key`.
pub fn own_status(key: &ObjectKey, plan: &Plan) -> Option<Arc<Value>> {
    plan.commands.iter().find_map(|command| match command {
        Command::Apply { key: written, body, .. } if written == key => body.get("status").cloned().map(Arc::new),
        _ => None,
    })
}

/// The node that a pod's pending status nominates it to.
pub fn nominated_node(status: &Value) -> Option<&str> {
    status.get("nominatedNodeName")?.as_str()
}
