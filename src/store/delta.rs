//! JSON stored as its differences from a similar text, the base.
//!
//! The pods of one template differ in a few short values, such as names, times and addresses. The encoder follows both
//! texts, and after each difference searches the base for the next quoted text of the JSON. It builds no index, and the
//! number of its searches is limited. Deltas exist only in memory.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use memchr::{memchr, memmem};
use parking_lot::Mutex;

/// A shorter text would save little. The upper limit is that of the offsets in a [`Step`].
const SIZES: std::ops::RangeInclusive<usize> = 1024..=u16::MAX as usize;
/// A delta has at most this fraction of the text's size. A text that differs more becomes a base itself.
const MAX_FRACTION: usize = 4;
/// No further base is tried after a delta of at most this fraction.
const GOOD_FRACTION: usize = 8;
/// Bytes that must be equal for the texts to count as aligned again.
const ANCHOR_BYTES: usize = 12;
/// Searches of one base for one text.
const MAX_SEARCHES: usize = 64;
/// The encoded size of a [`Step`] without its literal.
const STEP_BYTES: usize = 6;

/// A text as a delta.
#[derive(Debug)]
pub struct Delta {
    base: Bytes,
    steps: Box<[u8]>,
    size: usize,
    /// The decoded text while any reader holds it. Concurrent readers thus need one copy together.
    decoded: Mutex<Weak<Vec<u8>>>,
}

/// A range of the base, followed by bytes that the base lacks.
struct Step<'a> {
    start: usize,
    length: usize,
    literal: &'a [u8],
}

struct SharedText(Arc<Vec<u8>>);

impl Delta {
    /// Encodes `text` against the best of `bases`; `None` if none is similar enough.
    pub fn encode<'a>(text: &[u8], bases: impl Iterator<Item = &'a Bytes>) -> Option<Self> {
        if !SIZES.contains(&text.len()) {
            return None;
        }
        let mut best: Option<(&Bytes, Vec<u8>)> = None;
        let mut tried = None;
        // A delta keeps its base in memory, so a much larger one could cost more than it saves.
        // A text that has grown much, as by a pod's first status, becomes the base for the replicas that follow it.
        let lengths = text.len() - text.len() / GOOD_FRACTION..=2 * text.len();
        for base in bases.filter(|base| SIZES.contains(&base.len()) && lengths.contains(&base.len())) {
            let limit = best.as_ref().map_or(text.len() / MAX_FRACTION, |(_, steps)| steps.len());
            if best.is_some() && limit <= text.len() / GOOD_FRACTION {
                break;
            }
            if tried.replace(base.as_ptr()) != Some(base.as_ptr()) {
                best = steps_between(base, text, limit).map(|steps| (base, steps)).or(best);
            }
        }
        let (base, steps) = best?;
        Some(Self { base: base.clone(), steps: steps.as_slice().into(), size: text.len(), decoded: Mutex::default() })
    }

    /// The text that this one is encoded against.
    pub fn base(&self) -> &Bytes {
        &self.base
    }

    /// The length of the text, in bytes.
    pub fn size(&self) -> usize {
        self.size
    }

    /// The text. Its address stays the same for as long as an earlier result is held.
    pub fn decode(&self) -> Bytes {
        let mut decoded = self.decoded.lock();
        let text = decoded.upgrade().unwrap_or_else(|| {
            let mut text = Vec::with_capacity(self.size);
            self.append_to(&mut text);
            let text = Arc::new(text);
            *decoded = Arc::downgrade(&text);
            text
        });
        Bytes::from_owner(SharedText(text))
    }

    /// Appends the text to `out`.
    pub fn append_to(&self, out: &mut Vec<u8>) {
        let mut rest = &*self.steps;
        while let Some((step, after)) = Step::read(rest) {
            out.extend_from_slice(self.base.get(step.start..step.start + step.length).unwrap_or_default());
            out.extend_from_slice(step.literal);
            rest = after;
        }
    }
}

impl<'a> Step<'a> {
    fn write(&self, out: &mut Vec<u8>) -> Option<()> {
        for number in [self.start, self.length, self.literal.len()] {
            out.extend_from_slice(&u16::try_from(number).ok()?.to_le_bytes());
        }
        out.extend_from_slice(self.literal);
        Some(())
    }

    fn read(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (&[a, b, c, d, e, f], rest) = bytes.split_first_chunk::<STEP_BYTES>()?;
        let [start, length, literal] = [[a, b], [c, d], [e, f]].map(|pair| usize::from(u16::from_le_bytes(pair)));
        let (literal, rest) = rest.split_at_checked(literal)?;
        Some((Self { start, length, literal }, rest))
    }
}

