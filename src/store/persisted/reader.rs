//! All of a table at one moment, in the order of an image: for a start, and for a replica that is sent the state.

use bytes::Bytes;

use super::{StateView, rows};
use crate::encryption;
use crate::mvcc::{Mvcc, Restoring, Selected, StateHead};
use crate::{Change, Error};
use shoal_fault::fault;
use shoal_model::{ObjectKey, Revision};

/// Keys that are read at a time.
const KEYS: usize = 4096;

/// Reads a view.
pub struct StateReader {
    /// All that is no version.
    pub head: StateHead,
    objects: usize,
    view: StateView,
    page: std::vec::IntoIter<Bytes>,
    /// The last key that was read; `None` behind all versions.
    after: Option<Bytes>,
    last: Option<ObjectKey>,
    /// The versions of the history that were passed.
    later: Vec<(ObjectKey, Revision)>,
}

impl StateReader {
    /// Reads the head.
    ///
    /// # Errors
    /// See [`crate::table::TableRows`]; so for the others.
    pub fn new(view: StateView) -> Result<Self, Error> {
        let (head, objects) = view.head()?;
        Ok(Self {
            head,
            objects,
            view,
            page: Default::default(),
            after: Some(Bytes::new()),
            last: None,
            later: Vec::new(),
        })
    }

    /// The state in memory, and its consensus part. Of the objects that are not resident only the keys are read.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn load(mut self) -> Result<(Mvcc, Vec<u8>), Error> {
        let table = self.view.table.clone();
        let (mut state, mut knows_keys) = (Restoring::default(), false);
        while let Some((key, at)) = self.next_object()? {
            // One Secret shows whether the keys are the right ones.
            let is_first_secret = encryption::covers(&key.resource) && !std::mem::replace(&mut knows_keys, true);
            state.add(if table.is_resident(&key.resource) || is_first_secret {
                Selected::Memory(self.view.version(&key, at)?.0.record.into())
            } else {
                Selected::Table(Box::new((key, at, None)))
            });
        }
        let state = state.finish(&self.head.clone(), self.history()?, Some(table.clone()));
        if let Some(error) = table.home.failed.borrow().clone() {
            return Err(error);
        }
        if state.objects() != self.objects {
            return Err(table.damaged(&format!("found {} objects, expected {}", state.objects(), self.objects)));
        }
        Ok((state, self.head.consensus))
    }

    /// The objects as they were before the history, in key order; then that.
    #[fault("lose-history-in-snapshot", self.history() => Ok(Vec::new()))]
    pub fn versions(mut self) -> impl Iterator<Item = Result<Change, Error>> + Send {
        let mut history: Option<std::vec::IntoIter<Change>> = None;
        let mut next = move || -> Result<Option<Change>, Error> {
            if let Some((key, at)) = self.next_object()? {
                return Ok(Some(self.view.version(&key, at)?.0));
            }
            if history.is_none() {
                let all: Result<Vec<Change>, Error> = self.history();
                history = Some(all?.into_iter());
            }
            Ok(history.as_mut().and_then(Iterator::next))
        };
        std::iter::from_fn(move || next().transpose())
    }

    fn next_object(&mut self) -> Result<Option<(ObjectKey, Revision)>, Error> {
        while let Some(key) = self.next_key()? {
            let read = rows::read_key(&key, self.last.as_ref());
            let (key, at) = read.ok_or_else(|| self.view.table.damaged("a key cannot be decoded"))?;
            self.last = Some(key.clone());
            if at <= self.head.compacted {
                return Ok(Some((key, at)));
            }
            self.later.push((key, at));
        }
        Ok(None)
    }

    fn next_key(&mut self) -> Result<Option<Bytes>, Error> {
        if let (0, Some(after)) = (self.page.len(), &self.after) {
            let mut keys = self.view.rows.keys(after, KEYS).inspect_err(|error| self.view.table.note(error))?;
            keys.retain(|key| key.first() != Some(&rows::HEAD));
            (self.after, self.page) = (keys.last().cloned(), keys.into_iter());
        }
        Ok(self.page.next())
    }

    fn history(&mut self) -> Result<Vec<Change>, Error> {
        let later = std::mem::take(&mut self.later);
        let mut changes = later.iter().map(|(key, at)| self.view.version(key, *at)).collect::<Result<Vec<_>, _>>()?;
        changes.sort_unstable_by_key(|(change, place)| (change.at, *place));
        Ok(changes.into_iter().map(|(change, _)| change).collect())
    }
}
