//! The watch hub: matches each change of a resource once against an index of the watches that select a name, a field's value, a
//! label's value or a namespace, and wakes only those. Thousands of nodes may watch for their own pods.
//!
//! It hands out revisions, not changes: a watch reads these from the store's history, so nothing is buffered for a slow one.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::select::{self, Labels};
use crate::options::Selection;
use shoal_kube::resource::Resource;
use shoal_kube::status::Status;
use shoal_model::selector::{Operator, Requirement};
use shoal_model::{ResourceId, Revision, Scope};
use shoal_store::watch::Batch;
use shoal_store::{Change, Error, Record, Store, Watch};
use shoal_world::task::{RestartPolicy, Tasks};

/// Capacity of an inbox. A watch whose inbox is full reads all changes from the first revision in it.
const MAX_REVISIONS: usize = 64;

/// One task follows each resource that somebody selects from.
pub struct WatchHub {
    followed: Mutex<BTreeMap<HubKey, Arc<Followed>>>,
    tasks: Tasks,
}

/// The task that matches the changes of one resource. When it is dropped, after a panic too, its watches read the store's
/// history themselves, and the next watch starts a new matcher.
struct Matcher {
    hub: Arc<WatchHub>,
    resource: Arc<Resource>,
    followed: Arc<Followed>,
    changes: Watch,
}

/// A resource and the fields that it offers to selectors: those of a custom one differ by version, and change with its definition.
type HubKey = (ResourceId, Vec<&'static str>);

fn key_of(resource: &Resource) -> HubKey {
    (resource.id, resource.selectable.clone())
}

/// What a watch is found by.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Term {
    Name,
    Field(String),
    Label(String),
    Namespace,
}

/// Watches by their numbers. All maps are ordered: the simulator's runs must be repeatable.
type Inboxes = BTreeMap<u64, Arc<Inbox>>;

/// The watches of one resource.
#[derive(Default)]
struct Followed {
    index: Mutex<BTreeMap<Term, BTreeMap<String, Inboxes>>>,
    numbers: AtomicU64,
    /// Everything up to this revision has been matched.
    matched: AtomicU64,
    /// Nothing more will be: each watch looks for itself.
    ended: AtomicBool,
}

struct Inbox {
    /// The revisions that concern the watch since it last looked, in ascending order.
    revisions: Mutex<Vec<Revision>>,
    wake: Notify,
}

/// A watch's entry in the hub.
pub struct HubEntry {
    followed: Arc<Followed>,
    place: (Term, String, u64),
    inbox: Arc<Inbox>,
    /// Whether the history may hold something for it that the inbox does not say.
    behind: bool,
    /// Revisions that were taken from the inbox and not yet read.
    unread: Vec<Revision>,
}

impl WatchHub {
    /// Creates a hub whose matchers run as tasks of `tasks`.
    pub fn new(tasks: Tasks) -> Self {
        Self { followed: Mutex::default(), tasks }
    }

    /// Enters a watch; `None` where every change of the resource may concern it.
    ///
    /// # Errors
    /// Where the store cannot be followed.
    pub fn enter(
        self: &Arc<Self>,
        store: &Store,
        resource: &Arc<Resource>,
        scope: &Scope,
        selection: &Selection,
    ) -> Result<Option<HubEntry>, Error> {
        let Some((term, value)) = narrowest(scope, selection) else { return Ok(None) };
        let mut matcher = None;
        let mut all = self.followed.lock();
        let followed = match all.get(&key_of(resource)) {
            Some(followed) => Arc::clone(followed),
            None => {
                let changes = store.watch(Scope::resource(resource.storage(), None), store.revision())?;
                let followed = Arc::<Followed>::clone(all.entry(key_of(resource)).or_default());
                let (hub, resource) = (Arc::clone(self), Arc::clone(resource));
                matcher = Some(Matcher { hub, resource, followed: Arc::clone(&followed), changes });
                followed
            }
        };
        let inbox = Arc::new(Inbox { revisions: Mutex::default(), wake: Notify::new() });
        let number = followed.numbers.fetch_add(1, SeqCst);
        let mut index = followed.index.lock();
        index.entry(term.clone()).or_default().entry(value.to_owned()).or_default().insert(number, Arc::clone(&inbox));
        drop(index);
        // Dropping a matcher takes this lock, and a runtime that is shutting down drops it at once.
        drop(all);
        if let Some(matcher) = matcher {
            matcher.spawn(&self.tasks);
        }
        Ok(Some(HubEntry {
            followed,
            place: (term, value.to_owned(), number),
            inbox,
            behind: true,
            unread: Vec::new(),
        }))
    }
}

impl Matcher {
    fn spawn(self, tasks: &Tasks) {
        let mut matcher = Some(self);
        let task = move || {
            // After a failure the watches no longer depend on the matcher, so the restart has nothing to do.
            let matcher = matcher.take();
            async move {
                if let Some(matcher) = matcher {
                    matcher.run().await;
                }
                Ok(())
            }
        };
        tasks.spawn("api/watch-hub", RestartPolicy::OnFailure, task).detach();
    }

