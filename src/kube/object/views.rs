//! Typed views of objects, of which a bounded number is kept. A typed object takes many times the room of its JSON, and most are
//! looked at once.

use std::any::Any;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// Views that the process keeps; the oldest goes first, and is decoded again where it is asked for.
const MOST_VIEWS: usize = 4096;

type View = dyn Any + Send + Sync;

/// One object's view. The object owns this, so the view of a replaced version is freed with that version.
enum Retained {
    Kept(Arc<View>),
    /// Evicted while it was in use.
    InUse(Weak<View>),
    /// Even a weak reference would hold the view's outermost struct, which has kilobytes.
    Freed,
}

static KEPT: Mutex<VecDeque<Weak<Mutex<Retained>>>> = Mutex::new(VecDeque::new());

/// The view of one object, for as long as it is kept or in use.
#[derive(Default)]
pub(super) struct ViewSlot(Mutex<Option<Arc<Mutex<Retained>>>>);

impl ViewSlot {
    /// The view, where it is of this type and still there.
    pub fn get<T: Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        let slot = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let view = match &*slot.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner) {
            Retained::Kept(view) => Arc::clone(view),
            Retained::InUse(view) => view.upgrade()?,
            Retained::Freed => return None,
        };
        view.downcast().ok()
    }

    /// Keeps a view for a while.
    pub fn put(&self, view: Arc<View>) {
        let retained = Arc::new(Mutex::new(Retained::Kept(view)));
        let entry = Arc::downgrade(&retained);
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(retained);
        let mut kept = KEPT.lock().unwrap_or_else(PoisonError::into_inner);
        let oldest = if kept.len() >= MOST_VIEWS { kept.pop_front() } else { None };
        kept.push_back(entry);
        drop(kept);
        if let Some(oldest) = oldest.as_ref().and_then(Weak::upgrade) {
            let mut oldest = oldest.lock().unwrap_or_else(PoisonError::into_inner);
            *oldest = match &*oldest {
                Retained::Kept(view) if Arc::strong_count(view) > 1 => Retained::InUse(Arc::downgrade(view)),
                _ => Retained::Freed,
            };
        }
    }
}

/// Frees the entries of objects that no longer exist. Each holds a small allocation, and with it a page of the heap.
pub fn free_unused_views() {
    KEPT.lock().unwrap_or_else(PoisonError::into_inner).retain(|entry| entry.strong_count() > 0);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_view_is_freed_with_its_object() {
        let (slot, view) = (ViewSlot::default(), Arc::new(1_u8));
        slot.put(view.clone());
        assert_eq!(slot.get::<u8>(), Some(Arc::clone(&view)));
        drop(slot);
        assert_eq!(Arc::strong_count(&view), 1);
    }

    #[test]
    fn an_evicted_view_remains_only_while_it_is_in_use() {
        let (slot, view) = (ViewSlot::default(), Arc::new(1_u8));
        slot.put(view.clone());
        for _ in 0..MOST_VIEWS {
            ViewSlot::default().put(Arc::new(()));
        }
        assert_eq!(slot.get::<u8>(), Some(Arc::clone(&view)));
        drop(view);
        assert_eq!(slot.get::<u8>(), None);
    }
}
