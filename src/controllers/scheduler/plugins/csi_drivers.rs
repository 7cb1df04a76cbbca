//! The part of `NodeVolumeLimits` for CSIDrivers with `preventPodSchedulingIfMissing`.

use k8s_openapi::api::storage::v1::{CSIDriver, CSINode};

use super::{Plugin, Unfit};
use crate::scheduler::node::NodeState;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::Snapshot;

/// Rejects the nodes that lack a required driver, and checks the `limits` of the others.
pub(super) struct RequiredDrivers<'s, P> {
    /// The name of each driver, and the reason for a node without it.
    drivers: Vec<(String, String)>,
    snapshot: &'s Snapshot,
    limits: P,
}

impl<'s, P> RequiredDrivers<'s, P> {
    /// `used` names the drivers of the pod's volumes.
    pub(super) fn new(mut used: Vec<String>, snapshot: &'s Snapshot, limits: P) -> Self {
        used.retain(|name| {
            let driver = snapshot.get(&ObjectKey::new(id::CSI_DRIVERS, "", name));
            driver.and_then(|driver| driver.view::<CSIDriver>().ok()?.spec.prevent_pod_scheduling_if_missing)
                == Some(true)
        });
        let with_reason = |name: String| {
            let reason = format!("{name} CSI driver is not installed on the node");
            (name, reason)
        };
        Self { drivers: used.into_iter().map(with_reason).collect(), snapshot, limits }
    }
}

impl<P: Plugin> Plugin for RequiredDrivers<'_, P> {
    fn filter(&self, at: usize, node: &NodeState) -> Option<Unfit<'_>> {
        let is_installed = |name: &str| {
            let known = self.snapshot.get(&ObjectKey::new(id::CSI_NODES, "", node.info.name()));
            let known = known.and_then(|known| known.view::<CSINode>().ok());
            known.is_some_and(|known| known.spec.drivers.iter().any(|driver| driver.name == name))
        };
        match self.drivers.iter().find(|(name, _)| !is_installed(name)) {
            Some((_, reason)) => Some(Unfit { reason, curable: false }),
            None => self.limits.filter(at, node),
        }
    }
}
