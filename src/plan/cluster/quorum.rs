//! Who votes: how many nodes, which ones, and the next step towards that. The voters change together, in one step that
//! a majority of both the old and the new ones decides, and are odd in number before and after: an even number bears
//! no more deaths than one less.
//!
//! Voters should reach each other without a relay, or the relay's failure ends the quorum. Their number therefore grows
//! only with directly connected nodes. A failed voter is replaced in any case, and links never reduce the number.

pub mod links;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use self::links::{LinkKind, PeerLink};
use shoal_model::CollectTree as _;

/// A learner that is further behind than so many entries is not made a voter: writes would wait for it.
pub const MAX_LAG: u64 = 1_024;
/// A starting node rejects a survey as an older release does. After this time it counts as an older release.
const UNREPORTED_AFTER: Duration = Duration::from_secs(2);
/// For this long, a link may be indirect only because its nodes have just met.
const LINK_SETTLES_WITHIN: Duration = Duration::from_secs(10);

/// What the cluster's settings say.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuorumPolicy {
    /// Most voters: 1, 3 or 5.
    pub voters_max: usize,
    /// How long a voter is silent before another node votes instead.
    pub replace_after: Duration,
}

impl QuorumPolicy {
    /// How long links must be unchanged to move a vote. The mesh keeps using a relay for a while after a cut has ended.
    pub fn repair_after(&self) -> Duration {
        self.replace_after.saturating_mul(4)
    }
}

/// How a replica's node is, as far as the leader knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeHealth {
    /// It answers.
    Well,
    /// It has not answered for this long.
    Silent(Duration),
    /// It is about to leave for good.
    Leaving,
}

/// A replica of the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replica {
    /// Its number in the replicated log.
    pub id: u64,
    /// Its node.
    pub node: String,
    /// Its failure domain; empty where not told.
    pub zone: String,
    /// Whether it votes.
    pub votes: bool,
    /// Whether it leads, and decides this.
    pub leads: bool,
    /// Whether it holds the key of the cluster's authority.
    pub holds_key: bool,
    /// Entries that it is not known to hold.
    pub lag: u64,
    /// How its node is.
    pub health: NodeHealth,
    /// The measured links to other replicas, by Raft ID.
    pub links: BTreeMap<u64, PeerLink>,
}

impl Replica {
    fn is_current(&self) -> bool {
        self.health == NodeHealth::Well && self.lag <= MAX_LAG
    }

    /// Whether the link to `other` has been of this kind for at least `age`.
    fn has_link(&self, other: &Self, kind: LinkKind, age: Duration) -> bool {
        self.links.get(&other.id).is_some_and(|link| link.kind == kind && link.age >= age)
    }

    /// The number of `others` to which the link is indirect, or has yet to be measured.
    fn missing_links(&self, others: &[&Self]) -> usize {
        let is_missing = |other: &Self| match self.links.get(&other.id) {
            Some(PeerLink { kind: LinkKind::Direct, .. }) => false,
            Some(PeerLink { kind: LinkKind::Indirect, .. }) => true,
            Some(PeerLink { kind: LinkKind::Unreported, age }) if *age >= UNREPORTED_AFTER => false,
            _ => other.id != self.id && other.health == NodeHealth::Well,
        };
        others.iter().filter(|other| is_missing(other)).count()
    }
}

/// Whether a learner has a link that should be measured again soon, because its promotion may be waiting for it.
pub fn has_new_links(replicas: &[Replica]) -> bool {
    let live = || replicas.iter().filter(|one| one.health == NodeHealth::Well);
    let is_new = |link: &PeerLink| link.kind != LinkKind::Direct && link.age < LINK_SETTLES_WITHIN;
    let mut learners = live().filter(|one| !one.votes);
    learners.any(|one| live().any(|other| other.id != one.id && one.links.get(&other.id).is_none_or(is_new)))
}

/// A seat among the voters that is empty or badly filled because of indirect links, and that no standby can take.
pub struct Vacancy<'a>(Picture<'a>);

impl<'a> Vacancy<'a> {
    /// The vacancy, if there is one. The arguments are those of [`next_beside`].
    pub fn find(workers: usize, replicas: &'a [Replica], terms: &'a QuorumPolicy) -> Option<Self> {
        let vacancy = Self(Picture { workers, replicas, terms });
        let is_cut = |one: &Replica| replicas.iter().any(|other| vacancy.0.is_cut(one, other));
        let fits = |one: &Replica| vacancy.fits(&|other| one.has_link(other, LinkKind::Direct, Duration::ZERO));
        let is_open = replicas.iter().any(is_cut) && vacancy.fits(&|_| true) && !vacancy.0.learners().any(fits);
        is_open.then_some(vacancy)
    }

    /// Whether a node would get a vote, given the replicas that it reaches directly.
    pub fn fits(&self, reaches: &dyn Fn(&Replica) -> bool) -> bool {
        let voters: Vec<&Replica> = self.0.voters().collect();
        let has_partner = self.0.learners().any(|one| reaches(one) && one.missing_links(&voters) == 0);
        (voters.len() < self.0.wanted() && has_partner && self.0.voters().all(reaches))
            || self.0.replaceable(reaches).is_some()
    }
}