impl AsRef<[u8]> for SharedText {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// The encoded steps that produce `text` from `base`; `None` if they take more than `limit` bytes.
fn steps_between(base: &[u8], mut text: &[u8], limit: usize) -> Option<Vec<u8>> {
    let mut steps = Vec::with_capacity(limit);
    let mut searches = MAX_SEARCHES;
    let mut start = 0;
    while !text.is_empty() {
        let length = common_prefix(base.get(start..)?, text);
        let base_rest = base.get(start + length..)?;
        let text_rest = text.get(length..)?;
        let room = limit.checked_sub(steps.len() + STEP_BYTES)?;
        let (in_base, in_text) = realign(base_rest, text_rest, room, &mut searches).unwrap_or((0, text_rest.len()));
        let (literal, after) = text_rest.split_at_checked(in_text).filter(|(literal, _)| literal.len() <= room)?;
        Step { start, length, literal }.write(&mut steps)?;
        start += length + in_base;
        text = after;
    }
    Some(steps)
}

/// The offsets in `base` and `text` at which they are equal again. The search ends soon after `room` bytes of the text.
fn realign(base: &[u8], text: &[u8], room: usize, searches: &mut usize) -> Option<(usize, usize)> {
    // Steps only move forward. After a longer skip, the rest of the base could not cover enough of the text. This also
    // rejects most false matches, such as that of an inserted timestamp with a later one.
    let max_skip = (base.len() + room).checked_sub(text.len())?;
    let mut from = 0;
    while from <= room {
        let quote = from + memchr(b'"', text.get(from..)?)?;
        let anchor = text.get(quote..quote + ANCHOR_BYTES)?;
        *searches = searches.checked_sub(1)?;
        // Usually only a value differs, and the anchor follows its end in the base too.
        let next = memchr(b'"', base).filter(|at| base.get(*at..).is_some_and(|rest| rest.starts_with(anchor)));
        let window = base.get(..max_skip + quote + ANCHOR_BYTES).unwrap_or(base);
        if let Some(found) = next.or_else(|| memmem::find(window, anchor)) {
            let before = base.get(..found)?.iter().rev().zip(text.get(..quote)?.iter().rev());
            let equal = before.take_while(|(one, other)| one == other).count();
            return Some((found - equal, quote - equal));
        }
        // Growing strides cross a long insertion in few searches. The scan backwards recovers an overshoot.
        from = quote + 1 + quote / 4;
    }
    None
}

fn common_prefix(one: &[u8], other: &[u8]) -> usize {
    const BLOCK: usize = 32;
    let blocks = one.as_chunks::<BLOCK>().0.iter().zip(other.as_chunks::<BLOCK>().0);
    let whole = blocks.take_while(|(one, other)| one == other).count() * BLOCK;
    let rest = one.iter().skip(whole).zip(other.iter().skip(whole));
    whole + rest.take_while(|(one, other)| one == other).count()
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use shoal_world::entropy::Rng;

    fn pod(name: &str, status: &str) -> Bytes {
        let env: Vec<_> = (0..60).map(|nth| format!(r#"{{"name":"SETTING_{nth}","value":"number {nth}"}}"#)).collect();
        let spec = format!(r#"{{"containers":[{{"env":[{}]}}],"hostname":"{name}"}}"#, env.join(","));
        format!(r#"{{"metadata":{{"name":"{name}","namespace":"default"}},"spec":{spec},"status":{{{status}}}}}"#)
            .into()
    }

    #[test]
    fn delta_of_a_replica_holds_little_more_than_its_own_values() {
        let text = pod("web-12345", r#""phase":"Running""#);
        let delta = Delta::encode(&text, [pod("web-a", "")].iter()).unwrap();
        assert_eq!((delta.decode(), delta.size()), (text.clone(), text.len()));
        assert!(delta.steps.len() < 60, "{}", delta.steps.len());
    }

    #[test]
    fn delta_uses_the_most_similar_base_or_none() {
        let status = format!(r#""message":"{}""#, "long ".repeat(100));
        let bases = [Bytes::from(vec![b'"'; 2500]), pod("a", ""), pod("b", &status)];
        let text = pod("c", &status);
        assert_eq!(Delta::encode(&text, bases.iter()).unwrap().base(), &bases[2]);
        assert!(Delta::encode(&text, bases[..2].iter()).is_none());
    }

    #[test]
    fn delta_shares_the_decoded_text_only_while_it_is_held() {
        let delta = Delta::encode(&pod("b", ""), [pod("a", "")].iter()).unwrap();
        let held = delta.decode();
        assert_eq!(delta.decode().as_ptr(), held.as_ptr());
        drop(held);
        assert_eq!(delta.decoded.lock().strong_count(), 0);
    }

    #[test]
    fn delta_ignores_a_distant_match_of_inserted_text() {
        let time = r#""time":"2026-01-01T00:00:00Z""#;
        let base = pod("a", time);
        let text = [b"{".as_slice(), time.as_bytes(), b",".as_slice(), &base[1..]].concat();
        let delta = Delta::encode(&text, [&base].into_iter()).unwrap();
        assert_eq!(delta.decode(), text);
        assert!(delta.steps.len() < 60, "{}", delta.steps.len());
    }

    #[test]
    fn delta_restores_randomly_edited_texts() {
        let base = pod("a", "");
        let mut encoded = 0;
        for seed in 0..2000 {
            let mut rng = Rng::seed_from_u64(seed);
            let mut text = base.to_vec();
            for _ in 0..rng.random_range(0..8) {
                let start = rng.random_range(0..=text.len());
                let end = text.len().min(start + rng.random_range(0..80));
                let inserted: Vec<u8> = (0..rng.random_range(0..80)).map(|_| rng.random_range(b' '..b'0')).collect();
                text.splice(start..end, inserted);
            }
            if let Some(delta) = Delta::encode(&text, [&base].into_iter()) {
                assert_eq!(delta.decode(), text, "seed {seed}");
                encoded += 1;
            }
        }
        assert!(encoded > 1000, "{encoded}");
    }
}
