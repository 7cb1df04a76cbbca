//! Datagrams of membership as bytes. A reader takes any bytes: it fails, but never panics nor takes more memory than
//! the datagram's length.
//!
//! The first byte says what it is: foca's own gossip, or one of the frames here. The sender's name is not in a frame,
//! it comes from its certificate.

use bytes::{BufMut, Bytes};

use super::roster::{MemberInfo, MemberRecord, MemberState, generation_of, is_name};
use super::settings::{MAX_DATAGRAM, MAX_NAME};
use crate::member::{MAX_ADDRESSES, MAX_META_BYTES, Meta};
use shoal_model::message_pack;
use shoal_model::{NodeId, Timestamp};

/// First byte of a datagram that is foca's.
pub(super) const FOCA: u8 = 0;
/// First byte of [`DatagramBody::Summary`].
pub(super) const SUMMARY: u8 = 11;
/// The most datagrams of a bounded view. The most replicas fit, even with the largest metadata.
pub(super) const MAX_SUMMARY_PARTS: usize = 16;
/// Bytes behind the items of [`DatagramBody::Summary`].
pub(super) const SUMMARY_END: usize = 10;
/// Bytes behind the items of [`DatagramBody::Journal`].
pub(super) const JOURNAL_END: usize = 9;

/// A datagram of our own.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Frame<'a> {
    /// The sender's number and incarnation.
    pub number: u64,
    pub incarnation: u16,
    pub body: DatagramBody<'a>,
}

