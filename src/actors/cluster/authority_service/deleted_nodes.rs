//! The facts about members that decide whether a deleted Node removes its member: gossip, replicas and revocations.

use shoal_mesh::identity::LiveIdentity;
use shoal_mesh::member::{Life, View};
use shoal_model::{NodeId, Timestamp};
use shoal_plan::cluster::node_deletion::MemberFacts;
use shoal_store::Store;

/// The members as this node knows them.
pub struct KnownMembers<'a> {
    pub view: &'a View,
    pub store: &'a Store,
    pub live: &'a LiveIdentity,
}

impl MemberFacts for KnownMembers<'_> {
    fn unreachable(&self) -> Vec<(String, Timestamp)> {
        let gone = self.view.members.values().filter(|member| matches!(member.life, Life::Dead | Life::Left));
        // The generation is the start time of the node process in milliseconds.
        let started = |generation: u64| Timestamp(i64::try_from(generation).unwrap_or(i64::MAX).saturating_mul(1_000));
        gone.map(|member| (member.node.to_string(), started(member.generation))).collect()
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
