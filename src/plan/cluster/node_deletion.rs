//! Decides when the deletion of a Node object removes its member from the cluster.
//!
//! A running node registers again, so only a member that stays unreachable is removed. A member with bound local
//! volumes is retained: it may only be partitioned, and a removed machine can join again only after a purge.

use std::collections::BTreeMap;
use std::time::Duration;

use super::joining::JOINED;
use crate::command::Regarding;
use crate::{Command, Snapshot, select};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, Timestamp};

/// The wait if the node was declared dead before its Node was deleted.
pub const DECLARED_WAIT: Duration = Duration::from_secs(10);
/// The shortest wait otherwise. The node process may only be restarting, or the machine rebooting.
pub const UNDECLARED_WAIT: Duration = Duration::from_mins(5);
/// The additional wait before the volumes of a retained member are checked again.
const RETAINED_WAIT: Duration = Duration::from_mins(1);

/// What the mesh and the store know about the members.
pub trait MemberFacts {
    /// The members that gossip does not reach, with the start time of their last node process.
    fn unreachable(&self) -> Vec<(String, Timestamp)>;
    /// The nodes that hold a replica.
    fn replicas(&self) -> Vec<String>;
    /// Whether gossip reaches the node.
    fn is_reachable(&self, node: &str) -> bool;
    /// Whether the certificates that the node had at `time` are revoked.
    fn is_revoked(&self, node: &str, time: Timestamp) -> bool;
}

/// The result of an attempt to remove a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberRemoval {
    Removed,
    /// The member stays, because it has the only copy of these volumes.
    Retained(Vec<String>),
    Failed,
}

/// Tracks the unreachable members that have no Node. Bounded by the number of members.
#[derive(Debug, Default)]
pub struct DeletedNodes {
    /// The nodes whose last known Node was declared dead, with the time of their join.
    declared: BTreeMap<String, Timestamp>,
    /// When each wait began, in monotonic time; `None` after the removal.
    waiting: BTreeMap<String, Option<Duration>>,
}

impl DeletedNodes {
    /// Updates the state, and returns the members whose wait is over. `now` is monotonic.
    pub fn observe(
        &mut self,
        snapshot: &Snapshot,
        members: &dyn MemberFacts,
        restart_grace: Duration,
        now: Duration,
    ) -> Vec<String> {
        let node = |name: &str| snapshot.get(&ObjectKey::new(id::NODES, "", name));
        let is_absent = |name: &str| node(name).is_none() && !members.is_reachable(name);
        self.declared.retain(|name, joined| is_absent(name) && !members.is_revoked(name, *joined));
        for name in snapshot.nodes().declared() {
            self.declared.extend(node(name).map(|node| (name.to_string(), joined_at(node))));
        }

        let unreachable = members.unreachable().into_iter();
        let unrevoked = unreachable.filter(|(name, started)| !members.is_revoked(name, *started)).map(|(name, _)| name);
        let candidates = unrevoked.chain(members.replicas()).chain(self.declared.keys().cloned());
        let with_start = |name: String| {
            let start = self.waiting.get(&name).copied().unwrap_or(Some(now));
            (name, start)
        };
        self.waiting = candidates.filter(|name| is_absent(name)).map(with_start).collect_tree();

        let wait = |name: &str| {
            if self.declared.contains_key(name) { DECLARED_WAIT } else { UNDECLARED_WAIT.max(restart_grace) }
        };
        let due = self.waiting.iter().filter(|(name, start)| start.is_some_and(|start| now >= start + wait(name)));
        due.map(|(name, _)| name.clone()).collect()
    }

    /// Restarts every wait. Only time as the leader counts, because an isolated node reaches no member.
    pub fn restart_waits(&mut self) {
        self.waiting.clear();
    }

    /// Records an attempt to remove `node`. Unless it was removed, its wait begins again.
    pub fn record_attempt(&mut self, node: &str, result: &MemberRemoval, now: Duration) {
        let start = match result {
            MemberRemoval::Removed => None,
            MemberRemoval::Retained(_) => Some(now + RETAINED_WAIT),
            MemberRemoval::Failed => Some(now),
        };
        self.waiting.insert(node.to_owned(), start);
    }
}

impl MemberRemoval {
    /// The event that reports the result for the deleted Node; `None` after a failure.
    pub fn event(&self, node: &str) -> Option<Command> {
        let (warning, reason, message) = match self {
            Self::Removed => {
                let message = "Removed from the cluster, because the node is unreachable and its Node was deleted";
                (false, "MemberRemoved", message.to_owned())
            }
            Self::Retained(volumes) => {
                let message = format!(
                    "The Node was deleted, but the node stays a member because it has bound local volumes or the \
                     last copy of a pushed image, such as {}. If the machine is gone, run `shoal leave {node}`",
                    volumes.first()?
                );
                (true, "MemberRetained", message)
            }
            Self::Failed => return None,
        };
        // The UID is the node's name, as in a kubelet's events.
        let regarding = Regarding {
            key: ObjectKey::new(id::NODES, "", node),
            api_version: "v1".to_owned(),
            kind: "Node".to_owned(),
            uid: node.to_owned(),
            field_path: String::new(),
        };
        Some(Command::Event { regarding: Box::new(regarding), warning, reason: reason.into(), message })
    }
}

