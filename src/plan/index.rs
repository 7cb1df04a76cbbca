//! Persistent maps, and an index of keys over them: a copy shares everything with the original, and costs nothing.

use std::ops::Bound;
use std::sync::Arc;

use shoal_model::ObjectKey;

/// An ordered map. A range must find its beginning without walking there: planners ask for thousands, of 150,000 pods.
pub type Map<K, V> = imbl::OrdMap<K, V>;
/// An ordered set.
pub type KeySet<K> = imbl::OrdSet<K>;

/// Keys by something that their objects have in common, in key order.
#[derive(Default, Clone)]
pub struct Index(KeySet<(Arc<str>, ObjectKey)>);

impl Index {
    /// Adds a key.
    pub fn insert(&mut self, group: Arc<str>, key: &ObjectKey) {
        self.0.insert((group, key.clone()));
    }

    /// Takes a key out.
    pub fn remove(&mut self, group: Arc<str>, key: &ObjectKey) {
        self.0.remove(&(group, key.clone()));
    }

    /// The keys of a group.
    pub fn group<'a>(&'a self, group: &str) -> impl Iterator<Item = &'a ObjectKey> + use<'a> {
        let group: Arc<str> = group.into();
        let first = (Arc::clone(&group), ObjectKey { resource: "".into(), namespace: "".into(), name: "".into() });
        let from = self.0.range((Bound::Included(first), Bound::Unbounded));
        from.take_while(move |(of, _)| *of == group).map(|(_, key)| key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_kube::resource::id;

    #[test]
    fn a_range_begins_after_few_comparisons() {
        thread_local!(static COMPARED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) });
        #[derive(Clone, PartialEq, Eq)]
        struct Counted(u32);
        impl Ord for Counted {
            fn cmp(&self, other: &Self) -> std::cmp::Ordering {
                COMPARED.set(COMPARED.get() + 1);
                self.0.cmp(&other.0)
            }
        }
        impl PartialOrd for Counted {
            fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
                Some(self.cmp(other))
            }
        }
        let set: KeySet<Counted> = (0..100_000).map(Counted).collect();
        COMPARED.set(0);
        assert_eq!(set.range(Counted(90_000)..).next().map(|first| first.0), Some(90_000));
        assert!(COMPARED.get() < 100, "{}", COMPARED.get());
    }

    #[test]
    fn a_copy_stays_as_it_was() {
        let key = |name: &str| ObjectKey::new(id::PODS, "default", name);
        let mut index = Index::default();
        for nth in 0..1000 {
            index.insert(format!("{}", nth % 3).into(), &key(&format!("{nth:04}")));
        }
        let copy = index.clone();
        for nth in 0..1000 {
            index.remove(format!("{}", nth % 3).into(), &key(&format!("{nth:04}")));
        }
        assert_eq!((index.group("1").count(), copy.group("1").count(), copy.group("3").count()), (0, 333, 0));
        let first: Vec<&str> = copy.group("1").take(2).map(|key| &*key.name).collect();
        assert_eq!(first, ["0001", "0004"]);
    }
}
