//! Index for lists with selectors over large resources.
//!
//! A resource's table has one row an object, in key order, and dictionary-encoded columns: the set of labels, and the fields that
//! were selected on first. A selector is evaluated once for each distinct value, and a list compares numbers. Writes pay nothing:
//! a list brings the table up to date from the store's history, and reads a cell from its object when it first needs it.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::select::{field, labels_match, labels_text, selected};
use crate::options::ListOptions;
use shoal_kube::resource::Resource;
use shoal_model::selector::FieldTerm;
use shoal_model::{ObjectKey, Revision, Scope};
use shoal_store::{ChangeKind, Record, RecordHandle, ResourceStore, Watch};
use shoal_view::Stored as _;
use shoal_world::memory::Sweep;

/// Fewer objects are scanned.
const MIN_OBJECTS: usize = 512;
/// Resources that have a table at one time.
const MAX_TABLES: usize = 16;
/// Columns of a table, labels included. Terms on further fields are checked on the objects.
const COLUMNS: usize = 5;
/// A table that no list has used for this many sweeps is dropped: it still has rows for deleted objects.
const IDLE_SWEEPS: u32 = 6;
/// A cell that was not read yet.
const UNREAD: u32 = u32::MAX;

/// A stored resource, and whether it has left the log: a table follows one store.
type Source = (String, bool);

/// The tables.
#[derive(Default)]
pub struct SelectorIndex(Mutex<BTreeMap<Source, Arc<Mutex<Table>>>>);

/// What a selector matches.
#[derive(Default)]
pub struct Matches {
    /// In key order, up to the limit.
    pub records: Vec<RecordHandle>,
    /// Whether there are more.
    pub more: bool,
    /// Objects among them that cannot be decoded.
    pub unreadable: Vec<ObjectKey>,
}

#[derive(Default)]
struct Table {
    changes: Option<Watch>,
    rows: BTreeMap<ObjectKey, Row>,
    columns: Vec<Column>,
    idle_sweeps: u32,
}

struct Row {
    /// Weak, so that it keeps no version in memory that was replaced, or that the store has left to its disk.
    record: Weak<Record>,
    modified: Revision,
    readable: bool,
    cells: [u32; COLUMNS],
}

#[derive(Default)]
struct Column {
    /// `None` for labels.
    path: Option<String>,
    numbers: BTreeMap<Arc<str>, u32>,
    values: Vec<Arc<str>>,
}

/// A part of a selector, with its result for each value of its column that was met.
struct Predicate<'a> {
    column: usize,
    /// `None` for the label selector.
    term: Option<&'a FieldTerm>,
    results: Vec<Option<bool>>,
}

impl SelectorIndex {
    /// The first page of a list at the newest revision. `None` where the caller has to scan, as for a small scope.
    pub fn select(
        &self,
        store: ResourceStore<'_>,
        resource: &Resource,
        scope: &Scope,
        options: &ListOptions,
    ) -> Option<(Matches, Revision)> {
        store.count(scope).filter(|count| *count >= MIN_OBJECTS)?;
        let table = self.table((resource.storage().to_string(), store.is_off_the_log()));
        let mut table = table.lock();
        table.idle_sweeps = 0;
        let whole = Scope::resource(resource.storage(), None);
        let revision = table.catch_up().or_else(|| table.relist(store, whole))?;
        let matches = table.select((store, revision), resource, scope, options);
        if matches.is_none() || table.is_mostly_garbage() {
            *table = Table::default();
        }
        Some((matches?, revision))
    }

    fn table(&self, resource: Source) -> Arc<Mutex<Table>> {
        let mut tables = self.0.lock();
        if tables.len() >= MAX_TABLES && !tables.contains_key(&resource) {
            tables.pop_first();
        }
        Arc::clone(tables.entry(resource).or_default())
    }
}

impl Sweep for SelectorIndex {
    fn sweep(&self) {
        let tables: Vec<_> = self.0.lock().values().cloned().collect();
        for mut table in tables.iter().filter_map(|table| table.try_lock()) {
            table.idle_sweeps += 1;
            if table.idle_sweeps > IDLE_SWEEPS {
                *table = Table::default();
            }
        }
    }
}

impl Table {
    /// Applies what has changed; `None` where that is not known any more.
    fn catch_up(&mut self) -> Option<Revision> {
        let changes = self.changes.as_mut()?;
        while let Some(batch) = changes.poll().ok()? {
            for change in batch.changes {
                match change.kind {
                    ChangeKind::Deleted => self.rows.remove(&change.record.key),
                    _ => self.rows.insert(change.record.key.clone(), Row::of(&change.record)),
                };
            }
        }
        Some(changes.revision())
    }

