//! A whole state as bytes, on its way to another replica: checksummed frames, so that writing, reading and sending it need little memory. `item` what is in them.

mod item;

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use rmp_serde::decode::Error as DecodeError;
use serde::Deserialize as _;

use self::item::{Item, Names, Row};
use crate::dedup::Done;
use crate::encryption::{Keyring, entries};
use crate::mvcc::StateHead;
use crate::{Change, ChangeKind, Error, Record};
use shoal_model::message_pack;
use shoal_model::{Epoch, Revision};

/// A frame is closed once it holds this many bytes.
pub const FRAME_BYTES: usize = 256 * 1024;
/// Bound on a frame when reading: the largest object and what fits before it.
const FRAME_MAX: usize = 64 * 1024 * 1024;
/// Length and checksum before each frame.
const PREFIX: usize = 8;
/// Format that this build writes; it reads older ones too. 2 added the tickets, in 3 Secrets are encrypted.
pub const VERSION: u32 = 3;
/// The format without keys, as images travel between replicas.
const PLAIN: u32 = 2;

/// Why bytes are no whole image.
pub type Unreadable = &'static str;

/// Writes an image frame by frame, so that whoever sends it holds one frame and not all of them.
pub struct Encoder<I> {
    head: std::vec::IntoIter<Item<'static>>,
    compacted: Revision,
    versions: I,
    /// Items written.
    items: u64,
    ended: bool,
    keys: Option<Arc<Keyring>>,
}

impl<I: Iterator<Item = Result<Change, Error>>> Encoder<I> {
    /// `versions` are the objects before the history in key order, then that. With `keys` the Secrets are encrypted.
    pub fn new(head: &StateHead, versions: I, keys: Option<Arc<Keyring>>) -> Self {
        let (applied, compacted, consensus) = (head.applied.0, head.compacted.0, head.consensus.clone().into());
        let first = Item::Head { version: if keys.is_some() { VERSION } else { PLAIN }, applied, compacted, consensus };
        let fences = head.fences.iter().map(|(actor, epoch)| Item::Fence { actor: actor.clone(), epoch: epoch.0 });
        let done = |Done { revision, session, sequence, refusal }| Item::Done {
            revision: revision.0,
            session,
            sequence,
            refusal,
        };
        let items: Vec<_> = [first].into_iter().chain(fences).chain(head.done.iter().cloned().map(done)).collect();
        Self { head: items.into_iter(), compacted: head.compacted, versions, items: 0, ended: false, keys }
    }

    /// The next frame: [`FRAME_BYTES`] and at most one object more; `None` behind the last.
    ///
    /// # Errors
    /// Where a version cannot be read or encoded.
    pub fn next_frame(&mut self) -> io::Result<Option<Vec<u8>>> {
        if self.ended {
            return Ok(None);
        }
        let mut frame = vec![0; PREFIX];
        while frame.len() < FRAME_BYTES && !self.ended {
            if let Some(item) = self.head.next() {
                write(&mut frame, &item)?;
            } else if let Some(change) = self.versions.next() {
                self.write_version(&mut frame, &change.map_err(io::Error::other)?)?;
            } else {
                self.ended = true;
                write(&mut frame, &Item::End { items: self.items })?;
            }
            self.items += 1;
        }
        seal(&mut frame)?;
        Ok(Some(frame))
    }

    fn write_version(&self, frame: &mut Vec<u8>, change: &Change) -> io::Result<()> {
        let mut row = Row::of(&change.record);
        let encrypted = row.secret().zip(self.keys.as_ref()).map(|(key, keys)| keys.encrypt(&key, row.value.0));
        let encrypted = encrypted.transpose()?;
        row.value.0 = encrypted.as_deref().unwrap_or(row.value.0);
        let (kind, cause) = (change.kind as u8, change.cause);
        write(frame, &if change.at <= self.compacted { Item::Base(row) } else { Item::Change { kind, row, cause } })
    }
}

fn write(frame: &mut Vec<u8>, item: &Item<'_>) -> io::Result<()> {
    rmp_serde::encode::write(frame, item).map_err(io::Error::other)
}

/// Puts length and checksum before the body.
fn seal(frame: &mut [u8]) -> io::Result<()> {
    let body = frame.get(PREFIX..).unwrap_or_default();
    let len = u32::try_from(body.len()).map_err(io::Error::other)?;
    let mut prefix = len.to_le_bytes().to_vec();
    prefix.extend_from_slice(&crc32fast::hash(body).to_le_bytes());
    if let Some(field) = frame.get_mut(..PREFIX) {
        field.copy_from_slice(&prefix);
    }
    Ok(())
}

/// Reads an image from parts cut anywhere. Holds at most one frame.
#[derive(Default)]
pub struct Decoder {
    rest: Vec<u8>,
    head: StateHead,
    names: Names,
    items: u64,
    whole: bool,
    keys: Option<Arc<Keyring>>,
    encrypted: bool,
}

impl Decoder {
    /// For an image whose Secrets may be encrypted with `keys`.
    pub fn new(keys: Option<Arc<Keyring>>) -> Self {
        Self { keys, ..Self::default() }
    }

    /// Takes in the next part; gives the versions that are whole with it.
    ///
    /// # Errors
    /// [`Unreadable`].
    pub fn push(&mut self, part: &[u8]) -> Result<Vec<Change>, Unreadable> {
        let mut rest = std::mem::take(&mut self.rest);
        rest.extend_from_slice(part);
        let (mut at, mut versions) = (0, Vec::new());
        while let Some(body) = frame_at(&rest, at)? {
            self.take_frame(body, &mut versions)?;
            at += PREFIX + body.len();
        }
        rest.drain(..at);
        self.rest = rest;
        Ok(versions)
    }

