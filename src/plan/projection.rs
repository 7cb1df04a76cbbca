//! Projections: what planners make of many objects, kept up to date with each change in place of being made anew for each plan.

use std::any::Any;
use std::sync::Arc;

use crate::Snapshot;
use shoal_kube::object::Object;
use shoal_model::{ObjectKey, ResourceId};

/// Something that is made of objects one by one. Whether they come as changes or all at once, it must become the same; objects
/// that cannot be decoded are not shown to it. Snapshots share it, so a copy must cost next to nothing.
pub trait Projection: Clone + Default + Send + Sync + 'static {
    /// Where given, it is shown only namespaces that have an object of this resource: all that is in one when the first comes,
    /// and other namespaces cost it nothing.
    const ONLY_BESIDE: Option<ResourceId> = None;

    /// Takes in an object's newest version.
    fn put(&mut self, object: &Arc<Object>);

    /// Takes out the version that [`put`](Self::put) took in last.
    fn remove(&mut self, object: &Arc<Object>);

    /// Whether two versions of an object are the same to it. It is then not shown the update.
    fn is_same(_before: &Object, _after: &Object) -> bool {
        false
    }
}

/// Those that a snapshot keeps, each once.
#[derive(Default)]
pub(crate) struct Projections(Vec<Box<dyn Kept>>);

/// The readable versions of an object around a change.
pub(crate) struct ObjectChange<'a> {
    pub key: &'a ObjectKey,
    pub before: Option<&'a Arc<Object>>,
    pub after: Option<&'a Arc<Object>>,
}

/// A projection of whatever type.
trait Kept: Send + Sync {
    fn change(&mut self, change: &ObjectChange<'_>, snapshot: &Snapshot);
    fn share(&self) -> Box<dyn Kept>;
    fn state(&self) -> Arc<dyn Any + Send + Sync>;
}

impl<P: Projection> Kept for Arc<P> {
    fn change(&mut self, &ObjectChange { key, before, after }: &ObjectChange<'_>, snapshot: &Snapshot) {
        if before.zip(after).is_some_and(|(before, after)| P::is_same(before, after)) {
            return;
        }
        let [was_shown, is_shown] = P::ONLY_BESIDE.map_or([true; 2], |resource| {
            let has_another = snapshot.list(resource, Some(&key.namespace)).any(|one| one.key != *key);
            [before, after].map(|version| has_another || version.is_some() && key.is(resource))
        });
        before.filter(|_| was_shown).into_iter().for_each(|one| Arc::make_mut(self).remove(one));
        after.filter(|_| is_shown).into_iter().for_each(|one| Arc::make_mut(self).put(one));
        if was_shown != is_shown {
            let (this, show) = (Arc::make_mut(self), if is_shown { P::put } else { P::remove });
            let others = snapshot.in_namespace(&key.namespace).filter(|one| one.is_readable() && one.key != *key);
            others.for_each(|one| show(this, one));
        }
    }

    fn share(&self) -> Box<dyn Kept> {
        Box::new(Self::clone(self))
    }

    fn state(&self) -> Arc<dyn Any + Send + Sync> {
        Self::clone(self)
    }
}

impl Clone for Projections {
    fn clone(&self) -> Self {
        Self(self.0.iter().map(|kept| kept.share()).collect())
    }
}

impl Projections {
    /// The one of this type.
    pub fn get<P: Projection>(&self) -> Option<Arc<P>> {
        self.0.iter().find_map(|kept| kept.state().downcast().ok())
    }

    /// Keeps one from now on.
    pub fn add<P: Projection>(&mut self, made: P) {
        self.0.push(Box::new(Arc::new(made)));
    }

    /// `snapshot` has the change already.
    pub fn change(&mut self, change: &ObjectChange<'_>, snapshot: &Snapshot) {
        self.0.iter_mut().for_each(|kept| kept.change(change, snapshot));
    }
}

/// Makes one of all that is there.
pub fn of<P: Projection>(snapshot: &Snapshot) -> P {
    let is_shown = |one: &Object| {
        P::ONLY_BESIDE.is_none_or(|resource| snapshot.list(resource, Some(&one.key.namespace)).next().is_some())
    };
    let mut made = P::default();
    snapshot.all().filter(|one| one.is_readable() && is_shown(one)).for_each(|one| made.put(one));
    made
}