    /// Starts from a list. Versions that the table has already keep their cells.
    fn relist(&mut self, store: ResourceStore<'_>, whole: Scope) -> Option<Revision> {
        let (mut before, mut rows) = (std::mem::take(&mut self.rows), Vec::new());
        let revision = store.scan(&whole, |record| {
            let same = before.remove(&record.key).filter(|row| row.modified == record.modified);
            rows.push((record.key.clone(), same.unwrap_or_else(|| Row::of(&record))));
        });
        self.rows = rows.into_iter().collect();
        self.changes = Some(store.watch(whole, revision.clone().ok()?).ok()?);
        revision.ok()
    }

    /// `None` where a version was compacted meanwhile.
    fn select(
        &mut self,
        (store, at): (ResourceStore<'_>, Revision),
        resource: &Resource,
        scope: &Scope,
        options: &ListOptions,
    ) -> Option<Matches> {
        let selection = &options.selection;
        let labels = (!selection.labels.is_empty()).then_some(None);
        let parts: Vec<_> = labels.into_iter().chain(selection.fields.terms.iter().map(Some)).collect();
        let mut predicates: Vec<_> = parts.iter().filter_map(|term| self.predicate(*term)).take(COLUMNS).collect();
        let is_complete = predicates.len() == parts.len();
        let first = resource.key(scope.namespace.as_deref().unwrap_or_default(), "");
        let inside = |key: &ObjectKey| scope.namespace.as_ref().is_none_or(|namespace| key.namespace == *namespace);
        let mut found = Matches::default();
        'rows: for (key, row) in self.rows.range_mut(first..).take_while(|(key, _)| inside(key)) {
            if !row.readable {
                found.unreadable.push(key.clone());
                continue;
            }
            let record = || row.record.upgrade().or_else(|| store.get_at(key, at).ok()?);
            for predicate in &mut predicates {
                let (column, cell) = (self.columns.get_mut(predicate.column)?, row.cells.get_mut(predicate.column)?);
                if *cell == UNREAD {
                    *cell = column.read(resource, &*record()?)?;
                }
                if !predicate.holds(column, *cell as usize, options)? {
                    continue 'rows;
                }
            }
            let record = record()?;
            if is_complete || selected(resource, selection, &record).ok()? {
                if options.limit > 0 && found.records.len() == options.limit {
                    return Some(Matches { more: true, ..found });
                }
                found.records.push(record.into());
            }
        }
        Some(found)
    }

    /// `None` for parts of the key, and where no column is left.
    fn predicate<'a>(&mut self, term: Option<&'a FieldTerm>) -> Option<Predicate<'a>> {
        let path = term.map(|term| term.path.clone());
        if path.as_ref().is_some_and(|path| path.starts_with("metadata.")) {
            return None;
        }
        for wanted in [&None, &path] {
            if self.columns.len() < COLUMNS && self.columns.iter().all(|column| column.path != *wanted) {
                self.columns.push(Column { path: wanted.clone(), ..Column::default() });
            }
        }
        let column = self.columns.iter().position(|column| column.path == path)?;
        Some(Predicate { column, term, results: Vec::new() })
    }

    /// Dictionaries keep values that no object has any more.
    fn is_mostly_garbage(&self) -> bool {
        self.columns.iter().any(|column| column.values.len() > 2 * self.rows.len())
    }
}

impl Row {
    fn of(record: &Arc<Record>) -> Self {
        Self {
            record: Arc::downgrade(record),
            modified: record.modified,
            readable: record.is_readable(),
            cells: [UNREAD; COLUMNS],
        }
    }
}

impl Column {
    /// The number of a record's value.
    fn read(&mut self, resource: &Resource, record: &Record) -> Option<u32> {
        let value = match &self.path {
            Some(path) => field(resource, record, path).ok()?,
            None => labels_text(record).ok()?.into(),
        };
        if let Some(number) = self.numbers.get(&*value) {
            return Some(*number);
        }
        let (value, number) = (Arc::<str>::from(value), u32::try_from(self.values.len()).ok()?);
        self.numbers.insert(Arc::clone(&value), number);
        self.values.push(value);
        Some(number)
    }
}

impl Predicate<'_> {
    fn holds(&mut self, column: &Column, number: usize, options: &ListOptions) -> Option<bool> {
        if let Some(Some(known)) = self.results.get(number) {
            return Some(*known);
        }
        let value = column.values.get(number)?;
        let holds = match self.term {
            Some(term) => (**value == *term.value) == term.equal,
            None => labels_match(&options.selection, value).ok()?,
        };
        self.results.resize(column.values.len(), None);
        *self.results.get_mut(number)? = Some(holds);
        Some(holds)
    }
}
