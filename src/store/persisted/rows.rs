//! The rows of a state: one for each version that can still be read, and the head.
//!
//! A version's key is that of its object, NUL and its revision; so a start learns all that memory needs from the keys alone.
//! Versions up to the head's `compacted` are the objects then, the others are the history. No row is changed but for a new key.

use std::collections::BTreeMap;

use bytes::{Buf as _, BufMut as _, Bytes};
use serde::{Deserialize, Serialize};

use crate::dedup::Done;
use crate::encryption::{self, Keyring, entries};
use crate::mvcc::{Checkpoint, RetainedChange, StateHead};
use crate::record::Decoded;
use crate::table::{RowBody, RowChange};
use crate::{Change, ChangeKind, Error, Record, RecordHandle, disk_error};
use shoal_model::message_pack;
use shoal_model::{Epoch, ObjectKey, Revision};

/// First byte of the head's key, which no text begins with.
pub const HEAD: u8 = 0xff;
/// Bytes before a version's JSON: created, cause, place among the changes of its revision, splice, kind, whether it is encrypted.
const HEADER_BYTES: usize = 8 + 8 + 8 + 4 + 1 + 1;

#[derive(Serialize, Deserialize)]
struct HeadRow {
    applied: Revision,
    compacted: Revision,
    fences: BTreeMap<String, Epoch>,
    done: Vec<Done>,
    consensus: Bytes,
    objects: usize,
}

/// All rows that a checkpoint changes, the head last.
pub fn of_checkpoint(checkpoint: &Checkpoint, keys: Option<&Keyring>) -> Result<Vec<RowChange>, Error> {
    let written = (0..).zip(&checkpoint.written).map(|(place, change)| version(change, place, keys));
    let removed = checkpoint.removed.iter().map(|(object, at)| Ok(RowChange { key: key(object, *at), value: None }));
    written.chain(removed).chain([head(&checkpoint.head, checkpoint.objects)]).collect()
}

/// The head of a state that has so many `objects`.
pub fn head(head: &StateHead, objects: usize) -> Result<RowChange, Error> {
    let StateHead { applied, compacted, fences, done, consensus } = head.clone();
    let row = HeadRow { applied, compacted, fences, done, consensus: consensus.into(), objects };
    let value = rmp_serde::to_vec(&row).map_err(|_| Error::Invalid)?;
    Ok(RowChange::put([&[HEAD][..], &applied.0.to_be_bytes()].concat().into(), value.into()))
}

/// What [`head`] wrote.
pub fn read_head(value: &[u8]) -> Option<(StateHead, usize)> {
    let HeadRow { applied, compacted, fences, done, consensus, objects } = message_pack::decode(value).ok()?;
    Some((StateHead { applied, compacted, fences, done, consensus: consensus.into() }, objects))
}

/// The key of a version.
pub fn key(object: &ObjectKey, revision: Revision) -> Bytes {
    let mut key = object.encode();
    key.reserve_exact(9);
    key.put_u8(0);
    key.put_u64(revision.0);
    key.into()
}

/// What [`key`] wrote. Keys in order share most names with the `last` one.
pub fn read_key(key: &[u8], last: Option<&ObjectKey>) -> Option<(ObjectKey, Revision)> {
    let (object, revision) = key.split_last_chunk()?;
    let object = ObjectKey::decode(object.strip_suffix(&[0])?, last)?;
    Some((object, Revision(u64::from_be_bytes(*revision))))
}

/// A version; `place` orders the changes of one revision.
pub fn version(change: &RetainedChange, place: u64, keys: Option<&Keyring>) -> Result<RowChange, Error> {
    let record = &change.record;
    let keys = keys.filter(|_| encryption::covers(&record.key().resource));
    let body = match (keys, record) {
        (Some(keys), _) => {
            let encrypted = keys.encrypt(record.key(), &record.record().value).map_err(|error| disk_error(&error))?;
            RowBody::Whole(encrypted.into())
        }
        (None, RecordHandle::Whole(record)) => RowBody::Whole(record.value.clone()),
        (None, RecordHandle::Packed(packed)) => RowBody::Packed(packed.clone()),
    };
    let (created, splice) = record.created_and_splice();
    let mut header = Vec::with_capacity(HEADER_BYTES);
    [created.0, change.cause, place].into_iter().for_each(|number| header.put_u64(number));
    header.put_u32(splice);
    header.put_slice(&[change.kind as u8, u8::from(keys.is_some())]);
    Ok(RowChange { key: key(record.key(), record.modified()), value: Some((header.into(), body)) })
}

/// What [`version`] wrote, or what is wrong with it.
pub fn read_version(
    (key, at): (&ObjectKey, Revision),
    mut value: Bytes,
    keys: Option<&Keyring>,
) -> Result<(Change, u64), &'static str> {
    if value.len() < HEADER_BYTES {
        return Err("a row is too short");
    }
    let (created, cause, place, splice) =
        (Revision(value.get_u64()), value.get_u64(), value.get_u64(), value.get_u32());
    let kind = ChangeKind::of(value.get_u8()).ok_or("unknown change type")?;
    if value.get_u8() != 0 {
        value = keys.and_then(|keys| keys.decrypt(key, &value)).ok_or(entries::NO_KEY)?.into();
    }
    let record = Record { key: key.clone(), created, modified: at, value, splice, decoded: Decoded::default() };
    Ok((Change { kind, record: record.into(), previous: None, cause, at }, place))
}
