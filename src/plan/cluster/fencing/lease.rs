//! A node's lease on its fenced pods: the leader's responses, and the permission and deadline that follow from them.
//!
//! All times are the machine's uptime, which includes suspension.

use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use serde::{Deserialize, Serialize};

use super::{PodPermission, QuorumSilence, declaration, declared_ago, judge, left};
use shoal_model::Timestamp;

/// The state of a node according to its Node object. Sent over the mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeStanding {
    /// The node is not declared.
    Alive,
    /// The node was declared this long ago, so its fenced pods may be replaced.
    Declared(Duration),
    /// The Node object is missing or cannot be decoded.
    Unknown,
}

/// The leader's responses to one node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LeaseHistory {
    /// The send time of the request that the lease counts from.
    pub renewed_at: Option<Duration>,
    /// The same, among responses whose revision the local store has applied.
    pub applied_at: Option<Duration>,
    /// The send time of the newest request that returned [`NodeStanding::Alive`].
    alive_at: Option<Duration>,
    /// The send time of the newest request that returned [`NodeStanding::Declared`].
    declared_at: Option<Duration>,
}

/// The lease at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeLease {
    /// The time since [`LeaseHistory::renewed_at`].
    pub silence: QuorumSilence,
    /// The time since [`LeaseHistory::applied_at`].
    pub applied_silence: QuorumSilence,
    /// Whether the leader has reported the node as alive since the agent started.
    pub is_confirmed: bool,
    /// Whether no other node can declare this node.
    pub is_exempt: bool,
    /// The silence after which the leader declares a node.
    pub decide_after: Duration,
}

/// A fenced pod as its node sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FencedPod {
    /// Its toleration, plus an extension that this process has committed.
    pub tolerated: Duration,
    /// Whether an earlier node process has extended its deadline, and this process has set none yet.
    pub has_inherited_extension: bool,
    /// Whether it has had [`PodPermission::Run`] until now.
    pub is_running: bool,
}

/// The deadline at which the runtime kills a pod's containers, even without the node process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RuntimeDeadline {
    /// The current deadline stays.
    Keep,
    /// The pod has no deadline.
    Cancel,
    /// The deadline is this far in the future.
    Within(Duration),
}

impl NodeStanding {
    /// Evaluates a Node object.
    pub fn of(node: Option<&Node>, now: Timestamp) -> Self {
        match node {
            None => Self::Unknown,
            Some(node) if declaration(node).is_none() => Self::Alive,
            Some(node) => Self::Declared(declared_ago(node, now)),
        }
    }
}

impl LeaseHistory {
    /// Records the response to a request that was sent at `sent_at`. Responses may arrive late and in any order.
    pub fn record(&mut self, standing: NodeStanding, sent_at: Duration, decide_after: Duration) {
        match standing {
            NodeStanding::Alive if self.declared_at < Some(sent_at) => {
                self.alive_at = self.alive_at.max(Some(sent_at));
                self.renewed_at = self.renewed_at.max(Some(sent_at));
            }
            NodeStanding::Declared(age) if self.alive_at < Some(sent_at) => {
                // Controllers count from the declaration, whatever this node's clock shows.
                let silent_since = sent_at.saturating_sub(decide_after.saturating_add(age));
                self.declared_at = self.declared_at.max(Some(sent_at));
                self.renewed_at = Some(self.renewed_at.map_or(silent_since, |at| at.min(silent_since)));
            }
            _ => {}
        }
        self.applied_at = self.applied_at.min(self.renewed_at);
    }

    /// Records that the local store has applied the revision of the response to the request sent at `sent_at`.
    pub fn record_applied(&mut self, sent_at: Duration) {
        self.applied_at = self.applied_at.max(Some(sent_at)).min(self.renewed_at);
    }

    /// Whether the leader has ever reported the node as alive.
    pub fn is_confirmed(&self) -> bool {
        self.alive_at.is_some()
    }

    /// Whether the newest response reported a declaration.
    pub fn is_declared(&self) -> bool {
        self.declared_at > self.alive_at
    }
}