/// The next step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Give a learner the authority's key: whoever may lead must be able to let nodes in.
    Entrust(u64),
    /// Let these vote, and nobody else.
    Vote(BTreeSet<u64>),
    /// Let another voter lead.
    HandOver(u64),
}

/// How many nodes should vote in a cluster of so many: one of one or two, three from three on, five from seven on.
pub fn wanted(nodes: usize, voters_max: usize) -> usize {
    let wanted = match nodes {
        0..=2 => 1,
        3..=6 => 3,
        _ => 5,
    };
    wanted.min(voters_max.max(1))
}

/// The next step, where one should be taken. `replicas` is everybody in the log's membership; `sets` are its voters: two sets
/// while they are being changed, the newer one last.
pub fn next(replicas: &[Replica], sets: &[BTreeSet<u64>], terms: &QuorumPolicy) -> Option<Step> {
    next_beside(0, replicas, sets, terms)
}

/// Like [`next`], in a cluster that has so many `workers` that could hold replicas.
pub fn next_beside(workers: usize, replicas: &[Replica], sets: &[BTreeSet<u64>], terms: &QuorumPolicy) -> Option<Step> {
    let picture = Picture { workers, replicas, terms };
    picture.unfinished(sets).or_else(|| picture.next())
}

struct Picture<'a> {
    workers: usize,
    replicas: &'a [Replica],
    terms: &'a QuorumPolicy,
}

