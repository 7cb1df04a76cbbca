//! A copy of some objects that is fed with their versions, not with transactions.

use std::sync::Arc;

use super::{Mvcc, Restoring, Selected, StateHead};
use crate::worker::CopyUpdate;
use crate::{Change, ChangeKind, Error, Record};
use shoal_model::{ObjectKey, Revision};

/// Bytes of changes that are kept for the node's own watchers, beside those of the last update.
const HISTORY_BYTES: u64 = 1 << 20;

impl Mvcc {
    /// An object at a retained revision.
    ///
    /// # Errors
    /// [`Error::Compacted`], [`Error::Future`].
    pub fn get_at(&self, key: &ObjectKey, at: Revision) -> Result<Option<Arc<Record>>, Error> {
        self.check_retained(at)?;
        Ok(self.read(key, at))
    }

    /// How many whole updates it has taken in.
    pub fn replaced(&self) -> u64 {
        self.replaced
    }

    /// Takes in `update`. After a whole one there is no history: watchers list again.
    pub fn update(&mut self, update: CopyUpdate) {
        let at = update.revision;
        if update.whole {
            let mut state = Restoring::default();
            update.objects.into_values().flatten().for_each(|record| state.add(Selected::Memory(record.into())));
            let state =
                state.finish(&StateHead { applied: at, compacted: at, ..StateHead::default() }, Vec::new(), None);
            *self = Self { replaced: self.replaced + 1, ..state };
            return;
        }
        self.compact(self.excess(HISTORY_BYTES).unwrap_or_default());
        // A copy has no table.
        self.unwritten = Default::default();
        for (key, now) in update.objects {
            let previous = self.get(&key);
            let (kind, record) = match (now, &previous) {
                (Some(now), None) => (ChangeKind::Created, now),
                (Some(now), Some(last)) if now.value != last.value => (ChangeKind::Updated, now),
                (None, Some(last)) => (ChangeKind::Deleted, Record::copied(key, at, last.value.clone())),
                _ => continue,
            };
            self.push(Change { kind, record, previous, cause: 0, at });
        }
        self.skip(at);
    }
}