/// What a frame says. `number` and `incarnation` in here are what the asker knows of the asked.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum DatagramBody<'a> {
    /// Do you live? `suspected`: everybody is told that you may not. `origin`: who asks, where not the sender.
    Ping { check: u32, number: u64, incarnation: u16, suspected: bool, origin: Option<&'a str> },
    /// I live. `origin`: whom to pass it on to.
    Ack { check: u32, origin: Option<&'a str> },
    /// Ask `target` for me.
    Relay { check: u32, target: &'a str, number: u64, incarnation: u16, suspected: bool },
    /// I have asked it (in place of Lifeguard's nack).
    Receipt { check: u32 },
    /// It lives.
    Relayed { check: u32, target: &'a str, number: u64, incarnation: u16 },
    /// What do you know of names after `cursor` up to `end` (empty: all) beyond what has these digests?
    Ask { cursor: &'a str, end: &'a str, digests: Vec<u64> },
    /// That. There is more after `next` unless that is empty.
    Items { next: &'a str, items: Vec<Item<'a>> },
    /// What has your journal after this position? `own` is the asker. Older releases do not know this and the next.
    Follow { after: u32, own: Item<'a> },
    /// That, up to position `until`. `more`: it is the last datagram of an answer that is not the journal's end.
    Journal { after: u32, until: u32, more: bool, items: Vec<Item<'a>> },
    /// The worker `own` runs, and holds the bounded view with this digest. Release 0.1.0 knows neither this nor the next two.
    /// `lag_ms` is how late the worker's timer was.
    Heartbeat { digest: u64, wants_reply: bool, lag_ms: u8, own: Item<'a> },
    /// One of the `parts` of a bounded view. With no parts, it only acknowledges a heartbeat.
    Summary { digest: u64, part: u8, parts: u8, items: Vec<Item<'a>> },
    /// The recipient must return to a full view.
    Release,
}

/// What is known of a member.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Item<'a> {
    pub name: &'a str,
    pub number: u64,
    pub incarnation: u16,
    pub standing: MemberState,
    pub told: Option<MemberInfo>,
}

impl Item<'_> {
    /// The member as a record whose state began at `since`.
    pub(super) fn to_record(&self, since: Timestamp) -> MemberRecord {
        let Self { number, incarnation, standing, .. } = *self;
        let told = self.told.clone().map(Into::into);
        MemberRecord { number, incarnation, standing, told, since, ..MemberRecord::unheard(NodeId(self.name.into())) }
    }
}

/// Why bytes are not a datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("cannot decode the datagram")]
pub(super) struct MalformedDatagram;

/// Encodes what a node tells; `None` where it is larger than [`MAX_META_BYTES`].
pub(super) fn encode_meta(meta: &Meta) -> Option<Box<[u8]>> {
    if meta.addresses.len() > MAX_ADDRESSES {
        return None;
    }
    let bytes = rmp_serde::to_vec(meta).ok()?;
    (bytes.len() <= MAX_META_BYTES).then(|| bytes.into_boxed_slice())
}

fn decode_meta(bytes: &[u8]) -> Result<Meta, MalformedDatagram> {
    if bytes.len() > MAX_META_BYTES {
        return Err(MalformedDatagram);
    }
    let meta: Meta = message_pack::decode(bytes).map_err(|_| MalformedDatagram)?;
    // It is encoded anew to be passed on, and may have come in a shorter form.
    let fits =
        meta.addresses.len() <= MAX_ADDRESSES && (bytes.len() <= MAX_META_BYTES / 4 || encode_meta(&meta).is_some());
    if fits { Ok(meta) } else { Err(MalformedDatagram) }
}

fn put_text(out: &mut Vec<u8>, text: &str) {
    let text = text.get(..text.len().min(MAX_NAME)).unwrap_or_default();
    out.put_u8(u8::try_from(text.len()).unwrap_or(0));
    out.put_slice(text.as_bytes());
}

/// Appends an item that says what `record` says.
pub(super) fn put_item(out: &mut Vec<u8>, record: &MemberRecord) {
    put_text(out, &record.name.0);
    out.put_u64(record.number);
    out.put_u16(record.incarnation);
    out.put_u8(record.standing as u8);
    match record.current() {
        None => out.put_u8(0),
        Some(told) => {
            out.put_u8(1 + u8::from(told.left));
            out.put_u64(told.version);
            let bytes = encode_meta(&told.meta).unwrap_or_default();
            out.put_u16(u16::try_from(bytes.len()).unwrap_or(0));
            out.put_slice(&bytes);
        }
    }
}

pub(super) fn start(kind: u8, number: u64, incarnation: u16) -> Vec<u8> {
    let mut out = Vec::with_capacity(64);
    out.put_u8(kind);
    out.put_u64(number);
    out.put_u16(incarnation);
    out
}

impl Frame<'_> {
    /// The datagram. Those with items are encoded by `writers`.
    pub(super) fn encode(&self) -> Bytes {
        let begin = |kind| start(kind, self.number, self.incarnation);
        let out = match &self.body {
            DatagramBody::Ping { check, number, incarnation, suspected, origin } => {
                let mut out = begin(1);
                out.put_u32(*check);
                out.put_u64(*number);
                out.put_u16(*incarnation);
                out.put_u8(u8::from(*suspected));
                put_text(&mut out, origin.unwrap_or_default());
                out
            }
            DatagramBody::Ack { check, origin } => {
                let mut out = begin(2);
                out.put_u32(*check);
                put_text(&mut out, origin.unwrap_or_default());
                out
            }
            DatagramBody::Relay { check, target, number, incarnation, suspected } => {
                let mut out = begin(3);
                out.put_u32(*check);
                put_text(&mut out, target);
                out.put_u64(*number);
                out.put_u16(*incarnation);
                out.put_u8(u8::from(*suspected));
                out
            }
            DatagramBody::Receipt { check } => {
                let mut out = begin(4);
                out.put_u32(*check);
                out
            }
            DatagramBody::Relayed { check, target, number, incarnation } => {
                let mut out = begin(5);
                out.put_u32(*check);
                put_text(&mut out, target);
                out.put_u64(*number);
                out.put_u16(*incarnation);
                out
            }
            DatagramBody::Ask { cursor, end, digests } => end_ask(begin(6), cursor, end, digests),
            DatagramBody::Items { .. } => begin(7),
            DatagramBody::Follow { .. } => begin(8),
            DatagramBody::Journal { .. } => begin(9),
            DatagramBody::Heartbeat { .. } => begin(10),
            DatagramBody::Summary { digest, part, parts, .. } => end_summary(begin(SUMMARY), *digest, *part, *parts),
            DatagramBody::Release => begin(12),
        };
        out.into()
    }

    /// Reads a datagram that is not foca's.
    pub(super) fn decode(bytes: &[u8]) -> Result<Frame<'_>, MalformedDatagram> {
        if bytes.len() > MAX_DATAGRAM {
            return Err(MalformedDatagram);
        }
        let mut reader = Reader(bytes);
        let kind = reader.u8()?;
        let (number, incarnation) = (reader.u64()?, reader.u16()?);
        let body = reader.body(kind)?;
        reader.end()?;
        Ok(Frame { number, incarnation, body })
    }
}

pub(super) fn end_summary(mut out: Vec<u8>, digest: u64, part: u8, parts: u8) -> Vec<u8> {
    out.put_u64(digest);
    out.put_slice(&[part, parts]);
    out
}

fn end_ask(mut out: Vec<u8>, cursor: &str, end: &str, digests: &[u64]) -> Vec<u8> {
    put_text(&mut out, cursor);
    put_text(&mut out, end);
    digests.iter().for_each(|digest| out.put_u64(*digest));
    out
}

/// Reads one item that is the whole of `bytes`.
pub(super) fn read_item(bytes: &[u8]) -> Result<Item<'_>, MalformedDatagram> {
    let mut reader = Reader(bytes);
    let item = reader.item()?;
    reader.end()?;
    Ok(item)
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8], MalformedDatagram> {
        let (taken, rest) = self.0.split_at_checked(count).ok_or(MalformedDatagram)?;
        self.0 = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], MalformedDatagram> {
        self.take(N)?.try_into().map_err(|_| MalformedDatagram)
    }

    fn u8(&mut self) -> Result<u8, MalformedDatagram> {
        Ok(u8::from_be_bytes(self.array()?))
    }

    fn u16(&mut self) -> Result<u16, MalformedDatagram> {
        Ok(u16::from_be_bytes(self.array()?))
    }

    fn u32(&mut self) -> Result<u32, MalformedDatagram> {
        Ok(u32::from_be_bytes(self.array()?))
    }

    fn u64(&mut self) -> Result<u64, MalformedDatagram> {
        Ok(u64::from_be_bytes(self.array()?))
    }

    fn flag(&mut self) -> Result<bool, MalformedDatagram> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(MalformedDatagram),
        }
    }

    /// A name, or nothing.
    fn text(&mut self) -> Result<&'a str, MalformedDatagram> {
        let length = self.u8()?;
        let text = std::str::from_utf8(self.take(length.into())?).map_err(|_| MalformedDatagram)?;
        if text.is_empty() || is_name(text) { Ok(text) } else { Err(MalformedDatagram) }
    }

    fn name(&mut self) -> Result<&'a str, MalformedDatagram> {
        self.text().and_then(|text| if text.is_empty() { Err(MalformedDatagram) } else { Ok(text) })
    }

    fn origin(&mut self) -> Result<Option<&'a str>, MalformedDatagram> {
        Ok(Some(self.text()?).filter(|text| !text.is_empty()))
    }

    fn end(&self) -> Result<(), MalformedDatagram> {
        if self.0.is_empty() { Ok(()) } else { Err(MalformedDatagram) }
    }

    fn body(&mut self, kind: u8) -> Result<DatagramBody<'a>, MalformedDatagram> {
        Ok(match kind {
            1 => DatagramBody::Ping {
                check: self.u32()?,
                number: self.u64()?,
                incarnation: self.u16()?,
                suspected: self.flag()?,
                origin: self.origin()?,
            },
            2 => DatagramBody::Ack { check: self.u32()?, origin: self.origin()? },
            3 => DatagramBody::Relay {
                check: self.u32()?,
                target: self.name()?,
                number: self.u64()?,
                incarnation: self.u16()?,
                suspected: self.flag()?,
            },
            4 => DatagramBody::Receipt { check: self.u32()? },
            5 => DatagramBody::Relayed {
                check: self.u32()?,
                target: self.name()?,
                number: self.u64()?,
                incarnation: self.u16()?,
            },
            6 => DatagramBody::Ask { cursor: self.text()?, end: self.text()?, digests: self.digests()? },
            7 => self.items()?,
            8 => DatagramBody::Follow { after: self.u32()?, own: self.item()? },
            9 => self.journal()?,
            10 => DatagramBody::Heartbeat {
                digest: self.u64()?,
                wants_reply: self.flag()?,
                lag_ms: self.u8()?,
                own: self.item()?,
            },
            SUMMARY => self.summary()?,
            12 => DatagramBody::Release,
            _ => return Err(MalformedDatagram),
        })
    }

    fn digests(&mut self) -> Result<Vec<u64>, MalformedDatagram> {
        let mut digests = Vec::with_capacity(self.0.len() / 8);
        while !self.0.is_empty() {
            digests.push(self.u64()?);
        }
        Ok(digests)
    }

    fn items(&mut self) -> Result<DatagramBody<'a>, MalformedDatagram> {
        let (length, rest) = self.0.split_last().ok_or(MalformedDatagram)?;
        let at = rest.len().checked_sub(usize::from(*length)).ok_or(MalformedDatagram)?;
        let (items, next) = rest.split_at_checked(at).ok_or(MalformedDatagram)?;
        let next = std::str::from_utf8(next).map_err(|_| MalformedDatagram)?;
        if !next.is_empty() && !is_name(next) {
            return Err(MalformedDatagram);
        }
        self.0 = items;
        Ok(DatagramBody::Items { next, items: self.all_items()? })
    }

    fn journal(&mut self) -> Result<DatagramBody<'a>, MalformedDatagram> {
        let length = self.0.len().checked_sub(JOURNAL_END).ok_or(MalformedDatagram)?;
        let items = Reader(self.take(length)?).all_items()?;
        Ok(DatagramBody::Journal { after: self.u32()?, until: self.u32()?, more: self.flag()?, items })
    }

    fn summary(&mut self) -> Result<DatagramBody<'a>, MalformedDatagram> {
        let length = self.0.len().checked_sub(SUMMARY_END).ok_or(MalformedDatagram)?;
        let items = Reader(self.take(length)?).all_items()?;
        Ok(DatagramBody::Summary { digest: self.u64()?, part: self.u8()?, parts: self.u8()?, items })
    }

    fn all_items(&mut self) -> Result<Vec<Item<'a>>, MalformedDatagram> {
        let mut items = Vec::new();
        while !self.0.is_empty() {
            items.push(self.item()?);
        }
        Ok(items)
    }

    fn item(&mut self) -> Result<Item<'a>, MalformedDatagram> {
        let name = self.name()?;
        let (number, incarnation) = (self.u64()?, self.u16()?);
        let standing = match self.u8()? {
            0 => MemberState::Unheard,
            1 => MemberState::Alive,
            2 => MemberState::Suspect,
            3 => MemberState::Down,
            _ => return Err(MalformedDatagram),
        };
        let told = match self.u8()? {
            0 => None,
            flag @ (1 | 2) => {
                let version = self.u64()?;
                let length = self.u16()?;
                let bytes = self.take(length.into())?;
                let generation = generation_of(number);
                Some(MemberInfo { generation, version, left: flag == 2, meta: decode_meta(bytes)?.into() })
            }
            _ => return Err(MalformedDatagram),
        };
        Ok(Item { name, number, incarnation, standing, told })
    }
}
