//! Passes the result of the write path's check of an object to the first reader of the committed record.
//!
//! That reader would otherwise decode and check the text that the write path has just encoded. An entry applies only to a
//! record with the same key and the same bytes, so all stores of a process can share the table, and a lost entry costs only time.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;

use shoal_kube::object::CheckedHead;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_store::Record;

/// Maximum size of the JSON in the table. It fills only if the cache lags, or with writes that were cancelled.
const MAX_BYTES: usize = 4 << 20;
/// The memory of an entry besides its JSON.
const ENTRY_BYTES: usize = 1 << 10;

static TABLE: Mutex<Table> = Mutex::new(Table::EMPTY);

/// A version that is about to be committed.
pub struct CheckedVersion {
    /// The JSON without the digits of its revision.
    pub json: Bytes,
    /// The offset of those digits.
    pub splice: u32,
    pub head: CheckedHead,
}

struct Table {
    versions: BTreeMap<ObjectKey, Box<CheckedVersion>>,
    bytes: usize,
}

impl CheckedVersion {
    /// Offers this to the reader of the next version of `key`.
    pub fn announce(self: Box<Self>, key: &ObjectKey) {
        TABLE.lock().insert(key, self);
    }

    /// Removes the entry of a write that has failed.
    pub fn withdraw(key: &ObjectKey) {
        TABLE.lock().remove(key);
    }

    /// Whether `record` has passed the check.
    pub(crate) fn is_announced(record: &Record) -> bool {
        TABLE.lock().confirm(record)
    }

    /// Removes and returns the result for `record`.
    pub(crate) fn take(record: &Record) -> Option<CheckedHead> {
        let mut table = TABLE.lock();
        if !table.confirm(record) {
            return None;
        }
        table.remove(&record.key).map(|version| version.head)
    }

    fn is_text(&self, json: &[u8]) -> bool {
        let parts = self.json.split_at_checked(self.splice as usize);
        let digits = parts.and_then(|(before, after)| json.strip_prefix(before)?.strip_suffix(after));
        digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_digit))
    }

    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.json.len()
    }
}

impl Table {
    const EMPTY: Self = Self { versions: BTreeMap::new(), bytes: 0 };

    /// Whether `record` has an entry. If so, its facts are set, so that a concurrent reader finds either them or the entry.
    fn confirm(&self, record: &Record) -> bool {
        let version = self.versions.get(&record.key).filter(|version| version.is_text(&record.value));
        let Some(version) = version else { return false };
        if record.key.is(id::PODS) {
            record.decoded.set_node_name(version.head.node_name());
        }
        record.decoded.set(true);
        true
    }

    fn insert(&mut self, key: &ObjectKey, version: Box<CheckedVersion>) {
        if self.bytes + version.bytes() > MAX_BYTES {
            *self = Self::EMPTY;
        }
        self.bytes += version.bytes();
        self.bytes -= self.versions.insert(key.clone(), version).map_or(0, |replaced| replaced.bytes());
    }

    fn remove(&mut self, key: &ObjectKey) -> Option<Box<CheckedVersion>> {
        let version = self.versions.remove(key)?;
        self.bytes -= version.bytes();
        Some(version)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use shoal_model::Revision;

    fn key(name: &str) -> ObjectKey {
        ObjectKey::new(id::PODS, "default", name)
    }

    fn version() -> Box<CheckedVersion> {
        let head = CheckedHead::of("pods", &json!({ "metadata": {} }), None).unwrap();
        Box::new(CheckedVersion { json: "<>".into(), splice: 1, head })
    }

    #[test]
    fn checked_version_applies_only_to_its_key_and_bytes() {
        let mut table = Table::EMPTY;
        table.insert(&key("a"), version());
        for (name, json, expected) in
            [("a", "<17>", true), ("b", "<17>", false), ("a", "<1\"7>", false), ("a", "<17]", false), ("a", "<", false)]
        {
            assert_eq!(table.confirm(&Record::copied(key(name), Revision(17), json.into())), expected, "{name} {json}");
        }
    }

    #[test]
    fn checked_versions_are_bounded() {
        let mut table = Table::EMPTY;
        for number in 0..20_000 {
            table.insert(&key(&(number / 2).to_string()), version());
            assert!(table.bytes <= MAX_BYTES);
        }
        assert_eq!(table.bytes, table.versions.len() * version().bytes());
    }
}