    /// Matches changes until no watch is left or the store's stream ends.
    async fn run(mut self) {
        while let Ok(batch) = self.changes.next().await {
            batch.changes.iter().for_each(|change| self.followed.tell(&self.resource, change));
            self.followed.matched.store(batch.revision.0, SeqCst);
            if self.followed.index.lock().is_empty() {
                return;
            }
        }
    }
}

impl Drop for Matcher {
    fn drop(&mut self) {
        let mut all = self.hub.followed.lock();
        all.remove(&key_of(&self.resource));
        self.followed.ended.store(true, SeqCst);
        let index = self.followed.index.lock();
        index.values().flat_map(BTreeMap::values).flatten().for_each(|(_, inbox)| inbox.wake.notify_one());
    }
}

/// Of what a watch asks for, the term that fewest objects will meet, and its value.
fn narrowest<'a>(scope: &'a Scope, selection: &'a Selection) -> Option<(Term, &'a str)> {
    let field = selection.fields.terms.iter().find(|term| term.equal && !term.path.starts_with("metadata."));
    let label = |one: &'a Requirement| match &one.operator {
        Operator::In(values) if values.len() == 1 => Some((Term::Label(one.key.clone()), values.first()?.as_str())),
        _ => None,
    };
    (scope.name.as_deref().map(|name| (Term::Name, name)))
        .or_else(|| field.map(|term| (Term::Field(term.path.clone()), term.value.as_str())))
        .or_else(|| selection.labels.requirements.iter().find_map(label))
        .or_else(|| scope.namespace.as_deref().map(|namespace| (Term::Namespace, namespace)))
}

impl Followed {
    /// Wakes the watches that select the object as it is, or as it was.
    fn tell(&self, resource: &Resource, change: &Change) {
        let wake = |(_, inbox): (&u64, &Arc<Inbox>)| {
            let mut revisions = inbox.revisions.lock();
            let was_empty = revisions.is_empty();
            if revisions.len() < MAX_REVISIONS && revisions.last() != Some(&change.revision()) {
                revisions.push(change.revision());
            }
            drop(revisions);
            if was_empty {
                inbox.wake.notify_one();
            }
        };
        let index = self.index.lock();
        for record in change.previous.iter().chain([&change.record]) {
            let mut labels = None;
            for (term, watches) in &*index {
                match value(resource, record, term, &mut labels) {
                    Ok(value) => value.and_then(|value| watches.get(&*value)).into_iter().flatten().for_each(wake),
                    // It is nobody's, but was somebody's perhaps.
                    Err(_) => watches.values().flatten().for_each(wake),
                }
            }
        }
    }
}

/// What a record has for a term. Its `labels` are decoded once.
fn value<'r>(
    resource: &Resource,
    record: &'r Record,
    term: &Term,
    labels: &mut Option<Result<Labels<'r>, Status>>,
) -> Result<Option<Cow<'r, str>>, Status> {
    Ok(match term {
        Term::Name => Some(Cow::Borrowed(&record.key.name)),
        Term::Namespace => Some(Cow::Borrowed(&record.key.namespace)),
        Term::Field(path) => Some(select::field(resource, record, path)?),
        Term::Label(key) => {
            let labels = labels.get_or_insert_with(|| Labels::read(select::labels_text(record)?));
            labels.as_ref().map_err(Status::clone)?.get(key).cloned()
        }
    })
}

impl HubEntry {
    /// Like [`Watch::next`], without what does not concern this entry. Cancel-safe.
    ///
    /// # Errors
    /// As there.
    pub async fn next(&mut self, watch: &mut Watch) -> Result<Batch, Error> {
        loop {
            let ended = self.followed.ended.load(SeqCst);
            self.skip(watch);
            if ended {
                return watch.next().await;
            }
            if !self.unread.is_empty() {
                let batch = watch.read_revisions(&self.unread)?;
                self.unread.clear();
                return Ok(batch);
            }
            if !self.behind {
                self.inbox.wake.notified().await;
            } else if let Some(batch) = watch.poll()? {
                return Ok(batch);
            } else {
                self.behind = false;
            }
        }
    }

    /// Moves `watch` past what the hub has found not to concern it.
    pub fn skip(&mut self, watch: &mut Watch) {
        if self.behind || !self.unread.is_empty() {
            return;
        }
        // In this order: a change is told before it counts as matched.
        let matched = self.followed.matched.load(SeqCst);
        let revisions = std::mem::take(&mut *self.inbox.revisions.lock());
        watch.skip_to(Revision(revisions.first().map_or(matched, |first| first.0.saturating_sub(1))));
        self.behind = revisions.len() == MAX_REVISIONS;
        if !self.behind {
            self.unread = revisions;
        }
    }
}

impl Drop for HubEntry {
    fn drop(&mut self) {
        let (term, value, number) = &self.place;
        let mut index = self.followed.index.lock();
        let Some(watches) = index.get_mut(term) else { return };
        let is_last = watches.get_mut(value).is_some_and(|all| all.remove(number).is_some() && all.is_empty());
        if is_last {
            watches.remove(value);
        }
        if watches.is_empty() {
            index.remove(term);
        }
    }
}
