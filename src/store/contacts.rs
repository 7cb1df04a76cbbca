//! Which nodes the leader here has answered lately, so that nobody declares a node dead that has just been told that the
//! quorum lives.
//!
//! The one rule: between the decision to declare a node and the end of the write that says so, the node gets no answer.
//! So whatever answer it got came before the decision, which counted it, or comes after the write, which it then sees.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Fence, Store};
use shoal_model::{CollectTree as _, Epoch};

/// The actor of a fence whose epoch is a Raft term. Such a fence is checked by the leader and is not stored.
pub(super) const TERM_FENCE: &str = "raft-term";

/// Most nodes that are remembered; a further one is answered, and nobody can be declared whose answers are not counted.
const MAX_NODES: usize = 16_384;

/// How long an announcement of new voters lasts. It is longer than any attempt to change the voters.
const ANNOUNCEMENT_TTL: Duration = Duration::from_secs(30);

/// When this node, as leader, was last asked by each other, and its first and last announcement of new voters.
#[derive(Default)]
pub struct Contacts(Mutex<BTreeMap<String, Contact>>, Mutex<Option<(Instant, Instant)>>);

#[derive(Default)]
struct Contact {
    asked: Option<Instant>,
    marked_dead: bool,
}

impl Contacts {
    /// Announces that this leader is about to add voters. Returns how long that has been announced without interruption.
    pub fn announce_voters(&self, now: Instant) -> Duration {
        let first = self.announced_since(now).unwrap_or(now);
        *self.1.lock() = Some((first, now));
        now.saturating_duration_since(first)
    }

    fn announced_since(&self, now: Instant) -> Option<Instant> {
        let (first, last) = (*self.1.lock())?;
        (now.saturating_duration_since(last) < ANNOUNCEMENT_TTL).then_some(first)
    }

    /// Notes that `node` asks. False where it must not be answered.
    pub fn note(&self, node: &str, now: Instant) -> bool {
        let mut contacts = self.0.lock();
        if let Some(contact) = contacts.get_mut(node) {
            if !contact.marked_dead {
                contact.asked = Some(now);
            }
            return !contact.marked_dead;
        }
        if contacts.len() < MAX_NODES {
            contacts.insert(node.to_owned(), Contact { asked: Some(now), marked_dead: false });
        }
        true
    }

    /// When `node` last asked this one.
    pub fn asked(&self, node: &str) -> Option<Instant> {
        self.0.lock().get(node).and_then(|contact| contact.asked)
    }

    /// Decides that `node` is dead: it gets no answers until [`Contacts::clear_dead`]. False, and nothing is decided, where
    /// it has asked within `silent` or nothing could be remembered of it.
    pub fn mark_dead(&self, node: &str, silent: Duration, now: Instant) -> bool {
        let mut contacts = self.0.lock();
        if !contacts.contains_key(node) && contacts.len() >= MAX_NODES {
            return false;
        }
        let contact = contacts.entry(node.to_owned()).or_default();
        let asked_lately = contact.asked.is_some_and(|at| now.saturating_duration_since(at) < silent);
        contact.marked_dead |= !asked_lately;
        contact.marked_dead
    }

    /// Who is decided to be dead, and may not be written down.
    pub fn marked_dead(&self) -> BTreeSet<String> {
        let contacts = self.0.lock();
        contacts.iter().filter(|(_, contact)| contact.marked_dead).map(|(node, _)| node.clone()).collect_tree()
    }

    /// Forgets the nodes that are not members. `is_member` runs under the lock of the contacts.
    pub fn retain(&self, is_member: &dyn Fn(&str) -> bool) {
        self.0.lock().retain(|node, contact| contact.marked_dead || is_member(node));
    }

    /// `node` is answered again: that it is dead has been written.
    pub fn clear_dead(&self, node: &str) {
        if let Some(contact) = self.0.lock().get_mut(node) {
            contact.marked_dead = false;
        }
    }

    /// Everybody is answered again, for whoever decided does so no more.
    pub fn clear_all_dead(&self) {
        self.0.lock().values_mut().for_each(|contact| contact.marked_dead = false);
    }
}

impl Store {
    /// The current term, if this replica is its leader.
    pub fn leading_term(&self) -> Option<u64> {
        let term = self.inner.consensus.term();
        (self.leads() && self.inner.consensus.term() == term).then_some(term)
    }

    /// When this replica last received a message from another replica that was the leader.
    pub fn leader_heard_at(&self) -> Option<Instant> {
        self.inner.forward.heard.at()
    }

    /// Whether this replica is the only voter, so that no other node can become the leader.
    pub fn is_sole_voter(&self) -> bool {
        !self.is_worker() && self.inner.consensus.is_only_voter()
    }

    /// Whether this replica is the only voter and is not about to add others; see [`Contacts::announce_voters`].
    pub fn stays_sole_voter(&self) -> bool {
        self.is_sole_voter() && self.contacts().announced_since(Instant::now()).is_none()
    }
}

impl Fence {
    /// A fence for a transaction that only this replica may propose, as the leader of `term`. The transaction is never
    /// forwarded to another leader.
    pub fn of_term(term: u64) -> Self {
        Self { actor: TERM_FENCE.to_owned(), epoch: Epoch(term) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_announcement_of_voters_ages_until_it_expires() {
        let (contacts, start) = (Contacts::default(), Instant::now());
        let announce = |seconds| contacts.announce_voters(start + Duration::from_secs(seconds)).as_secs();
        assert_eq!([announce(0), announce(2), announce(31), announce(61)], [0, 2, 31, 0]);
    }

    const SILENT: Duration = Duration::from_secs(3);

    #[tokio::test(start_paused = true)]
    async fn whoever_has_just_asked_is_not_condemned_and_the_condemned_are_not_answered() {
        let contacts = Contacts::default();
        let now = Instant::now();
        assert!(contacts.note("a", now));
        assert!(!contacts.mark_dead("a", SILENT, now + SILENT / 2) && contacts.note("a", now + SILENT / 2));
        let later = now + SILENT / 2 + SILENT;
        assert!(contacts.mark_dead("a", SILENT, later) && !contacts.note("a", later));
        assert!(contacts.mark_dead("a", SILENT, later), "a decision stands");
        assert!(contacts.note("b", later), "others are answered");
        assert_eq!(contacts.asked("a"), Some(now + SILENT / 2), "a question without an answer is no contact");
        contacts.clear_dead("a");
        assert!(contacts.note("a", later) && !contacts.mark_dead("a", SILENT, later));
        assert!(contacts.mark_dead("c", SILENT, later), "one that never asked is silent");
        contacts.clear_all_dead();
        assert!(contacts.note("c", later));
    }
}
