//! Faults that can be planted in the mesh.

#[cfg(all(test, feature = "mutants"))]
pub use shoal_world::mutant::planted;

/// Every fault that can be planted in the mesh, with what it breaks.
pub const MUTANTS: &[(&str, &str)] = &[
    ("accept-expired", "a certificate is taken after its end"),
    ("ignore-revocation", "a removed node's certificate is still taken"),
    ("token-use-not-counted", "a join token with one use left can be used again"),
    ("sign-any-name", "the authority signs for names that the node may not have"),
    ("retry-after-send", "a call whose answer did not come is sent again"),
    ("lose-call-on-disconnect", "a call whose connection ends is never told"),
    ("wrong-id", "an answer is taken as that of another call"),
    ("handle-twice", "a request is handed to its actor twice"),
    ("revive-tombstone", "an older start of a node is believed after a newer one or its end"),
    ("no-local-health", "a node that was paused does not notice, and declares others dead at once"),
    ("suspect-is-dead", "a member is declared dead as soon as it is suspect"),
    ("forget-refute", "a node does not answer a suspicion about itself"),
    ("ignore-late-heartbeats", "a replica does not probe a worker whose heartbeats have stopped"),
    ("isolated-replica-suspects", "a replica that is cut off suspects its workers"),
    ("bounded-beside-old-nodes", "workers keep bounded views beside a node that needs them to gossip"),
];
