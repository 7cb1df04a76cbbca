//! The cache of upstream responses. Expired entries are kept for the time when no server answers.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use hickory_proto::op::Message;
use hickory_proto::rr::{RData, Record};
use tokio::time::Instant;

use super::exchange::UpstreamQuery;

/// Maximum TTL of forwarded records in seconds, as with `cache 30` in the Corefile of kubeadm and k3s.
const MAX_TTL: u32 = 30;
/// How long after its expiry a response may be served (RFC 8767).
const MAX_STALE: Duration = Duration::from_hours(24);
/// The size budget per entry. A pod can query a server that makes every response as large as possible.
const MAX_AVERAGE_BYTES: usize = 256;
const MAX_RESPONSE_BYTES: usize = 64 << 10;
const TRUNCATED_FLAG: u8 = 0b10;

/// Everything in a query that affects the response.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct CacheKey {
    /// In lower case.
    name: String,
    record_type: u16,
    dnssec_ok: bool,
    checking_disabled: bool,
}

struct Entry {
    message: Message,
    stored: Instant,
    lifetime: Duration,
    wire_bytes: usize,
}

/// Responses by query. The oldest entry is evicted first.
pub struct AnswerCache {
    capacity: usize,
    wire_bytes: usize,
    entries: BTreeMap<CacheKey, Entry>,
    order: VecDeque<CacheKey>,
}

/// How old a response may be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Age {
    /// Within its TTL.
    Fresh,
    /// Expired too.
    Any,
}

impl CacheKey {
    /// The key of a query.
    pub fn of(query: &UpstreamQuery) -> Self {
        Self {
            name: query.question.name.to_ascii().to_ascii_lowercase(),
            record_type: query.question.query_type.into(),
            dnssec_ok: query.dnssec_ok,
            checking_disabled: query.checking_disabled,
        }
    }
}

impl AnswerCache {
    /// An empty cache for at most `capacity` responses.
    pub fn new(capacity: usize) -> Self {
        Self { capacity, wire_bytes: 0, entries: BTreeMap::new(), order: VecDeque::new() }
    }

    /// A response with its remaining TTLs.
    pub fn get(&self, key: &CacheKey, now: Instant, age: Age) -> Option<Message> {
        let entry = self.entries.get(key)?;
        let elapsed = now.saturating_duration_since(entry.stored);
        let is_fresh = elapsed < entry.lifetime;
        if !is_fresh && (age == Age::Fresh || elapsed > entry.lifetime.saturating_add(MAX_STALE)) {
            return None;
        }
        let mut message = entry.message.clone();
        let seconds = u32::try_from(elapsed.as_secs()).unwrap_or(u32::MAX);
        for record in records_mut(&mut message) {
            record.ttl = if is_fresh { record.ttl.saturating_sub(seconds) } else { MAX_TTL };
        }
        Some(message)
    }

    /// Stores a response. One that may not be cached still replaces an older entry, which it proves outdated.
    pub fn put(&mut self, key: &CacheKey, message: &Message, now: Instant) {
        let lifetime = lifetime(message);
        if lifetime.is_zero() && !self.entries.contains_key(key) {
            return;
        }
        let wire_bytes = wire_bytes(message);
        self.wire_bytes += wire_bytes;
        match self.entries.insert(key.clone(), Entry { message: message.clone(), stored: now, lifetime, wire_bytes }) {
            Some(replaced) => self.wire_bytes -= replaced.wire_bytes,
            None => self.order.push_back(key.clone()),
        }
        let max_bytes = (self.capacity * MAX_AVERAGE_BYTES).max(MAX_RESPONSE_BYTES);
        while self.entries.len() > self.capacity || self.wire_bytes > max_bytes {
            let Some(oldest) = self.order.pop_front() else { return };
            self.wire_bytes -= self.entries.remove(&oldest).map_or(0, |entry| entry.wire_bytes);
        }
    }
}

/// Lowers all TTLs to [`MAX_TTL`].
pub fn limit_ttls(message: &mut Message) {
    for record in records_mut(message) {
        record.ttl = record.ttl.min(MAX_TTL);
    }
}

/// The encoder omits records that do not fit, so a truncated result counts as the maximum.
fn wire_bytes(message: &Message) -> usize {
    let is_complete = |encoded: &Vec<u8>| encoded.get(2).is_some_and(|flags| flags & TRUNCATED_FLAG == 0);
    message.to_vec().ok().filter(is_complete).map_or(MAX_RESPONSE_BYTES, |encoded| encoded.len())
}

fn records_mut(message: &mut Message) -> impl Iterator<Item = &mut Record> {
    message.answers.iter_mut().chain(&mut message.authorities).chain(&mut message.additionals)
}

/// The lowest TTL of the answers and of the SOA record of a negative response (RFC 2308).
fn lifetime(message: &Message) -> Duration {
    let negative_ttls = message.authorities.iter().filter_map(|record| match &record.data {
        RData::SOA(authority) => Some(authority.minimum.min(record.ttl)),
        _ => None,
    });
    let seconds = message.answers.iter().map(|record| record.ttl).chain(negative_ttls).min();
    Duration::from_secs(seconds.unwrap_or_default().into())
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::Name;
    use hickory_proto::rr::rdata::TXT;

    use super::*;

    #[test]
    fn large_responses_evict_by_size() {
        let mut response = Message::query();
        response.add_answer(Record::from_rdata(
            Name::root(),
            30,
            RData::TXT(TXT::try_new(std::iter::repeat_n([b'x'; 249], 240)).unwrap()),
        ));
        let key = |record_type| CacheKey { name: ".".into(), record_type, dnssec_ok: false, checking_disabled: false };
        let mut cache = AnswerCache::new(1000);
        let now = Instant::now();
        for record_type in [1, 2, 3, 4, 5, 6, 6, 6] {
            cache.put(&key(record_type), &response, now);
        }
        let kept: Vec<u16> = (1..=6).filter(|number| cache.get(&key(*number), now, Age::Fresh).is_some()).collect();
        assert_eq!(kept, [3, 4, 5, 6]);

        response.add_answer(response.answers[0].clone());
        assert_eq!(wire_bytes(&response), MAX_RESPONSE_BYTES);
    }
}
