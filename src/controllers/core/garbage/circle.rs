//! Owners that wait for their dependents to go first and are each other's dependents: such a circle would never end.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use petgraph::algo::kosaraju_scc;
use petgraph::graphmap::DiGraphMap;

use super::{FOREGROUND, dependents, has_finalizer, reference};
use shoal_kube::object::Object;
use shoal_model::CollectTree as _;
use shoal_plan::Snapshot;

/// The circle (strongly connected component of who waits for whom) that each waiting owner is in, by uid. Owners that wait
/// for anybody who does not wait himself are in none: something will happen to them without help.
#[derive(Default)]
pub struct Circles<'a>(BTreeMap<&'a str, usize>);

impl<'a> Circles<'a> {
    /// The circles that any of `objects` is in.
    pub fn around(objects: impl Iterator<Item = &'a Arc<Object>>, snapshot: &'a Snapshot) -> Self {
        let mut open: Vec<&'a Arc<Object>> = objects.filter(|one| is_waiting(one)).collect();
        let mut seen: BTreeSet<&'a str> = open.iter().map(|one| one.uid()).collect_tree();
        let mut waits = DiGraphMap::<&'a str, ()>::new();
        while let Some(owner) = open.pop() {
            if blocking(owner, snapshot).any(|one| !is_waiting(one)) {
                continue;
            }
            for dependent in blocking(owner, snapshot) {
                waits.add_edge(owner.uid(), dependent.uid(), ());
                if seen.insert(dependent.uid()) {
                    open.push(dependent);
                }
            }
        }
        let circles = kosaraju_scc(&waits).into_iter().enumerate();
        Self(circles.flat_map(|(number, uids)| uids.into_iter().map(move |uid| (uid, number))).collect_tree())
    }

    /// Whether a waiting owner still has to wait: for a dependent that does not wait for it in turn.
    pub fn must_wait(&self, owner: &Object, snapshot: &Snapshot) -> bool {
        let circle = self.0.get(owner.uid());
        blocking(owner, snapshot).any(|one| circle.is_none() || self.0.get(one.uid()) != circle)
    }
}

fn is_waiting(object: &Object) -> bool {
    object.is_terminating() && has_finalizer(object, FOREGROUND)
}

fn blocking<'a>(owner: &Object, snapshot: &'a Snapshot) -> impl Iterator<Item = &'a Arc<Object>> {
    dependents(owner, snapshot).filter(|one| reference::blocks(one, owner, snapshot))
}
