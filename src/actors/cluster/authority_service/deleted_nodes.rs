//! The facts about members that decide whether a deleted Node removes its member: gossip, replicas and revocations.

use std::time::Duration;

use crate::cluster::cluster_config::Entries;
use shoal_mesh::identity::{LiveIdentity, PAGE, Revocations};
use shoal_mesh::member::{Life, Member, View};
use shoal_model::{NodeId, Timestamp};
use shoal_plan::cluster::node_deletion::MemberFacts;
use shoal_store::Store;

/// The members as this node knows them.
pub struct KnownMembers<'a> {
    pub view: &'a View,
    pub store: &'a Store,
    pub live: &'a LiveIdentity,
}

impl KnownMembers<'_> {
    /// Whether a machine of this name has a replica, or a gossip entry and a certificate that is not revoked.
    pub fn is_member(&self, node: &NodeId) -> bool {
        self.replicas().iter().any(|replica| **replica == *node.0)
            || self.view.members.get(node).is_some_and(|member| !self.is_revoked(&node.0, started_at(member)))
    }
}

impl MemberFacts for KnownMembers<'_> {
    fn unreachable(&self) -> Vec<(String, Timestamp)> {
        let gone = self.view.members.values().filter(|member| matches!(member.life, Life::Dead | Life::Left));
        gone.map(|member| (member.node.to_string(), started_at(member))).collect()
    }

    fn replicas(&self) -> Vec<String> {
        self.store.members().into_iter().map(|replica| replica.node).collect()
    }

    fn is_reachable(&self, node: &str) -> bool {
        *self.view.me.0 == *node || self.view.reaches(&NodeId(node.into()))
    }

    fn is_revoked(&self, node: &str, time: Timestamp) -> bool {
        self.live.revocations().refuse(&NodeId(node.into()), time)
    }
}

/// Whether a page of revocations can take another node once its expired entries are dropped. An autoscaler removes
/// nodes continually, so full pages must be used again.
pub fn has_capacity(page: &Entries, lifetime: Duration, now: Timestamp) -> bool {
    page.len() < PAGE || Revocations::from_data(page).is_ok_and(|known| known.prune(lifetime, now).len() < PAGE)
}

/// The generation is the start time of the node process in milliseconds.
fn started_at(member: &Member) -> Timestamp {
    Timestamp(i64::try_from(member.generation).unwrap_or(i64::MAX).saturating_mul(1_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revocation_page_is_reused_after_its_entries_expire() {
        let revoked_at = Timestamp(1_790_000_000_000_000);
        let lifetime = Duration::from_hours(24);
        let page: Entries = (0..PAGE).map(|number| (format!("n{number}"), revoked_at.rfc3339_micro())).collect();
        assert!(!has_capacity(&page, lifetime, revoked_at + lifetime));
        assert!(has_capacity(&page, lifetime, revoked_at + 2 * lifetime));
    }
}
