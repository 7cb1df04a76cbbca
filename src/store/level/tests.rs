//! Ties the encoding of log entries to feature levels.
//!
//! If a test here fails, an old replica would misread an entry. Do not change the fingerprint of a released level: add
//! a level, write the new form only from that level on, and add its samples and its fingerprint.

use std::collections::BTreeSet;

use openraft::{CommittedLeaderId, Entry, EntryPayload, Membership};
use serde::de::DeserializeOwned;

use super::{DISRUPT, NOT_TERMINATING, OWN, RESERVE};
use crate::dedup::TxnId;
use crate::raft::log_store::{decode, encode};
use crate::raft::{LogCommand, LogId, Peer, Types};
use crate::txn::{Disruption, Expect, Fence, Op, OpAction, Reservation, Txn};
use shoal_model::{Epoch, ObjectKey, ResourceId, Revision};

/// For each level from 0, the CRC-32 of one entry of each form that the log may hold.
const FINGERPRINTS: [u32; OWN as usize + 1] = [
    0x73f9_fc84,
    0xfde0_1de8,
    0xfde0_1de8,
    0xe345_52e9,
    0xcad8_c032,
    0xcad8_c032,
    0xde90_9b1b,
    0xde90_9b1b,
    0xde90_9b1b,
    0xde90_9b1b,
    0xde90_9b1b,
    0xde90_9b1b,
    0xde90_9b1b,
    0xde90_9b1b,
];

fn txn(expect: Expect, action: OpAction) -> Txn {
    let key = ObjectKey::new(ResourceId::new("apps", "deployments"), "shop", "web");
    Txn {
        ops: vec![Op { key, expect, action }],
        fence: Some(Fence { actor: "scheduler".into(), epoch: Epoch(4) }),
        cause: 5,
    }
}

/// One command of each form, with the level that introduced the form.
fn samples() -> Vec<(u32, LogCommand)> {
    let ticket = TxnId { session: 1, sequence: 2, since: Revision(3) };
    let once = |expect, action| LogCommand::Once(ticket, txn(expect, action));
    let reservation = Reservation { name: "pods".into(), amount: "1".into() };
    let disruption = Disruption { pod: "web-0".into(), time: "2026-01-02T03:04:05Z".into() };
    vec![
        (0, LogCommand::Txn(txn(Expect::Absent, OpAction::Put { value: "{}".into(), splice: 1 }))),
        (0, LogCommand::Txn(txn(Expect::Revision(Revision(6)), OpAction::Delete))),
        (0, LogCommand::Compact(Revision(7))),
        (0, once(Expect::Any, OpAction::Check)),
        (1, LogCommand::Level(1)),
        (NOT_TERMINATING, once(Expect::NotTerminating, OpAction::Check)),
        (RESERVE, once(Expect::Any, OpAction::Reserve(vec![reservation]))),
        (DISRUPT, once(Expect::Any, OpAction::Disrupt(disruption))),
    ]
}

fn fingerprint(level: u32) -> u32 {
    let membership = Membership::new(vec![BTreeSet::from([1])], std::collections::BTreeMap::from([(1, Peer::on("a"))]));
    let commands = samples().into_iter().filter(|(since, _)| *since <= level);
    let payloads = commands.map(|(_, command)| EntryPayload::Normal(command));
    let mut hasher = crc32fast::Hasher::new();
    for payload in [EntryPayload::Blank, EntryPayload::Membership(membership)].into_iter().chain(payloads) {
        let entry = Entry::<Types> { log_id: LogId::new(CommittedLeaderId::new(8, 1), 9), payload };
        let bytes = encode(&entry).unwrap();
        assert_eq!(encode(&decode::<Entry<Types>>(&bytes).unwrap()).unwrap(), bytes);
        hasher.update(&bytes);
    }
    hasher.finalize()
}

/// The names of an enum's variants, from serde's error for an unknown one.
fn variants<T: DeserializeOwned>() -> Vec<String> {
    let error = serde_json::from_str::<T>("\"?\"").err().unwrap().to_string();
    error.split('`').skip(3).step_by(2).map(str::to_owned).collect()
}

#[test]
fn log_encoding_matches_the_fingerprint_of_each_level() {
    assert_eq!((0..=OWN).map(fingerprint).collect::<Vec<_>>(), FINGERPRINTS);
}

#[test]
fn every_log_variant_has_a_level() {
    let sampled = serde_json::to_string(&samples()).unwrap();
    for names in [variants::<LogCommand>(), variants::<Expect>(), variants::<OpAction>()] {
        assert!(names.len() >= 4, "{names:?}");
        for name in names {
            assert!(sampled.contains(&format!("\"{name}\"")), "{name} has no sample");
        }
    }
}
