//! Lists that are read page by page. Whoever has had the first page gets the others as of its revision, however much is written
//! and compacted meanwhile: a backup of a busy cluster, or `kubectl get pods -A` of a large one.
//!
//! Pages come from the state for as long as it retains their revision. What is still to be read is kept, as pointers and a view
//! of the table, when it would be forgotten.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::Error;
use super::mvcc::{Mvcc, SelectedPage};
use shoal_model::{ObjectKey, Revision, Scope};

/// Lists that are kept at a time; the one that nobody has asked for longest makes room.
const MAX_LISTS: usize = 32;
/// Records of all of them together, at most; but for a single larger list.
const MAX_RECORDS: usize = 4_000_000;
/// How long one is kept after its last page was asked for.
const LEASE: Duration = Duration::from_mins(5);

/// The lists under way.
#[derive(Default)]
pub struct Pins(Mutex<Vec<Pin>>);

struct Pin {
    scope: Scope,
    revision: Revision,
    /// Keys that a page may be asked for after, each with how many records follow it: where the last page began, since its answer
    /// may have been lost, and where it ended.
    marks: [(ObjectKey, usize); 2],
    /// What follows the first of them, once the state no longer has it.
    kept: Option<SelectedPage>,
    used: Instant,
}

impl Pins {
    /// A page of `state`, or of a list that was begun here; see [`crate::Store::list`].
    pub fn page(
        &self,
        state: &Mvcc,
        scope: &Scope,
        at: Option<Revision>,
        after: Option<&ObjectKey>,
        limit: usize,
        now: Instant,
    ) -> Result<SelectedPage, Error> {
        let pinned = at.zip(after).and_then(|(at, after)| self.go_on(state, scope, at, after, limit, now));
        let page = pinned.map_or_else(|| state.select(scope, at, after, limit), Ok)?;
        if after.is_none() {
            self.begin(scope, &page, now);
        }
        Ok(page)
    }

    /// Lets whoever has had the first page of a list go on.
    pub fn begin(&self, scope: &Scope, page: &SelectedPage, now: Instant) {
        let Some(last) = page.versions.last().filter(|_| page.remaining > 0) else { return };
        let mark = (last.key().clone(), page.remaining);
        let mut pins = self.0.lock();
        pins.retain(|pin| now < pin.used + LEASE && (pin.scope != *scope || pin.revision != page.revision));
        make_room(&mut pins, MAX_LISTS - 1);
        let marks = [mark.clone(), mark];
        pins.push(Pin { scope: scope.clone(), revision: page.revision, marks, kept: None, used: now });
    }

    /// The `limit` records after `after` of a list that was begun here; `None` where none is. `state` is locked before this is, as
    /// by whoever compacts.
    pub fn go_on(
        &self,
        state: &Mvcc,
        scope: &Scope,
        revision: Revision,
        after: &ObjectKey,
        limit: usize,
        now: Instant,
    ) -> Option<SelectedPage> {
        let mut pins = self.0.lock();
        let at = pins.iter().position(|pin| pin.scope == *scope && pin.revision == revision)?;
        let pin = pins.get_mut(at).filter(|pin| now < pin.used + LEASE)?;
        let follow = pin.marks.iter().find(|(key, _)| key == after).map(|(_, follow)| *follow)?;
        pin.used = now;
        let limit = if limit == 0 { usize::MAX } else { limit };
        let page = match &pin.kept {
            Some(kept) => {
                let start = kept.versions.partition_point(|version| version.key() <= after);
                let versions = kept.versions.iter().skip(start).take(limit).cloned().collect();
                SelectedPage { versions, view: kept.view.clone(), ..*kept }
            }
            None => state.select_retained(scope, revision, Some(after), limit),
        };
        let remaining = follow.saturating_sub(page.versions.len());
        match page.versions.last().filter(|_| remaining > 0) {
            Some(last) => pin.marks = [(after.clone(), follow), (last.key().clone(), remaining)],
            // Whoever asks for the last page again, because its answer was lost, has to begin anew.
            None => drop(pins.remove(at)),
        }
        Some(SelectedPage { remaining, ..page })
    }

    /// Keeps what `state` is about to forget of what is older than `revision`.
    pub fn keep(&self, state: &Mvcc, revision: Revision) {
        let mut pins = self.0.lock();
        for pin in pins.iter_mut().filter(|pin| pin.kept.is_none() && pin.revision < revision) {
            let [(from, _), _] = &pin.marks;
            pin.kept = Some(state.select_retained(&pin.scope, pin.revision, Some(from), 0));
        }
        make_room(&mut pins, MAX_LISTS);
    }

    /// Forgets those that nobody asks for any more.
    pub fn expire(&self, now: Instant) {
        self.0.lock().retain(|pin| now < pin.used + LEASE);
    }
}

/// Drops lists that nobody has asked for longest, until there are at most so many and their records are few enough.
fn make_room(pins: &mut Vec<Pin>, lists: usize) {
    let held =
        |pins: &[Pin]| pins.iter().filter_map(|pin| pin.kept.as_ref()).map(|kept| kept.versions.len()).sum::<usize>();
    while pins.len() > lists || (pins.len() > 1 && held(pins) > MAX_RECORDS) {
        let oldest = pins.iter().enumerate().min_by_key(|(_, pin)| pin.used).map_or(0, |(at, _)| at);
        pins.remove(oldest);
    }
}
