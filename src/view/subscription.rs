//! Who is told of changes. What was not looked at yet waits in an inbox, which is bounded.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::Notify;

use shoal_kube::object::Object;
use shoal_plan::{Follows, Selection};

use crate::held::Held;

/// Most changes that wait for one subscriber; with more it is told that anything may have changed.
pub const INBOX_CHANGES: usize = 65_536;

/// What has changed since a subscriber last looked.
pub struct Subscription {
    follows: Follows,
    waiting: Mutex<Changes>,
    /// Whether all that is followed is there to be looked at.
    begun: AtomicBool,
    wake: Box<dyn Fn() + Send + Sync>,
    /// Told when the subscription ends.
    ended: Arc<Notify>,
}

/// Changes for a subscriber.
#[derive(Default)]
pub struct Changes {
    /// In revision order: the version after the change, or the last one. A version before a change is among them if
    /// [`shoal_plan::wake::needs_old_version`] holds.
    pub objects: Vec<ChangedObject>,
    /// Anything may have changed: `objects` is not the whole of it.
    pub everything: bool,
}

/// A changed object, and the causal id of the request that changed it.
#[derive(Clone)]
pub struct ChangedObject {
    /// The object.
    pub object: Arc<Object>,
    /// 0 where unknown.
    pub cause: u64,
}

/// Everybody who is told.
#[derive(Default)]
pub(crate) struct Subscribers(Mutex<Vec<Weak<Subscription>>>);

impl Subscribers {
    /// Adds one, who is told nothing before it begins.
    pub fn add(&self, follows: Follows, wake: Box<dyn Fn() + Send + Sync>, ended: Arc<Notify>) -> Arc<Subscription> {
        let (waiting, begun) = (Mutex::default(), AtomicBool::new(false));
        let inbox = Arc::new(Subscription { follows, waiting, begun, wake, ended });
        self.0.lock().push(Arc::downgrade(&inbox));
        inbox
    }

    /// What everybody follows.
    pub fn follows(&self) -> Vec<Follows> {
        self.0.lock().iter().filter_map(Weak::upgrade).map(|inbox| inbox.follows).collect()
    }

    /// Lets those begin for whom everything is there now.
    pub fn begin(&self, held: &Held) {
        let inboxes: Vec<Arc<Subscription>> = self.0.lock().iter().filter_map(Weak::upgrade).collect();
        let ready = |inbox: &&Arc<Subscription>| !inbox.begun.load(Ordering::Acquire) && held.holds(inbox.follows);
        inboxes.iter().filter(ready).for_each(|inbox| inbox.begin());
    }

    /// Notes something in every inbox, and wakes those that had nothing to look at and have now.
    pub fn tell(&self, note: impl Fn(&mut Changes, Follows)) {
        let mut subscribers = self.0.lock();
        subscribers.retain(|inbox| inbox.strong_count() > 0);
        let inboxes: Vec<Arc<Subscription>> = subscribers.iter().filter_map(Weak::upgrade).collect();
        drop(subscribers);
        for inbox in inboxes.into_iter().filter(|inbox| inbox.begun.load(Ordering::Acquire)) {
            let mut waiting = inbox.waiting.lock();
            let was_empty = waiting.is_empty();
            note(&mut waiting, inbox.follows);
            let wakes = was_empty && !waiting.is_empty();
            drop(waiting);
            if wakes {
                (inbox.wake)();
            }
        }
    }
}

impl Subscription {
    /// Tells the subscriber to look at everything.
    pub(crate) fn begin(&self) {
        self.waiting.lock().overflow();
        self.begun.store(true, Ordering::Release);
        (self.wake)();
    }

    /// Whether all that is followed is there to be looked at.
    pub fn has_begun(&self) -> bool {
        self.begun.load(Ordering::Acquire)
    }

    /// Takes what waits.
    pub fn take(&self) -> Changes {
        std::mem::take(&mut *self.waiting.lock())
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.ended.notify_one();
    }
}

impl Changes {
    fn is_empty(&self) -> bool {
        self.objects.is_empty() && !self.everything
    }

    /// Anything may have changed.
    pub(crate) fn overflow(&mut self) {
        self.objects.clear();
        self.everything = true;
    }

    /// Adds the changes that are followed, as far as there is room.
    pub(crate) fn note(&mut self, noted: &[ChangedObject], follows: Follows) {
        if self.everything {
            return;
        }
        for run in noted.chunk_by(|one, next| one.object.key.resource == next.object.key.resource) {
            // Most subscribers follow nothing of the resource, and one test shows that for a whole run.
            let is_of_run = |selection: Selection| run.first().is_some_and(|one| one.object.key.is(selection.resource));
            match follows.selections().map(|mut all| all.find(|one| is_of_run(*one))) {
                Some(None) => {}
                Some(Some(first)) if first != Selection::of(first.resource) => {
                    self.objects.extend(run.iter().filter(|change| follows.covers(&change.object)).cloned());
                }
                _ => self.objects.extend_from_slice(run),
            }
        }
        if self.objects.len() > INBOX_CHANGES {
            self.overflow();
        }
    }
}