impl Picture<'_> {
    fn wanted(&self) -> usize {
        let nodes = self.replicas.iter().filter(|replica| replica.health != NodeHealth::Leaving).count();
        wanted(nodes + self.workers, self.terms.voters_max)
    }

    fn next(&self) -> Option<Step> {
        let mut target = self.target(self.wanted());
        if let Some(lacking) = self.replicas.iter().find(|one| target.contains(&one.id) && !one.holds_key) {
            // A voter that is silent is given the key when it is back.
            if !lacking.votes {
                return Some(Step::Entrust(lacking.id));
            }
        }
        if let Some(heir) = self.heir(&target) {
            return Some(Step::HandOver(heir));
        }
        // A leader that leaves still votes until another leads.
        target.extend(self.voters().filter(|voter| voter.leads).map(|leader| leader.id));
        let voters: BTreeSet<u64> = self.voters().map(|voter| voter.id).collect_tree();
        if target == voters { self.second_holder().or_else(|| self.repair()) } else { Some(Step::Vote(target)) }
    }

    /// Replaces a voter that has a lasting indirect link by a learner with lasting direct links to the other voters.
    /// All voters must be current, so that the old and the new majority each have a node to spare.
    fn repair(&self) -> Option<Step> {
        if !self.voters().all(|voter| voter.leads || voter.is_current()) {
            return None;
        }
        let swaps = self.learners().filter_map(|new| {
            Some((self.replaceable(&|voter| new.has_link(voter, LinkKind::Direct, self.terms.repair_after()))?, new))
        });
        let (old, new) = swaps.min_by_key(|(old, new)| (old.leads, !new.holds_key, new.id))?;
        let staying = self.voters().filter(|voter| voter.id != old.id);
        if old.leads {
            let voters: Vec<&Replica> = self.voters().collect();
            return staying.min_by_key(|one| one.missing_links(&voters)).map(|heir| Step::HandOver(heir.id));
        }
        let target = staying.chain([new]).map(|one| one.id).collect_tree();
        Some(if new.holds_key { Step::Vote(target) } else { Step::Entrust(new.id) })
    }

    /// The voter whose replacement removes the most indirect links, given the replicas that the newcomer reaches.
    fn replaceable(&self, reaches: &dyn Fn(&Replica) -> bool) -> Option<&Replica> {
        let cuts = |one: &Replica| self.voters().filter(|other| self.is_cut(one, other)).count();
        let helps = |old: &&Replica| cuts(old) > 0 && self.voters().all(|other| other.id == old.id || reaches(other));
        self.voters().filter(helps).max_by_key(|old| (cuts(old), !old.leads, old.id))
    }

    fn is_cut(&self, one: &Replica, other: &Replica) -> bool {
        one.has_link(other, LinkKind::Indirect, self.terms.repair_after())
    }

    /// The learners that are fit to vote.
    fn learners(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().filter(|one| !one.votes && one.is_current())
    }

    /// Where one node votes another one holds the key as well: the death of one disk must not end the cluster.
    fn second_holder(&self) -> Option<Step> {
        if self.voters().count() != 1 || self.learners().any(|one| one.holds_key) {
            return None;
        }
        self.learners().map(|one| one.id).min().map(Step::Entrust)
    }

    /// A change that was interrupted is ended before anything else: until then the cluster needs majorities of the old and the
    /// new voters, and one death may be too many. Whoever leads is in one of the sets.
    fn unfinished(&self, sets: &[BTreeSet<u64>]) -> Option<Step> {
        let leader = self.voters().find(|voter| voter.leads).filter(|_| sets.len() > 1)?;
        sets.iter().rev().find(|set| set.contains(&leader.id)).cloned().map(Step::Vote)
    }

    fn voters(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().filter(|replica| replica.votes)
    }

    /// Whether a voter still counts: it is not about to leave, nor silent for too long.
    fn stands(&self, voter: &Replica) -> bool {
        match voter.health {
            NodeHealth::Well => true,
            NodeHealth::Silent(time) => time < self.terms.replace_after,
            NodeHealth::Leaving => false,
        }
    }

    /// Who should vote: those who stand, the best learners where they are too few, and an odd number of all.
    fn target(&self, wanted: usize) -> BTreeSet<u64> {
        let mut chosen: Vec<&Replica> = self.voters().filter(|voter| self.stands(voter)).collect();
        while chosen.len() > wanted {
            let Some(surplus) = dismissed(&chosen) else { break };
            chosen.retain(|one| one.id != surplus);
        }
        while chosen.len() < wanted {
            let Some(next) = self.candidate(&chosen, chosen.len() % 2 == 1) else { break };
            if chosen.len() >= self.voters().count() && next.missing_links(&chosen) > 0 {
                break;
            }
            chosen.push(next);
        }
        if chosen.len() == wanted {
            self.spread(&mut chosen);
        }
        self.make_odd(&mut chosen);
        chosen.iter().map(|one| one.id).collect_tree()
    }

    /// The learner to promote: the best connected, then of the zone with the fewest voters, then one that holds the key
    /// already, then the first. With `needs_partner`, a second learner must follow to make the number odd.
    fn candidate(&self, chosen: &[&Replica], needs_partner: bool) -> Option<&Replica> {
        let free = || self.learners().filter(|one| chosen.iter().all(|other| other.id != one.id));
        free().min_by_key(|one| {
            let is_partner =
                |other: &Replica| other.id != one.id && other.missing_links(chosen) + one.missing_links(&[other]) == 0;
            let lacks_partner = needs_partner && !free().any(is_partner);
            (one.missing_links(chosen), lacks_partner, crowd(chosen, one), !one.holds_key, one.id)
        })
    }

    /// One of a zone without voters instead of one of a zone with two more, while that helps.
    fn spread<'a>(&'a self, chosen: &mut Vec<&'a Replica>) {
        if chosen.len() < 2 {
            return;
        }
        while let Some(candidate) = self.candidate(chosen, false).filter(|one| one.missing_links(chosen) == 0) {
            let followers = chosen.iter().filter(|one| !one.leads);
            let Some(most) = followers.max_by_key(|one| (crowd(chosen, one), one.id)).copied() else { return };
            if crowd(chosen, candidate) + 1 >= crowd(chosen, most) {
                return;
            }
            chosen.retain(|one| one.id != most.id);
            chosen.push(candidate);
        }
    }

    /// An even number keeps a silent voter that may come back, or does without the last learner, or without a follower.
    fn make_odd<'a>(&'a self, chosen: &mut Vec<&'a Replica>) {
        if chosen.len() % 2 == 1 {
            return;
        }
        let may_return = |one: &&Replica| matches!(one.health, NodeHealth::Silent(_)) && !self.stands(one);
        let silence = |one: &&Replica| if let NodeHealth::Silent(time) = one.health { time } else { Duration::ZERO };
        if let Some(silent) = self.voters().filter(may_return).min_by_key(silence) {
            chosen.push(silent);
        } else if let Some(last) = chosen.iter().rposition(|one| !one.votes) {
            chosen.remove(last);
        } else if let Some(surplus) = dismissed(chosen) {
            chosen.retain(|one| one.id != surplus);
        }
    }

    /// Who leads instead of a leader that leaves. One whose disk is slow lets another lead by itself: `store::hand_over`.
    fn heir(&self, target: &BTreeSet<u64>) -> Option<u64> {
        self.voters().find(|voter| voter.leads && voter.health == NodeHealth::Leaving)?;
        let is_fit = |one: &&Replica| !one.leads && one.health == NodeHealth::Well && one.lag <= MAX_LAG;
        let others = self.voters().filter(is_fit).filter(|one| target.contains(&one.id));
        others.min_by_key(|voter| (voter.lag, voter.id)).map(|voter| voter.id)
    }
}

/// How many of those chosen are in the zone of `one`.
fn crowd(chosen: &[&Replica], one: &Replica) -> usize {
    chosen.iter().filter(|other| other.zone == one.zone).count()
}

/// Who goes where there are too many: one that is not well, then the worst connected, then one of the most crowded
/// zone; never the leader.
fn dismissed(chosen: &[&Replica]) -> Option<u64> {
    let others = chosen.iter().filter(|one| !one.leads);
    let last = others
        .max_by_key(|one| (one.health != NodeHealth::Well, one.missing_links(chosen), crowd(chosen, one), one.id));
    last.map(|one| one.id)
}

#[cfg(test)]
mod link_tests;
#[cfg(test)]
mod tests;
