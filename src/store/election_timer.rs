//! What a replica does by itself for the cluster: says again what got lost, catches up after a start, and where there are
//! several voters sends heartbeats and stands for election. With one voter it sleeps, unless that is lost.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use rand::RngExt as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::background::Background;
use super::forward::Forward;
use super::handle::Inner;
use super::heartbeat::{HEARTBEAT, Heartbeats};
use super::history::{self, Overtaken};
use super::quorum_contact::Contact;
use super::raft::peers::{PeerAnswer, PeerRequest};
use super::raft::{LEASE, ReplicaRole};
use super::survey::is_majority;
use shoal_model::{Backoff, Revision};
use shoal_world::entropy::Rng;
use shoal_world::threads::Threads;

/// Time without a word from the leader after which the voter next to it stands for election: three heartbeats may be lost.
const ELECT_AFTER: Duration = Duration::from_millis(400);
/// Each voter further from the leader waits so much longer, so that they do not stand at the same time.
const STAGGER: Duration = Duration::from_millis(60);
/// Greatest time that is added at random to each.
const JITTER: Duration = Duration::from_millis(30);
/// Least and greatest wait before a voter that was not elected asks again.
const AGAIN_AFTER: (Duration, Duration) = (Duration::from_millis(80), Duration::from_millis(160));
/// The first election gets so many times as long, each further one twice as long as the one before.
const ELECT_FIRST: u32 = 3;
/// An election gets so many times as long, at most.
const AGAIN_MOST: u32 = 24;
/// Longest sleep of a voter that waits for a silence, so that it notices when it was stopped itself.
const TICK: Duration = Duration::from_millis(100);
/// A sleep that takes so much longer than it should was a time in which this node heard nothing because it did not run.
const STALLED: Duration = Duration::from_millis(50);
/// Bound on asking the other voters before.
const CANVASS_WITHIN: Duration = Duration::from_millis(200);
/// Bound on waiting for the others once a majority would vote for this node: one of them may know that the cluster has
/// gone on without it.
const VETO_WITHIN: Duration = Duration::from_millis(50);
/// After a start, where nobody has heard a leader yet, all others are waited for until so long after it: voters that were given
/// up may come back together, before they see who went on.
const MEETS_WITHIN: Duration = Duration::from_millis(1500);
/// Wait before a voter that is not reached then is asked again.
const ASK_AGAIN: Duration = Duration::from_millis(50);
/// First and longest wait before those are asked again that have not said yet what they have; it doubles.
const COMPARE_EVERY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_mins(1));
/// The delays before a commit notification that did not get through is sent again.
const REMIND: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
/// Wait between two looks for a leader after a start, and bound on applying what it said.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Longest wait between two questions to a quorum that is lost, and bound on its answer.
const PROBE_EVERY: Duration = Duration::from_millis(250);
const PROBE_WITHIN: Duration = Duration::from_millis(500);
/// The log notes what is committed after one to two times so long without news.
const SETTLE_AFTER: Duration = Duration::from_secs(1);
/// Wait between two probes that have the full timeout of a read.
const SLOW_PROBE_EVERY: Duration = Duration::from_secs(1);
/// Wait between two surveys while it is lost.
const SURVEY_EVERY: Duration = Duration::from_secs(2);

struct ElectionTimer {
    forward: Forward,
    applied: Arc<watch::Sender<Revision>>,
    caught_up: Arc<watch::Sender<bool>>,
    contact: Arc<Contact>,
    overtaken: watch::Sender<Option<Overtaken>>,
    began: Instant,
    rng: Mutex<Rng>,
}