impl NodeLease {
    /// Decides what the node may do with a fenced pod, and the pod's deadline in the runtime.
    pub fn evaluate(&self, pod: FencedPod) -> (PodPermission, RuntimeDeadline) {
        if self.is_exempt {
            return (PodPermission::Run, RuntimeDeadline::Cancel);
        }
        let permission = |silence| judge(Some(pod.tolerated), silence, self.decide_after);
        // The first responses after a start can be seconds late. A lease that is half over would replace the extension
        // with a deadline that is about to expire.
        let is_fresh = matches!(self.silence, QuorumSilence::For(silence)
            if permission(QuorumSilence::For(silence.saturating_mul(2))) == PodPermission::Run);
        if pod.has_inherited_extension && !(self.is_confirmed && is_fresh) {
            // The runtime enforces the deadline that the earlier process has set.
            return (PodPermission::Hold, RuntimeDeadline::Keep);
        }
        let (PodPermission::Run, QuorumSilence::For(silence)) = (permission(self.silence), self.silence) else {
            return (permission(self.silence), RuntimeDeadline::Keep);
        };
        // The pod may have been replaced while the lease was expired, and a lagging store would not show that.
        let may_run = pod.is_running || permission(self.applied_silence) == PodPermission::Run;
        let deadline = RuntimeDeadline::Within(left(pod.tolerated, silence, self.decide_after));
        (if may_run { PodPermission::Run } else { PodPermission::Hold }, deadline)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DECIDE_AFTER: Duration = Duration::from_millis(1_500);
    const POD: FencedPod =
        FencedPod { tolerated: Duration::from_secs(5), has_inherited_extension: false, is_running: true };

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    fn lease(silence: u64, applied_silence: u64) -> NodeLease {
        NodeLease {
            silence: QuorumSilence::For(seconds(silence)),
            applied_silence: QuorumSilence::For(seconds(applied_silence)),
            is_confirmed: true,
            is_exempt: false,
            decide_after: DECIDE_AFTER,
        }
    }

    #[test]
    fn late_responses_count_unless_a_newer_response_contradicts_them() {
        let mut history = LeaseHistory::default();
        history.record(NodeStanding::Alive, seconds(11), DECIDE_AFTER);
        history.record(NodeStanding::Alive, seconds(10), DECIDE_AFTER);
        history.record(NodeStanding::Declared(seconds(5)), seconds(9), DECIDE_AFTER);
        assert_eq!((history.renewed_at, history.is_declared()), (Some(seconds(11)), false));
        history.record_applied(seconds(11));
        history.record(NodeStanding::Declared(seconds(10)), seconds(13), DECIDE_AFTER);
        history.record(NodeStanding::Alive, seconds(12), DECIDE_AFTER);
        let revoked = Some(Duration::from_millis(1_500));
        assert_eq!((history.renewed_at, history.applied_at, history.is_declared()), (revoked, revoked, true));
    }

    #[test]
    fn a_lagging_store_keeps_a_pod_running_but_starts_none() {
        assert_eq!(lease(0, 60).evaluate(POD).0, PodPermission::Run);
        let stopped = FencedPod { is_running: false, ..POD };
        assert_eq!(lease(0, 60).evaluate(stopped).0, PodPermission::Hold);
        assert_eq!(lease(0, 1).evaluate(stopped).0, PodPermission::Run);
        assert_eq!(lease(5, 5).evaluate(POD), (PodPermission::Stop, RuntimeDeadline::Keep));
    }

    #[test]
    fn the_only_voter_has_no_deadline() {
        let exempt = NodeLease { is_exempt: true, ..lease(600, 600) };
        assert_eq!(exempt.evaluate(POD), (PodPermission::Run, RuntimeDeadline::Cancel));
    }

    #[test]
    fn an_inherited_extension_stays_until_the_leader_confirms_the_node() {
        let pod = FencedPod { has_inherited_extension: true, ..POD };
        let unconfirmed = NodeLease { is_confirmed: false, ..lease(60, 60) };
        assert_eq!(unconfirmed.evaluate(pod), (PodPermission::Hold, RuntimeDeadline::Keep));
        for late in [3, 9] {
            assert_eq!(lease(late, late).evaluate(pod), (PodPermission::Hold, RuntimeDeadline::Keep));
        }
        let usual = RuntimeDeadline::Within(left(POD.tolerated, Duration::ZERO, DECIDE_AFTER));
        assert_eq!(lease(0, 0).evaluate(pod), (PodPermission::Run, usual));
    }
}
