//! The inputs of planners that are not stored objects, such as suspicions of gossip, settings and measurements.

use std::any::Any;
use std::sync::Arc;

/// A value that a snapshot carries beside its objects. A snapshot holds at most one value of each type.
///
/// Inputs are not replicated, and are absent after a restart until their source publishes them again.
pub trait Input: Any + Send + Sync {}

/// The inputs of one snapshot. Clones share the values.
#[derive(Default, Clone)]
pub(super) struct Inputs(Arc<Vec<Arc<dyn Any + Send + Sync>>>);

impl Inputs {
    pub fn get<T: Input>(&self) -> Option<&T> {
        self.0.iter().find_map(|input| input.downcast_ref())
    }

    pub fn set<T: Input>(&mut self, input: T) {
        let inputs = Arc::make_mut(&mut self.0);
        inputs.retain(|other| !other.is::<T>());
        inputs.push(Arc::new(input));
    }

    /// Changes an input, which starts as its default. A value that another snapshot shares is copied first.
    pub fn update<T: Input + Clone + Default>(&mut self, change: impl FnOnce(&mut T)) {
        let inputs = Arc::make_mut(&mut self.0);
        let position = inputs.iter().position(|input| input.is::<T>());
        let mut input: Arc<T> = position.and_then(|at| inputs.swap_remove(at).downcast().ok()).unwrap_or_default();
        change(Arc::make_mut(&mut input));
        inputs.push(input);
    }
}

#[cfg(test)]
mod tests {
    use super::Input;
    use crate::Snapshot;

    #[derive(Debug, Default, Clone, PartialEq)]
    struct Usage(u32);
    impl Input for Usage {}

    #[derive(Debug, PartialEq)]
    struct Limit(u32);
    impl Input for Limit {}

    #[test]
    fn a_snapshot_holds_the_latest_input_of_each_type() {
        let mut snapshot = Snapshot::default();
        assert_eq!(snapshot.input::<Usage>(), None);
        snapshot.set_input(Usage(1));
        snapshot.set_input(Limit(2));
        snapshot.set_input(Usage(3));
        assert_eq!((snapshot.input(), snapshot.input()), (Some(&Usage(3)), Some(&Limit(2))));
    }

    #[test]
    fn changing_an_input_leaves_clones_unchanged() {
        let mut snapshot = Snapshot::default();
        snapshot.update_input(|usage: &mut Usage| usage.0 += 1);
        snapshot.set_input(Limit(1));
        let before = snapshot.clone();
        snapshot.update_input(|usage: &mut Usage| usage.0 += 1);
        snapshot.set_input(Limit(5));
        assert_eq!((before.input(), before.input()), (Some(&Usage(1)), Some(&Limit(1))));
        assert_eq!((snapshot.input(), snapshot.input()), (Some(&Usage(2)), Some(&Limit(5))));
    }
}
