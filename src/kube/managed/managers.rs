//! The field managers of an object while it passes the write pipeline.

use bytes::Bytes;
use serde_json::Value;

use super::encoded::EncodedSteps;
use super::entries::{self, Entry, ManagerOperation, Writer, put_managers, take_managers};
use super::{own, stored, update};
use crate::json::{self, TooDeep};
use crate::object::managed_span::{BEGIN, END};
use crate::resource::Resource;
use crate::schema::is_time;

/// Holds the managers of one object, if they are *detached* from it. The default is attached: they are in
/// `metadata.managedFields`, and this holds nothing.
///
/// Both forms store the same bytes. Detached managers decode only the top-level parts that a write changes, and no stage
/// walks, copies or frees the rest.
#[derive(Debug, Clone, Default)]
pub struct Managers(Option<Vec<Entry>>);

impl Managers {
    /// The detached managers of an object that does not exist yet.
    pub fn detached() -> Self {
        Self(Some(Vec::new()))
    }

    /// Splits a stored object into the text without its span of managers, and those managers.
    /// `None` if the span is not as this release writes it.
    pub fn detach(json: &Bytes) -> Option<(Bytes, Self)> {
        let Some(begin) = memchr::memchr(b'\t', json) else { return Some((json.clone(), Self::detached())) };
        let (before, span) = json.split_at_checked(begin)?;
        let span = span.strip_prefix(BEGIN)?;
        let (list, after) = span.split_at_checked(memchr::memchr(b'\t', span)? + 1)?;
        let entries = stored::read(&json.slice_ref(list.strip_suffix(END)?))?;
        Some(([before, after].concat().into(), Self(Some(entries))))
    }

    pub fn is_detached(&self) -> bool {
        self.0.is_some()
    }

    /// Whether this holds no manager.
    pub fn is_empty(&self) -> bool {
        self.entries().is_empty()
    }

    /// Moves detached managers into `object`.
    pub fn attach(&mut self, object: &mut Value) {
        if let Some(entries) = self.0.take() {
            entries::put(object, entries);
        }
    }

    /// Like [`super::note_update`]. The scale subresource needs attached managers.
    pub fn note_update(&mut self, resource: &Resource, old: Option<&Value>, new: &mut Value, by: &Writer<'_>) {
        let Some(entries) = &mut self.0 else { return update::note_update(resource, old, new, by) };
        debug_assert_ne!(by.subresource, Some("scale"));
        if let Some(sent) = take_managers(new).filter(|_| by.subresource.is_none()) {
            // The canonical form of a time can be out of range. The check before encoding sees only attached managers.
            let has_valid_time = |entry: &Value| json::field(entry, "time").and_then(Value::as_str).is_none_or(is_time);
            if !json::list(&sent, "").iter().all(has_valid_time) {
                self.0 = None;
                put_managers(new, Some(sent));
                return update::note_update(resource, old, new, by);
            }
            *entries = entries::read(sent);
        }
        if old.is_none() && entries.is_empty() && by.is_named {
            let creator = entries::take(entries, &by.manager(ManagerOperation::Update));
            entries.push(Entry { time: by.now.rfc3339(), encoded: EncodedSteps::of_new(resource, new), ..creator });
        } else {
            update::record(resource, old, new, entries, by);
        }
        entries::settle(entries);
    }

    /// Like [`super::note_own`].
    pub fn note_own(&mut self, resource: &Resource, old: &Value, new: &mut Value, config: &Value, by: &Writer<'_>) {
        let Some(entries) = &mut self.0 else { return own::note_own(resource, old, new, config, by) };
        if let Some(change) = own::OwnChange::between(resource, old, new, config) {
            change.record(entries, by);
            entries::settle(entries);
        }
    }

    /// Whether both hold the same managers with the same fields, at whatever times.
    pub fn has_same_fields(&self, other: &Self) -> bool {
        fn without_times(entries: &[Entry]) -> Result<Vec<(&entries::Manager, Vec<u8>)>, TooDeep> {
            let mut all = Vec::new();
            for entry in entries {
                let mut fields = Vec::new();
                stored::write_fields(&mut fields, entry, usize::MAX)?;
                all.push((&entry.manager, fields));
            }
            all.sort_by_key(|(manager, _)| *manager);
            Ok(all)
        }
        self.0 == other.0 || without_times(self.entries()) == without_times(other.entries())
    }

    /// The length of the fields that are still text, to reserve space for [`Self::write`].
    pub fn encoded_bytes(&self) -> usize {
        self.entries().iter().flat_map(|entry| &entry.encoded.0).map(|(_, text)| text.len()).sum()
    }

    /// Appends the value of `metadata.managedFields`.
    ///
    /// # Errors
    /// If a decoded set of fields has more than `levels` nested objects.
    pub fn write(&self, out: &mut Vec<u8>, levels: usize) -> Result<(), TooDeep> {
        stored::write(out, self.entries(), levels)
    }

    fn entries(&self) -> &[Entry] {
        self.0.as_deref().unwrap_or_default()
    }
}