    /// The head, where all of the image has come.
    ///
    /// # Errors
    /// [`Unreadable`].
    pub fn finish(self) -> Result<StateHead, Unreadable> {
        if self.whole { Ok(self.head) } else { Err("the data is truncated") }
    }

    fn take_frame(&mut self, body: &[u8], versions: &mut Vec<Change>) -> Result<(), Unreadable> {
        let mut items = message_pack::deserializer(body);
        while !self.whole {
            let item = match Item::deserialize(&mut items) {
                Ok(item) => item,
                // The end; were it within an item, the count at the end of the image would tell.
                Err(DecodeError::InvalidMarkerRead(error)) if error.kind() == io::ErrorKind::UnexpectedEof => break,
                Err(_) => return Err("an item cannot be decoded"),
            };
            self.encrypted |= matches!(item, Item::Head { version, .. } if version > PLAIN);
            match item {
                Item::End { items } if items == self.items => self.whole = true,
                Item::End { .. } => return Err("items are missing"),
                Item::Base(row) if self.items > 0 => versions.push(Change::existing(self.record(row)?)),
                Item::Change { kind, row, cause } if self.items > 0 => {
                    let (kind, record) = (ChangeKind::of(kind).ok_or("unknown change type")?, self.record(row)?);
                    versions.push(Change { at: record.modified, kind, record, previous: None, cause });
                }
                other => describe(&mut self.head, other, self.items)?,
            }
            self.items += 1;
        }
        Ok(())
    }

    fn record(&mut self, row: Row<'_>) -> Result<Arc<Record>, Unreadable> {
        let value = match row.secret().filter(|_| self.encrypted) {
            Some(key) => {
                self.keys.as_ref().and_then(|keys| keys.decrypt(&key, row.value.0)).ok_or(entries::NO_KEY)?.into()
            }
            None => Bytes::copy_from_slice(row.value.0),
        };
        Ok(Arc::new(row.record(value, &mut self.names)))
    }
}

/// The body of the frame at `at`; `None` where not all of it is there.
fn frame_at(bytes: &[u8], at: usize) -> Result<Option<&[u8]>, Unreadable> {
    let Some([a, b, c, d, crc @ ..]) = bytes.get(at..).and_then(|rest| rest.first_chunk::<PREFIX>()) else {
        return Ok(None);
    };
    let len = u32::from_le_bytes([*a, *b, *c, *d]) as usize;
    if len == 0 || len > FRAME_MAX {
        return Err("invalid frame length");
    }
    let Some(body) = bytes.get(at + PREFIX..at + PREFIX + len) else { return Ok(None) };
    let sound = crc32fast::hash(body) == u32::from_le_bytes(*crc);
    if sound { Ok(Some(body)) } else { Err("checksum mismatch") }
}

/// Takes in what is no record.
fn describe(image: &mut StateHead, item: Item<'_>, nth: u64) -> Result<(), Unreadable> {
    match item {
        Item::Head { version, applied, compacted, consensus } if nth == 0 => {
            if !(1..=VERSION).contains(&version) {
                return Err("it was written by a newer version of shoal");
            }
            image.applied = Revision(applied);
            image.compacted = Revision(compacted);
            image.consensus = consensus.to_vec();
        }
        _ if nth == 0 => return Err("the header is missing"),
        Item::Fence { actor, epoch } => {
            image.fences.insert(actor, Epoch(epoch));
        }
        Item::Done { revision, session, sequence, refusal } => {
            image.done.push(Done { revision: Revision(revision), session, sequence, refusal });
        }
        Item::Head { .. } | Item::End { .. } | Item::Base(_) | Item::Change { .. } => {
            return Err("an item is out of order");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::Refusal;

    fn read(bytes: &[u8]) -> Result<StateHead, Unreadable> {
        let mut decoder = Decoder::default();
        decoder.push(bytes)?;
        decoder.finish()
    }

    fn of_version(version: u32) -> Vec<u8> {
        let mut frame = vec![0; PREFIX];
        let head = Item::Head { version, applied: 9, compacted: 3, consensus: Bytes::from_static(b"c") };
        for item in [head, Item::Fence { actor: "a".into(), epoch: 4 }, Item::End { items: 2 }] {
            rmp_serde::encode::write(&mut frame, &item).unwrap();
        }
        seal(&mut frame).unwrap();
        frame
    }

    #[test]
    fn images_of_older_versions_are_read_and_newer_ones_refused() {
        for version in 1..=VERSION {
            let image = read(&of_version(version)).unwrap();
            assert_eq!((image.applied, image.compacted, image.fences.len()), (Revision(9), Revision(3), 1));
            assert!(image.done.is_empty());
        }
        assert!(matches!(read(&of_version(VERSION + 1)), Err(why) if why.contains("newer")));
    }

    #[test]
    fn tickets_come_back_from_an_image_in_few_bytes() {
        let key = shoal_model::ObjectKey::new(shoal_model::ResourceId::new("", "pods"), "a", "b");
        let refusal = Refusal::Conflict { key, actual: None };
        let done = |n: u64| Done {
            revision: Revision(1_000_000 + n),
            session: u64::MAX - n % 3,
            sequence: 500_000 + n,
            refusal: (n == 7).then(|| Box::new(refusal.clone())),
        };
        let image =
            StateHead { applied: Revision(2_000_000), done: (0..1000).map(done).collect(), ..StateHead::default() };
        let bytes = Encoder::new(&image, std::iter::empty(), None).next_frame().unwrap().unwrap();
        assert_eq!(read(&bytes).unwrap().done, image.done);
        assert!(bytes.len() < 30_000, "{}", bytes.len());
    }
}
