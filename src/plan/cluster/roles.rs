//! Which nodes hold replicas: the voters and a few standbys. All others are workers. Who of the replicas votes is
//! [`super::quorum`]'s to say.
//!
//! Nothing here depends on what a node can say of itself after its join: a stolen worker cannot make itself the next standby.

pub mod labels;
pub mod scale_down;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use serde_json::json;

use super::joining::{JOINED, REPLICA};
use super::quorum::{NodeHealth, QuorumPolicy, wanted};
use crate::select;
use crate::{Command, Snapshot};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

/// Label or taint of a Node. `false`: it holds no replica. As a label, `true`: it gets one before others do.
pub const CONTROL: &str = "shoal.dev/control";
/// Annotation of a Node: the zone that it joined in.
pub const ZONE: &str = "shoal.dev/joined-zone";
/// How long a standby is absent before a worker replaces it, unless `control.replace_after` is set. Longer than a reboot.
pub const REPLACE_STANDBY_AFTER: Duration = Duration::from_mins(10);

/// What a node is for the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeRole {
    /// It holds a replica that votes.
    Voter,
    /// It holds one that does not.
    Standby,
    /// It holds none.
    Worker,
}

/// Whether a node should hold a replica, best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Eligibility {
    /// Before others.
    Preferred,
    /// Nothing is said.
    Eligible,
    /// No.
    Barred,
}

impl Eligibility {
    /// What a Node's label and taints say.
    pub fn of(node: &Object) -> Self {
        if !node.mentions(CONTROL) {
            return Self::Eligible;
        }
        let typed = node.view::<Node>().ok();
        let mut taints = typed.iter().flat_map(|node| &node.spec).flat_map(|spec| spec.taints.iter().flatten());
        match select::label(node, CONTROL) {
            _ if taints.any(|taint| taint.key == CONTROL && taint.value.as_deref() == Some("false")) => Self::Barred,
            Some("false") => Self::Barred,
            Some("true") => Self::Preferred,
            _ => Self::Eligible,
        }
    }
}

/// A node, as the leader knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoleHolder {
    /// Its name.
    pub node: String,
    /// What it is now.
    pub role: NodeRole,
    /// How it is.
    pub health: NodeHealth,
    /// What it may be.
    pub eligibility: Eligibility,
    /// Its failure domain.
    pub zone: String,
    /// When it joined, RFC 3339; empty for the founder.
    pub joined: String,
    /// Whether it founded the cluster, and so holds `admin.kubeconfig`.
    pub is_founder: bool,
}

impl RoleHolder {
    /// With what its Node says, where it has one.
    pub fn new(snapshot: &Snapshot, node: &str, role: NodeRole, health: NodeHealth) -> Self {
        let object = snapshot.get(&ObjectKey::new(id::NODES, "", node));
        let noted = |name| object.and_then(|object| select::annotation(object, name)).map(str::to_owned);
        // The founder never joined, and who has a replica gains nothing by a lie.
        let labelled = object.filter(|_| role != NodeRole::Worker);
        let labelled = labelled.and_then(|object| select::label(object, "topology.kubernetes.io/zone"));
        let zone = noted(ZONE).unwrap_or_else(|| labelled.unwrap_or_default().to_owned());
        let eligibility = object.map_or(Eligibility::Eligible, |object| Eligibility::of(object));
        let joined = noted(JOINED).unwrap_or_default();
        // Nodes that joined under an earlier release lack the annotation too.
        let is_oldest = |own: &Object| {
            snapshot.list(id::NODES, None).all(|other| own.meta.creation_timestamp <= other.meta.creation_timestamp)
        };
        let is_founder = joined.is_empty() && object.is_some_and(|object| is_oldest(object));
        // The leader registers every node but the founder. A Node without that record was deleted, possibly with a
        // label that barred it, and then created by the node itself. Only an administrator's label makes it eligible.
        let is_recreated = !is_founder && noted(REPLICA).is_none() && object.is_some_and(|object| object.is_readable());
        let eligibility = match eligibility {
            Eligibility::Eligible if is_recreated && role == NodeRole::Worker => Eligibility::Barred,
            other => other,
        };
        Self { node: node.to_owned(), role, health, eligibility, zone, joined, is_founder }
    }

    fn is_eligible(&self) -> bool {
        self.eligibility != Eligibility::Barred
    }

    /// Whether it has a replica that the cluster can count on.
    fn counts(&self, policy: &QuorumPolicy) -> bool {
        let lost = matches!(self.health, NodeHealth::Silent(time) if time >= policy.replace_after);
        self.role != NodeRole::Worker && self.is_eligible() && !lost
    }
}

/// The next step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RoleChange {
    /// This worker becomes a standby.
    Promote(String),
    /// This standby becomes a worker.
    Demote(String),
}

/// The Nodes that are registered as workers.
pub fn workers(snapshot: &Snapshot) -> impl Iterator<Item = &Object> {
    snapshot.list(id::NODES, None).map(|node| &**node).filter(|node| is_worker(node))
}

/// Whether a Node is registered as a worker.
pub fn is_worker(node: &Object) -> bool {
    select::annotation(node, REPLICA) == Some("0")
}

