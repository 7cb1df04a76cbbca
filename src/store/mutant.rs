//! Faults that can be planted in the store, between replicas and in whole nodes.

/// Every fault that can be planted in a node of its own, with what it breaks.
pub const MUTANTS: [(&str, &str); 11] = [
    ("skip-fsync", "a commit is written but never made durable"),
    ("answer-before-durable", "a commit is answered before its entry is durable"),
    ("drop-event-at-compaction", "a watch that starts at the compacted revision misses the first change"),
    ("reuse-revision-after-restart", "revisions restart below those handed out before"),
    ("accept-torn-tail", "a torn unit is taken as data"),
    ("lose-tombstone-on-restart", "an object deleted in retained history is back after a restart"),
    ("keep-removed-versions", "the table keeps versions that were compacted away"),
    ("compact-live-version", "compaction drops the version that is still current"),
    ("ignore-compare", "a compare-and-swap never fails"),
    ("ignore-fence", "a stale epoch is not refused"),
    ("leave-volumes", "the volumes of a pod that has ended stay on its node"),
];

/// Every fault that can be planted between replicas, with what it breaks.
pub const CLUSTER_MUTANTS: &[(&str, &str)] = &[
    ("vote-for-any-log", "a voter grants its vote to a candidate whose log lacks what is committed"),
    ("forget-vote", "a voter forgets on its restart for whom it voted and whom it followed"),
    ("vote-before-durable", "a vote is given before the disk holds it"),
    ("lead-by-old-right", "a leader that starts again leads on without a new term"),
    ("acknowledge-before-durable", "a follower acknowledges entries before its disk holds them"),
    ("tell-before-durable", "a leader calls an entry committed before its own disk holds it"),
    (
        "count-the-unreachable",
        "a replica that did not answer is counted as one that holds the entry: a minority commits",
    ),
    ("match-by-index", "a follower takes entries that follow another one of the same number"),
    ("read-before-applied", "a linearizable read does not wait until its replica has applied what it was told"),
    ("join-a-question-under-way", "a linearizable read takes the answer to a question that was asked before it came"),
    ("apply-out-of-order", "entries that are committed together are applied in another order"),
    ("read-without-index", "a linearizable read asks nobody"),
    ("lead-without-asking", "a leader answers the read index without asking whether it still leads"),
    ("apply-repeats", "a transaction whose answer was lost is applied again when it is asked for again"),
    ("retry-as-new", "a transaction whose answer was lost is asked for again as if it were another one"),
    ("watch-repeats-on-resume", "a watch that is resumed begins with the change seen last"),
    ("watch-skips-on-resume", "a watch that is resumed misses the next revision"),
    ("lose-fences-in-snapshot", "epochs of control actors are missing in a snapshot"),
    ("lose-tickets-in-snapshot", "what became of transactions that may be asked for again is missing in a snapshot"),
    ("lose-history-in-snapshot", "changes that watches may still ask for are missing in a snapshot"),
    ("lose-members-in-snapshot", "members are missing in a snapshot"),
    ("trust-any-store", "a voter whose store was emptied or put back from a copy speaks on under its old number"),
];

/// Every fault that can be planted in a whole node of a cluster, with what it breaks.
pub const NODE_MUTANTS: &[(&str, &str)] = &[
    (
        "hear-the-quorum-always",
        "a node that is cut off takes the quorum for near, and its pods that must not run twice run on",
    ),
    ("fence-every-pod", "a node that loses the leader also stops the pods that are not fenced"),
    ("declare-in-any-term", "a leader that is cut off declares nodes dead, and forwards the writes to its successor"),
    ("stop-too-late", "a node that is cut off stops such pods only when others may already run"),
    ("reuse-event-revisions", "a new leader goes on with the revisions of events where its own copy ends"),
    ("move-within-an-epoch", "a control actor is moved to another node without a new epoch"),
    ("leave-volumes", "the volumes of a pod that has ended stay on its node"),
];

/// Every fault that can be planted between replicas and workers, with what it breaks.
pub const WORKER_MUTANTS: &[(&str, &str)] = &[
    ("feed-of-another-node", "a worker is sent what another node's pods name"),
    ("resume-from-now", "a worker that goes on at another replica misses what changed in between"),
    ("keep-former-objects", "such a worker keeps the pods and Secrets that it lost in between"),
    ("pods-stay-in-directory", "a worker keeps the addresses of other nodes' pods that have gone"),
    ("directory-never-changes", "a worker takes in nothing about other nodes after its first directory"),
];

/// Index of the last log entry that was there at the last start of a store in this process.
#[cfg(feature = "mutants")]
static BEFORE_START: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);

/// Remembers [`last_before_start`].
#[cfg(feature = "mutants")]
pub fn starts_after(index: u64) {
    BEFORE_START.store(index, std::sync::atomic::Ordering::Relaxed);
}

/// What [`starts_after`] was told.
#[cfg(feature = "mutants")]
pub fn last_before_start() -> u64 {
    BEFORE_START.load(std::sync::atomic::Ordering::Relaxed)
}