/// Starts it; it ends with the store.
pub(super) fn start(inner: &Inner, rng: Rng, background: &Background) {
    let timer = Arc::new(ElectionTimer {
        forward: inner.forward.clone(),
        applied: inner.applied.clone(),
        caught_up: inner.caught_up.clone(),
        contact: inner.contact.clone(),
        overtaken: inner.overtaken.clone(),
        began: Instant::now(),
        rng: Mutex::new(rng),
    });
    spawn(background, &timer, "store/commit-reminder", |timer| async move { timer.remind().await });
    spawn(background, &timer, "store/catch-up", |timer| async move { timer.catch_up().await });
    spawn(background, &timer, "store/commit-marker", |timer| async move { timer.settle().await });
    spawn(background, &timer, "store/elections", |timer| async move { timer.elections().await });
    spawn(background, &timer, "store/quorum-probe", |timer| async move { timer.keep_contact().await });
    spawn(background, &timer, "store/quorum-survey", |timer| async move { timer.count_voters().await });
    spawn(background, &timer, "store/rollback-check", |timer| async move { timer.compare().await });
}

fn spawn<F>(background: &Background, timer: &Arc<ElectionTimer>, name: &'static str, run: fn(Arc<ElectionTimer>) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let timer = timer.clone();
    Threads::Consensus.enter(|| background.spawn(name, move || run(timer.clone())));
}

impl ElectionTimer {
    /// openraft tells a replica what is committed once; where that failed and nothing new is written, it is told again.
    async fn remind(&self) {
        let owed = &self.forward.consensus.wire().owed;
        let mut wait = REMIND.first;
        loop {
            if timeout(REMIND.max * 2, owed.notified()).await.is_err() {
                wait = REMIND.first;
                owed.notified().await;
            }
            sleep(wait).await;
            wait = REMIND.after(wait);
            if self.forward.consensus.leads() {
                self.forward.consensus.remind().await;
            }
        }
    }

    /// A log says what is committed with the next write. Where none comes it is noted by itself: a node that starts while
    /// nobody leads then has all that it had.
    async fn settle(&self) {
        let mut applied = self.applied.subscribe();
        while applied.changed().await.is_ok() {
            // Asleep, it is not woken by each entry.
            sleep(SETTLE_AFTER).await;
            if !applied.has_changed().unwrap_or(true) {
                self.forward.consensus.wire().log.settle().await;
            }
        }
    }

    /// The only voter has nobody who could outvote it: after a start it asks each learner once whether that knows more, which
    /// means that its disk was put back from a copy.
    async fn compare(&self) {
        let consensus = &self.forward.consensus;
        let (mut asked, mut wait) = (BTreeSet::from([consensus.id()]), COMPARE_EVERY.first);
        while consensus.is_only_voter() && consensus.members().iter().any(|member| !asked.contains(&member.raft_id)) {
            let survey = consensus.survey(&self.contact).await;
            match history::ahead(&consensus.wire().log, &survey) {
                Some((overtaken, true)) => {
                    tracing::error!(
                        ?overtaken,
                        "this node's store was rolled back: another member has a newer revision"
                    );
                    self.overtaken.send_replace(Some(overtaken));
                    return;
                }
                Some((overtaken, false)) => return self.contact.remove(&overtaken.by),
                None => {}
            }
            let answered = survey.others.iter().filter(|one| one.end.is_some()).map(|one| one.replica.raft_id);
            asked.extend(answered);
            sleep(wait).await;
            wait = COMPARE_EVERY.after(wait);
        }
    }

    /// The log may know less than was committed: after a start the leader is asked.
    async fn catch_up(&self) {
        if self.forward.consensus.id() == super::WORKER {
            return;
        }
        let mut changes = self.forward.consensus.raft().server_metrics();
        loop {
            changes.borrow_and_update();
            if self.forward.consensus.leads() || self.asked_and_applied().await {
                self.caught_up.send_replace(true);
                self.contact.confirm(Instant::now());
                return;
            }
            self.miss();
            let _ = timeout(LOOK_EVERY, changes.changed()).await;
        }
    }

    async fn asked_and_applied(&self) -> bool {
        if self.forward.leader().is_none() && self.forward.consensus.other_voters().is_empty() {
            return false;
        }
        match self.forward.read_index(&mut self.forward.search(), true).await {
            Ok(Some(revision)) => {
                let within = self.forward.consensus.delays().extend(LOOK_EVERY, 2, 4);
                let mut applied = self.applied.subscribe();
                timeout(within, applied.wait_for(|applied| *applied >= revision)).await.is_ok()
            }
            Ok(None) => true,
            Err(_) => false,
        }
    }