/// The zone of a replica. Any member can forge gossip, so `gossiped` only chooses among the zones that the Node has.
///
/// The label alone must not decide: a cloud provider sets it too, and an upgrade would then replace voters.
pub fn confirmed_zone<'a>(node: &'a Object, gossiped: &'a str) -> &'a str {
    let joined = select::annotation(node, ZONE);
    let label = select::label(node, "topology.kubernetes.io/zone");
    let is_confirmed = label == Some(gossiped) || joined.unwrap_or_default() == gossiped;
    if is_confirmed { gossiped } else { joined.or(label).unwrap_or_default() }
}

/// Notes what a node has said at its join, and cannot take back.
pub fn note_join(name: &str, zone: &str, eligible: bool) -> Command {
    let labels = if eligible { json!({}) } else { json!({ CONTROL: "false" }) };
    let body = json!({ "metadata": { "annotations": { ZONE: zone }, "labels": labels } });
    Command::Patch { key: ObjectKey::new(id::NODES, "", name), subresource: None, body }
}

/// Whether one more node beside `nodes` gets a replica at once.
pub fn has_room(nodes: &[RoleHolder], policy: &QuorumPolicy, standbys: usize) -> bool {
    let eligible = nodes.iter().filter(|one| one.is_eligible()).count();
    nodes.iter().filter(|one| one.counts(policy)).count() < wanted(eligible + 1, policy.voters_max) + standbys
}

/// Whether there are as many `replicas` as any number of nodes gets.
pub fn is_full(replicas: &[RoleHolder], policy: &QuorumPolicy, standbys: usize) -> bool {
    replicas.iter().filter(|one| one.counts(policy)).count() >= wanted(usize::MAX, policy.voters_max) + standbys
}

/// The next step, where one should be taken. A replica goes only once another has come in its place, unless it is barred.
///
/// A worker replaces an absent replica after `replace_standby_after`, or after the policy's shorter time if voters are
/// missing. The founder is demoted only if it is barred, because a worker deletes `admin.kubeconfig`.
pub fn next(
    nodes: &[RoleHolder],
    policy: &QuorumPolicy,
    standbys: usize,
    replace_standby_after: Duration,
) -> Option<RoleChange> {
    let voters = wanted(nodes.iter().filter(|one| one.is_eligible()).count(), policy.voters_max);
    let places = voters + standbys;
    let counted: Vec<&RoleHolder> = nodes.iter().filter(|one| one.counts(policy)).collect();
    let crowd = |one: &RoleHolder| counted.iter().filter(|other| other.zone == one.zone).count();
    let with = |role| nodes.iter().filter(move |one| one.role == role);
    let candidates = with(NodeRole::Worker).filter(|one| one.is_eligible() && one.health == NodeHealth::Well);
    let best = candidates.min_by_key(|one| (crowd(one).min(1), one.eligibility, crowd(one), &one.joined));
    let is_kept = |one: &RoleHolder| one.is_founder && one.is_eligible();
    let worst = with(NodeRole::Standby)
        .filter(|one| !is_kept(one))
        .max_by_key(|one| (Reverse(one.counts(policy)), crowd(one).min(2), one.eligibility, &one.joined));
    if let Some(worst) = worst {
        let replicas = nodes.iter().filter(|one| one.role != NodeRole::Worker && (one.counts(policy) || !is_kept(one)));
        let others = if worst.counts(policy) { counted.len() } else { replicas.count() };
        if others > places {
            return Some(RoleChange::Demote(worst.node.clone()));
        }
    }
    // Where all are barred the label says nothing.
    if let Some(barred) = with(NodeRole::Standby).find(|one| !one.is_eligible() && !counted.is_empty()) {
        return Some(RoleChange::Demote(barred.node.clone()));
    }
    let spreads = |best| counted.len() == places && crowd(best) == 0 && worst.is_some_and(|worst| crowd(worst) > 1);
    let patient = QuorumPolicy { replace_after: replace_standby_after, ..*policy };
    let is_short = counted.len() < voters || nodes.iter().filter(|one| one.counts(&patient)).count() < places;
    best.filter(|best| is_short || spreads(*best)).map(|best| RoleChange::Promote(best.node.clone()))
}

/// A node that the replicas reach directly, and that would therefore be a better voter than any other standby.
#[derive(Debug, PartialEq, Eq)]
pub struct VoterCandidate(pub Option<String>);

impl crate::snapshot::Input for VoterCandidate {}

impl VoterCandidate {
    /// Amends the result of [`next`], so that the candidate holds an additional replica until it votes.
    pub fn amend(&self, step: Option<RoleChange>, nodes: &[RoleHolder], policy: &QuorumPolicy) -> Option<RoleChange> {
        let find = |name: &str| nodes.iter().find(|one| one.node == name);
        let Some(candidate) = self.0.as_deref().and_then(find).filter(|one| one.is_eligible()) else { return step };
        match (&step, candidate.role) {
            (None, NodeRole::Worker) if candidate.health == NodeHealth::Well => {
                Some(RoleChange::Promote(candidate.node.clone()))
            }
            (Some(RoleChange::Demote(node)), NodeRole::Standby) if find(node).is_some_and(|one| one.counts(policy)) => {
                None
            }
            _ => step,
        }
    }
}
