//! Encodes the datagrams of `wire` that carry members.

use bytes::{BufMut, Bytes};

use super::roster::MemberRecord;
use super::settings::{MAX_DATAGRAM, MAX_NAME};
use super::wire::{JOURNAL_END, MAX_SUMMARY_PARTS, SUMMARY, SUMMARY_END, end_summary, put_item, start};

/// Writes `Body::Items` item by item, up to a datagram's size.
pub(super) struct ItemsWriter {
    out: Vec<u8>,
    room: usize,
    pub count: usize,
}

impl ItemsWriter {
    /// `next` as in `Body::Items` is written at the end; room for it is kept.
    pub(super) fn new(number: u64, incarnation: u16) -> Self {
        Self { out: start(7, number, incarnation), room: MAX_DATAGRAM - MAX_NAME - 1, count: 0 }
    }

    /// For `DatagramBody::Journal`.
    pub(super) fn journal(number: u64, incarnation: u16) -> Self {
        Self { out: start(9, number, incarnation), room: MAX_DATAGRAM - JOURNAL_END, count: 0 }
    }

    /// The datagram of [`ItemsWriter::journal`].
    pub(super) fn finish_journal(mut self, after: u32, until: u32, more: bool) -> Bytes {
        self.out.put_u32(after);
        self.out.put_u32(until);
        self.out.put_u8(u8::from(more));
        self.out.into()
    }

    /// Adds an item; false where there is no room.
    pub(super) fn add(&mut self, record: &MemberRecord) -> bool {
        let before = self.out.len();
        put_item(&mut self.out, record);
        let fits = self.out.len() <= self.room;
        if fits {
            self.count += 1;
        } else {
            self.out.truncate(before);
        }
        fits
    }

    /// The datagram.
    pub(super) fn finish(mut self, next: &str) -> Bytes {
        // The name stands at the end, its length last, so that items can be written before it is known.
        self.out.put_slice(next.as_bytes());
        self.out.put_u8(u8::try_from(next.len()).unwrap_or(0));
        self.out.into()
    }
}

/// The datagram `DatagramBody::Follow`.
pub(super) fn follow((number, incarnation): (u64, u16), after: u32, own: &MemberRecord) -> Bytes {
    let mut out = start(8, number, incarnation);
    out.put_u32(after);
    put_item(&mut out, own);
    out.into()
}

/// The datagram `DatagramBody::Heartbeat`.
pub(super) fn heartbeat(own: &MemberRecord, digest: u64, wants_reply: bool, lag_ms: u8) -> Bytes {
    let mut out = start(10, own.number, own.incarnation);
    out.put_u64(digest);
    out.put_slice(&[wants_reply.into(), lag_ms]);
    put_item(&mut out, own);
    out.into()
}

/// The datagrams `DatagramBody::Summary` of a view. Members beyond [`MAX_SUMMARY_PARTS`] are left out.
pub(super) fn summary(digest: u64, members: &[MemberRecord]) -> Vec<Bytes> {
    let (mut members, mut writers) = (members.iter().peekable(), Vec::new());
    while members.peek().is_some() && writers.len() < MAX_SUMMARY_PARTS {
        // The view lists its sender, so the header needs no identity.
        let mut writer = ItemsWriter { out: start(SUMMARY, 0, 0), room: MAX_DATAGRAM - SUMMARY_END, count: 0 };
        while members.next_if(|record| writer.add(record)).is_some() {}
        writers.push(writer);
    }
    let parts = u8::try_from(writers.len()).unwrap_or(u8::MAX);
    writers.into_iter().zip(0..).map(|(writer, part)| end_summary(writer.out, digest, part, parts).into()).collect()
}