    async fn elections(&self) {
        let consensus = &self.forward.consensus;
        let mut changes = consensus.raft().server_metrics();
        // Whoever was given up neither leads nor votes.
        while !self.contact.is_removed() {
            changes.borrow_and_update();
            let alone = consensus.other_voters().is_empty();
            match consensus.standing() {
                ReplicaRole::Leader if !alone => Heartbeats::run(consensus, &self.contact).await,
                ReplicaRole::Voter if !alone => self.follow().await,
                // A higher term came from somebody who was a member once.
                ReplicaRole::Voter => {
                    if !consensus.is_election_open() {
                        consensus.elect().await;
                    }
                    let _ = timeout(ELECT_AFTER, changes.changed()).await;
                }
                _ if changes.changed().await.is_err() => return,
                _ => {}
            }
        }
    }

    /// Waits for a silence, and stands for election where most voters hear it too, until somebody leads.
    async fn follow(&self) {
        let consensus = &self.forward.consensus;
        let mut leads = consensus.leads_news();
        let Some(silence) = self.silence().await else { return };
        let before = leads.now();
        let mut patience = ELECT_FIRST;
        while consensus.standing() == ReplicaRole::Voter && self.forward.heard.at() == silence {
            let mut again = self.rng.lock().random_range(AGAIN_AFTER.0..AGAIN_AFTER.1);
            // A leader or another candidate can appear while the pre-vote is in flight.
            let may_campaign = || !consensus.is_election_open() && self.forward.heard.at() == silence;
            if may_campaign() && self.pre_vote().await && may_campaign() {
                consensus.elect().await;
                again *= patience;
                patience = (patience * 2).min(AGAIN_MOST);
            }
            if timeout(again, leads.other_than(before)).await.is_ok() {
                return;
            }
            self.miss();
        }
    }

    /// Takes the quorum for lost where it has been silent for too long.
    fn miss(&self) {
        let since = self.contact.since(self.forward.heard.at());
        if since.elapsed() >= self.forward.consensus.lost_after() && !self.forward.consensus.leads() {
            self.contact.lose(since, self.forward.consensus.voters());
        }
    }

    /// While the quorum is lost, probes it. Short probes notice a repaired network quickly. Long probes get through if the
    /// voters' disks are slow.
    async fn keep_contact(&self) {
        let consensus = &self.forward.consensus;
        let mut changes = consensus.raft().server_metrics();
        loop {
            self.contact.wait_lost().await;
            let short = async {
                while !self.probe(consensus.delays().extend(PROBE_WITHIN, 2, 0)).await {
                    // A new leader is asked at once.
                    let _ = timeout(PROBE_EVERY, changes.changed()).await;
                }
            };
            let long = async {
                sleep(SLOW_PROBE_EVERY).await;
                while !self.probe(self.forward.patience).await {
                    sleep(SLOW_PROBE_EVERY).await;
                }
            };
            tokio::select! {
                biased;
                () = self.contact.wait_regained() => continue,
                () = short => {}
                () = long => {}
            }
            self.contact.confirm(Instant::now());
        }
    }

    async fn probe(&self, within: Duration) -> bool {
        timeout(within, self.answers()).await.unwrap_or(false)
    }

    /// While the quorum is lost, counts the voters that are reachable.
    async fn count_voters(&self) {
        loop {
            self.contact.wait_lost().await;
            self.forward.consensus.survey(&self.contact).await;
            let _ = timeout(SURVEY_EVERY, self.contact.wait_regained()).await;
        }
    }

    /// Whether a leader answers that most voters confirm.
    async fn answers(&self) -> bool {
        match self.forward.read_index(&mut self.forward.search(), false).await {
            Ok(Some(_)) => true,
            Ok(None) => self.forward.consensus.read_index().await.is_ok(),
            Err(_) => false,
        }
    }

