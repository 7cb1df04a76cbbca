//! Events as they go over the wire, made once for all watches that want the same shape and encoding.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::codec::negotiate::Accepted;
use crate::codec::shapes::TableOptions;
use shoal_kube::resource::Resource;
use shoal_kube::status::Status;
use shoal_registry::EventKind;
use shoal_store::Record;
use shoal_world::memory::Sweep;

/// Frames that are kept; a later one takes the place of an earlier one. A watch that lags further behind makes its own.
const SLOTS: usize = 256;
/// Longest frame that is kept, in bytes: 16 MiB in all, and as much in their records.
const MAX_FRAME_BYTES: usize = 64 << 10;
/// Slots of one revision: for so many forms of its change.
const FORMS: usize = 4;

/// All that a frame is made from. Records and resources are told apart by their addresses, which it holds.
#[derive(Clone)]
pub struct FrameSource {
    /// The version.
    pub record: Arc<Record>,
    /// As which resource it is shown.
    pub resource: Arc<Resource>,
    /// What happened to it, and how that is written.
    pub form: (EventKind, Accepted, TableOptions),
    /// For a table, whose ages change: the second that it is of.
    pub second: i64,
}

impl FrameSource {
    fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.record, &other.record)
            && Arc::ptr_eq(&self.resource, &other.resource)
            && (self.form, self.second) == (other.form, other.second)
    }
}

/// The frames of the latest changes, by revision.
pub struct FrameCache(Vec<Mutex<Vec<(FrameSource, Bytes)>>>);

impl Default for FrameCache {
    fn default() -> Self {
        Self((0..SLOTS / FORMS).map(|_| Mutex::default()).collect())
    }
}

impl Sweep for FrameCache {
    fn sweep(&self) {
        self.0.iter().for_each(|slot| *slot.lock() = Vec::new());
    }
}

impl FrameCache {
    /// The frame of `source`, by `make` where it is not here.
    ///
    /// # Errors
    /// Those of `make`.
    pub fn get(&self, source: FrameSource, make: impl FnOnce() -> Result<Bytes, Status>) -> Result<Bytes, Status> {
        let slot = usize::try_from(source.record.modified.0 % self.0.len() as u64).ok();
        let Some(slot) = slot.and_then(|slot| self.0.get(slot)) else { return make() };
        if let Some((_, frame)) = slot.lock().iter().find(|(known, _)| known.is(&source)) {
            return Ok(frame.clone());
        }
        let frame = make()?;
        if frame.len().max(source.record.value.len()) <= MAX_FRAME_BYTES {
            let mut slot = slot.lock();
            slot.truncate(FORMS - 1);
            slot.insert(0, (source, frame.clone()));
        }
        Ok(frame)
    }
}
