//! Kubernetes' eviction rate and zone rules, which decide when an unready node gets its `NoExecute` taint.
//!
//! The numbers are the defaults of kube-controller-manager. The limiter keeps no state: it counts from the newest
//! taint in the zone, so it survives a move of the controller.

use std::sync::Arc;
use std::time::Duration;

use super::health::NodeHealth;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::Timestamp;
use shoal_plan::{Snapshot, select};

/// The inverse of `--node-eviction-rate`.
const NORMAL_INTERVAL: Duration = Duration::from_secs(10);
/// The inverse of `--secondary-node-eviction-rate`.
const REDUCED_INTERVAL: Duration = Duration::from_secs(100);
/// `--large-cluster-size-threshold`.
const LARGE_ZONE: usize = 50;
/// `--unhealthy-zone-threshold`.
const UNHEALTHY_PERCENT: usize = 55;
/// A zone with at most this many unready nodes is never partially disrupted.
const FEW_NODES: usize = 2;
/// How often a waiting node checks its position and the state of its zone.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Nodes with this label do not count towards the state of their zone.
const EXCLUDE_DISRUPTION: &str = "node.kubernetes.io/exclude-disruption";

/// A node that has reported its conditions at least once.
struct ReportedNode<'s> {
    object: &'s Object,
    node: Arc<NodeHealth>,
    /// Ready, and not suspected by gossip. A suspected node is about to be declared.
    is_healthy: bool,
}

/// How long the unready node `object` must wait for its `NoExecute` taint; zero if it may have the taint now.
pub fn taint_delay(object: &Object, node: &NodeHealth, snapshot: &Snapshot, now: Timestamp) -> Duration {
    if is_fully_disrupted(snapshot) {
        return RECHECK_INTERVAL;
    }
    if node.has_eviction_taint {
        return Duration::ZERO;
    }
    let own_zone = zone_of(object);
    let zone: Vec<_> = reported_nodes(snapshot).filter(|other| zone_of(other.object) == own_zone).collect();
    let next = zone.iter().filter(|one| one.is_waiting()).min_by_key(|one| (one.node.changed_at, one.object.revision));
    let Some(interval) = interval(&zone).filter(|_| next.is_some_and(|next| next.object.key == object.key)) else {
        return RECHECK_INTERVAL;
    };
    let added = zone.iter().filter_map(|one| one.node.eviction_taint_added);
    // After a backward step of the wall clock, a taint from the far future must not block evictions.
    let newest = added.filter(|added| *added <= now + interval).max();
    newest.map_or(Duration::ZERO, |newest| (newest + interval).since(now).min(RECHECK_INTERVAL))
}

/// Whether no node of the cluster is healthy. The cause is then more likely the control plane than the nodes.
pub fn is_fully_disrupted(snapshot: &Snapshot) -> bool {
    let mut counted = reported_nodes(snapshot).filter(ReportedNode::is_counted).peekable();
    counted.peek().is_some() && counted.all(|one| !one.is_healthy)
}

/// The time between two taints in a zone; `None` if evictions are suspended.
fn interval(zone: &[ReportedNode<'_>]) -> Option<Duration> {
    let size = zone.iter().filter(|one| one.is_counted()).count();
    let unhealthy = zone.iter().filter(|one| one.is_counted() && !one.is_healthy).count();
    let is_partially_disrupted =
        unhealthy < size && unhealthy > FEW_NODES && unhealthy * 100 >= size * UNHEALTHY_PERCENT;
    if is_partially_disrupted { (size > LARGE_ZONE).then_some(REDUCED_INTERVAL) } else { Some(NORMAL_INTERVAL) }
}

impl ReportedNode<'_> {
    fn is_counted(&self) -> bool {
        select::label(self.object, EXCLUDE_DISRUPTION).is_none()
    }

    fn is_waiting(&self) -> bool {
        self.node.is_down && !self.node.is_in_restart_grace && !self.node.has_eviction_taint
    }
}

fn reported_nodes(snapshot: &Snapshot) -> impl Iterator<Item = ReportedNode<'_>> {
    snapshot.list(id::NODES, None).filter_map(|object| {
        let node = NodeHealth::of(object).ok().filter(|node| node.has_reported)?;
        let is_healthy = !node.is_down && !snapshot.silent_nodes().contains(&*object.key.name);
        Some(ReportedNode { object, node, is_healthy })
    })
}

/// The region and the zone.
fn zone_of(node: &Object) -> [Option<&str>; 2] {
    [
        ("failure-domain.beta.kubernetes.io/region", "topology.kubernetes.io/region"),
        ("failure-domain.beta.kubernetes.io/zone", "topology.kubernetes.io/zone"),
    ]
    .map(|(beta, stable)| select::label(node, beta).or_else(|| select::label(node, stable)))
}
