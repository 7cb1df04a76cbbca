//! Heartbeats of a leader that has other voters.
//!
//! openraft has one append in flight for each follower and sends no heartbeat until it is acknowledged. With a distant
//! follower or a slow disk that takes longer than the election timeout. The leader then sends extra heartbeats: appends
//! without entries, log position or commit index, which wait for no disk and which every release accepts.
//!
//! A leader whose own disk is much slower than the others' sends no extra heartbeats, so that they replace it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use openraft::Vote;
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, sleep_until, timeout};

use super::quorum_contact::Contact;
use super::raft::peers::{Appended, PeerAnswer, PeerRequest};
use super::raft::{Consensus, Peer};
use super::survey::is_majority;
use shoal_model::CollectTree as _;

/// Interval between two heartbeats; a third of the lease.
pub const HEARTBEAT: Duration = Duration::from_millis(100);
/// A follower gets extra heartbeats when openraft has sent it nothing for this long.
const OVERDUE_AFTER: Duration = Duration::from_millis(120);
/// Timeout of a request before round trips are added. It limits the requests in flight.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The leader compares its disk with the others' when a write has been running for this long.
const COMPARE_AFTER: Duration = Duration::from_millis(100);
/// A write that has been running for this long counts as stalled, whatever the other disks do.
const STALLED_AFTER: Duration = Duration::from_secs(30);
/// A write counts as stalled when it takes this many times as long as on the fastest other voter. One write that starts
/// a segment needs four fsyncs.
const STALL_FACTOR: u32 = 8;

/// The state of one period of leadership.
pub struct Heartbeats<'a> {
    consensus: &'a Consensus,
    contact: &'a Contact,
    in_flight: FuturesUnordered<BoxFuture<'a, Response>>,
    /// When the last extra heartbeat that each voter acknowledged was sent.
    acknowledged: BTreeMap<u64, Instant>,
    /// The fsync time that each voter reported, and when it was requested.
    syncs: BTreeMap<u64, (Instant, Duration)>,
}

struct Response {
    voter: u64,
    sent: Instant,
    answer: Option<PeerAnswer>,
}

impl<'a> Heartbeats<'a> {
    /// Sends heartbeats for as long as this replica leads other voters.
    pub async fn run(consensus: &'a Consensus, contact: &'a Contact) {
        let (in_flight, acknowledged, syncs) = (FuturesUnordered::new(), BTreeMap::new(), BTreeMap::new());
        let mut this = Self { consensus, contact, in_flight, acknowledged, syncs };
        loop {
            let voters = consensus.other_voters();
            if !consensus.leads() || voters.is_empty() || contact.is_removed() {
                return;
            }
            this.send_extra(voters);
            consensus.remind().await;
            this.receive_until(Instant::now() + HEARTBEAT).await;
            this.check_quorum();
        }
    }

    fn send_extra(&mut self, voters: Vec<(u64, Peer)>) {
        let (wire, own, now) = (self.consensus.wire(), self.consensus.id(), Instant::now());
        let Some(vote) = wire.log.vote().filter(|vote| vote.committed && vote.leader_id.node_id == own) else { return };
        let writing_since = wire.log.writing_since().filter(|since| now.duration_since(*since) >= COMPARE_AFTER);
        let is_stalled = writing_since.is_some_and(|since| self.is_stalled(since, now));
        for (id, target) in voters {
            if writing_since.is_some() {
                self.send(id, target.clone(), PeerRequest::Health);
            }
            if !is_stalled && wire.needs_heartbeat(id, vote.leader_id.term, OVERDUE_AFTER) {
                self.send(id, target, self.heartbeat(id, vote));
            }
        }
    }

    fn heartbeat(&self, to: u64, vote: Vote<u64>) -> PeerRequest {
        let request = AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
        let recovery = self.consensus.wire().log.recovery();
        PeerRequest::Append { to, request, recovery, held: None, own: None, led: None, digest: None }
    }

    fn send(&self, voter: u64, target: Peer, request: PeerRequest) {
        let (consensus, sent) = (self.consensus, Instant::now());
        let limit = consensus.delays().extend(REQUEST_TIMEOUT, 1, 0);
        let call = async move {
            let answer = timeout(limit, consensus.wire().peers.call(&target, request)).await;
            Response { voter, sent, answer: answer.ok().and_then(Result::ok) }
        };
        self.in_flight.push(call.boxed());
    }

    async fn receive_until(&mut self, deadline: Instant) {
        loop {
            let Response { voter, sent, answer } = tokio::select! {
                biased;
                Some(response) = self.in_flight.next() => response,
                () = sleep_until(deadline) => return,
            };
            match answer {
                Some(PeerAnswer::Append(Appended::Success)) => {
                    self.acknowledged.insert(voter, sent);
                }
                Some(PeerAnswer::Health { sync_p99_micros, .. }) => {
                    self.syncs.insert(voter, (sent, Duration::from_micros(sync_p99_micros)));
                }
                _ => {}
            }
        }
    }

    /// Whether the write that started at `since` is stalled. Only reports requested during that write count.
    fn is_stalled(&self, since: Instant, now: Instant) -> bool {
        let reports = self.syncs.iter().filter_map(|(voter, (requested, sync))| {
            Some(DiskComparison { voter: *voter, own: requested.checked_duration_since(since)?, other: *sync })
        });
        now.duration_since(since) >= STALLED_AFTER
            || others_are_faster(&self.consensus.configurations(), &reports.collect::<Vec<_>>())
    }

    /// Records the loss of the quorum if no majority has acknowledged an append or an extra heartbeat.
    fn check_quorum(&self) {
        let limit = self.consensus.lost_after();
        if self.consensus.unconfirmed() < limit {
            return;
        }
        let recent = self.acknowledged.iter().filter(|(_, sent)| sent.elapsed() < limit).map(|(voter, _)| *voter);
        if !is_majority(&self.consensus.configurations(), &recent.chain([self.consensus.id()]).collect_tree()) {
            self.contact.lose(Instant::now() - limit, self.consensus.voters());
        }
    }
}

/// How long the leader's write had been running when `voter` was asked, and the fsync time that it reported.
struct DiskComparison {
    voter: u64,
    own: Duration,
    other: Duration,
}

/// Whether voters with faster disks are a majority without the leader, and one of them is far faster.
fn others_are_faster(configurations: &[BTreeSet<u64>], reports: &[DiskComparison]) -> bool {
    let faster = reports.iter().filter(|report| report.other.saturating_mul(2) < report.own);
    is_majority(configurations, &faster.map(|report| report.voter).collect_tree())
        && reports.iter().any(|report| report.other.saturating_mul(STALL_FACTOR) < report.own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_yields_only_to_a_majority_with_faster_disks() {
        let cases: [(u64, &[u64], bool); 6] = [
            (200, &[2, 4], true),
            (700, &[300, 4], true),
            (4_000, &[1_000, 1_000], false),
            (9_000, &[1_000, 1_000], true),
            (1_000, &[1_000, 4], false),
            (9_000, &[4], false),
        ];
        for (own_ms, others_ms, expected) in cases {
            let report = |(other_ms, voter): (&u64, u64)| DiskComparison {
                voter,
                own: Duration::from_millis(own_ms),
                other: Duration::from_millis(*other_ms),
            };
            let reports: Vec<_> = others_ms.iter().zip(2..).map(report).collect();
            assert_eq!(others_are_faster(&[[1, 2, 3].into()], &reports), expected, "{own_ms} ms, {others_ms:?}");
        }
    }
}