    /// Waits until the leader has not been heard for too long; gives when it was heard last. `None` where this node votes no
    /// more, or leads.
    async fn silence(&self) -> Option<Option<Instant>> {
        let heard = &self.forward.heard;
        let mut began = Instant::now();
        let jitter = self.rng.lock().random_range(Duration::ZERO..JITTER);
        while self.forward.consensus.standing() == ReplicaRole::Voter {
            let last = heard.at();
            // A lost packet delays all later heartbeats until its retransmission.
            let elect_after = self.forward.consensus.delays().extend(ELECT_AFTER, 1, 0);
            let due = last.map_or(began, |last| last.max(began)) + elect_after + STAGGER * self.rank() + jitter;
            let now = Instant::now();
            if now >= due {
                return Some(last);
            }
            let next = due.min(now + TICK);
            sleep_until(next).await;
            let late = Instant::now().saturating_duration_since(next);
            if late > STALLED {
                began += late;
                heard.excuse(late);
            }
        }
        None
    }

    /// How many voters are nearer to the last leader, in the order of their numbers, which begins behind it.
    fn rank(&self) -> u32 {
        let (own, leader) = (self.forward.consensus.id(), self.forward.heard.id().unwrap_or(0));
        let nearness = |id: u64| (id <= leader, id);
        let others = self.forward.consensus.other_voters();
        let nearer = others.iter().filter(|(id, _)| *id != leader && nearness(*id) < nearness(own));
        u32::try_from(nearer.count()).unwrap_or(u32::MAX)
    }

    /// Asks the other voters whether they would vote for this node: without that, one that comes back from a cut would
    /// disturb a healthy leader with its higher term. Where one of them knows that this replica was removed, it never stands.
    /// Answers soon after a majority would: somebody else may know better. After a start that is given more time.
    async fn pre_vote(&self) -> bool {
        let consensus = &self.forward.consensus;
        let meets = MEETS_WITHIN.saturating_sub(self.began.elapsed());
        let starts = self.forward.heard.at().is_none() && meets > VETO_WITHIN;
        let veto_within = if starts { meets } else { VETO_WITHIN };
        let others = consensus.other_voters();
        let asker = consensus.asker();
        let last = consensus.wire().log.last();
        let ask = |id, target| async move {
            loop {
                let request = PeerRequest::Canvass { last, asker, to: Some(id) };
                match consensus.wire().peers.call(target, request).await {
                    Err(_) if starts => sleep(ASK_AGAIN).await,
                    answer => return (id, target, answer),
                }
            }
        };
        let mut asked: FuturesUnordered<_> = others.iter().map(|(id, target)| ask(*id, target)).collect();
        let mut until = Instant::now() + consensus.delays().extend(CANVASS_WITHIN, 2, 0).max(veto_within);
        let mut granted = BTreeSet::from([consensus.id()]);
        // While the voters are being changed, each of two sets must agree. One without the other would only raise the term, and
        // keep whoever can be elected from it.
        let elects = |granted: &BTreeSet<u64>| is_majority(&consensus.configurations(), granted);
        loop {
            match timeout_at(until, asked.next()).await {
                Ok(Some((id, _, Ok(PeerAnswer::Canvass(true))))) => {
                    granted.insert(id);
                    if elects(&granted) {
                        until = until.min(Instant::now() + veto_within);
                    }
                }
                Ok(Some((_, target, Ok(PeerAnswer::Removed(removal)))))
                    if asker.as_ref().is_some_and(|asker| removal.concerns(asker)) =>
                {
                    self.contact.remove(&target.node);
                    return false;
                }
                Ok(Some(_)) => {}
                Ok(None) | Err(_) => return elects(&granted),
            }
        }
    }
}

const _: () = assert!(HEARTBEAT.as_millis() * 3 <= LEASE.as_millis());
const _: () = assert!(HEARTBEAT.as_millis() + LEASE.as_millis() <= ELECT_AFTER.as_millis());