fn joined_at(node: &Object) -> Timestamp {
    let created = || node.meta.creation_timestamp.as_ref().map(|time| Timestamp::from(time.0));
    select::annotation(node, JOINED).and_then(Timestamp::parse).or_else(created).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use shoal_model::Revision;

    /// The facts about the member `a`, which joined and started at second 100.
    #[derive(Clone, Copy, Default)]
    struct Facts {
        /// `None` if gossip has never heard of it.
        reachable: Option<bool>,
        is_replica: bool,
        revoked_at_second: i64,
    }

    const SILENT: Facts = Facts { reachable: Some(false), is_replica: false, revoked_at_second: 0 };

    impl MemberFacts for Facts {
        fn unreachable(&self) -> Vec<(String, Timestamp)> {
            (self.reachable == Some(false)).then(|| ("a".to_owned(), Timestamp(100_000_000))).into_iter().collect()
        }
        fn replicas(&self) -> Vec<String> {
            self.is_replica.then(|| "a".to_owned()).into_iter().collect()
        }
        fn is_reachable(&self, _: &str) -> bool {
            self.reachable == Some(true)
        }
        fn is_revoked(&self, _: &str, time: Timestamp) -> bool {
            time.0 < self.revoked_at_second * 1_000_000
        }
    }

    fn with_node(status: &str, reason: &str) -> Snapshot {
        let body = json!({
            "metadata": { "name": "a", "uid": "u", "creationTimestamp": "1970-01-01T00:01:40Z" },
            "status": { "conditions": [{ "type": "Ready", "status": status, "reason": reason }] },
        });
        let mut snapshot = Snapshot::default();
        let key = ObjectKey::new(id::NODES, "", "a");
        snapshot.put(Arc::new(Object::new(key, Revision(1), body.to_string().into()).unwrap()));
        snapshot
    }

    /// The first of `seconds` at which the member is due.
    fn due_at(
        state: &mut DeletedNodes,
        snapshot: &Snapshot,
        facts: Facts,
        seconds: std::ops::Range<u64>,
    ) -> Option<u64> {
        let is_due =
            |second: &u64| state.observe(snapshot, &facts, Duration::ZERO, Duration::from_secs(*second)) == ["a"];
        seconds.into_iter().find(is_due)
    }

    #[test]
    fn node_deletion_removes_only_a_member_that_stays_unreachable() {
        let dead = ("Unknown", "NodeStatusUnknown");
        let restarting = ("Unknown", crate::cluster::fencing::RESTART_GRACE_REASON);
        for (case, (status, reason), facts, expected) in [
            ("declared dead", dead, SILENT, Some(10)),
            ("declared dead and unknown to gossip", dead, Facts::default(), Some(10)),
            ("ready when deleted", ("True", ""), SILENT, Some(300)),
            ("in its restart grace", restarting, SILENT, Some(300)),
            ("a replica unknown to gossip", ("True", ""), Facts { is_replica: true, ..Facts::default() }, Some(300)),
            ("alive", dead, Facts { reachable: Some(true), is_replica: true, ..SILENT }, None),
            ("removed by shoal leave", dead, Facts { revoked_at_second: 200, ..SILENT }, None),
            ("an earlier machine was removed", dead, Facts { revoked_at_second: 50, ..SILENT }, Some(10)),
        ] {
            let mut state = DeletedNodes::default();
            assert_eq!(due_at(&mut state, &with_node(status, reason), facts, 0..400), None, "{case}");
            let due = due_at(&mut state, &Snapshot::default(), facts, 400..800);
            assert_eq!(due.map(|second| second - 400), expected, "{case}");
        }
    }

    #[test]
    fn node_deletion_waits_again_after_a_sign_of_life_or_an_election() {
        let (mut state, none) = (DeletedNodes::default(), Snapshot::default());
        due_at(&mut state, &with_node("Unknown", "NodeStatusUnknown"), SILENT, 0..1);
        assert_eq!(due_at(&mut state, &none, Facts { reachable: Some(true), ..SILENT }, 1..2), None);
        assert_eq!(due_at(&mut state, &none, SILENT, 2..400), Some(302));
        state.restart_waits();
        assert_eq!(due_at(&mut state, &none, SILENT, 400..800), Some(700));
        state.record_attempt("a", &MemberRemoval::Failed, Duration::from_secs(700));
        assert_eq!(due_at(&mut state, &none, SILENT, 700..1100), Some(1000));
        state.record_attempt("a", &MemberRemoval::Retained(vec!["data".into()]), Duration::from_secs(1000));
        assert_eq!(due_at(&mut state, &none, SILENT, 1000..1400), Some(1360));
        state.record_attempt("a", &MemberRemoval::Removed, Duration::from_secs(1360));
        assert_eq!(due_at(&mut state, &none, SILENT, 1360..1800), None);
    }
}
