//! Random histories of a cluster: what is kept up to date by changes is what is made of all objects at once, and whoever holds a
//! copy sees none of it.

use std::fmt::Debug;

use rand::{Rng as _, SeedableRng};

use super::*;
use crate::Projection;

/// Changes in a history.
const CHANGES: u64 = 1500;
const NODES: [&str; 3] = ["n0", "n1", "n2"];

/// The contract of a projection. `look` shows all that is in it.
pub(crate) fn holds<P: Projection, T: PartialEq + Debug>(look: impl Fn(&P, &Snapshot) -> T) {
    let look = |snapshot: &Snapshot| look(&snapshot.projection(), snapshot);
    let mut rng = ChaCha12Rng::seed_from_u64(10);
    let mut kept = Snapshot::default();
    kept.keep::<P>();
    for name in NODES {
        let body = node(name, "1", "1Gi", 9).to_string();
        kept.put(Arc::new(Object::read(ObjectKey::new(id::NODES, "", name), Revision(0), body.into())));
    }
    for at in 1..=CHANGES {
        let before = kept.clone();
        let seen = look(&before);
        change(&mut kept, at, &mut rng);
        assert_eq!(look(&before), seen, "a copy has changed at {at}");
        assert_eq!(look(&kept), look(&made_at_once(&kept)), "at {at}");
    }
}

fn made_at_once(snapshot: &Snapshot) -> Snapshot {
    let mut fresh = Snapshot::default();
    snapshot.all().for_each(|object| fresh.put(Arc::clone(object)));
    fresh
}

/// A pod that comes, moves, ends, goes, or cannot be read.
fn change(snapshot: &mut Snapshot, at: u64, rng: &mut ChaCha12Rng) {
    let namespace = ["a", "b"][rng.random_range(0..2)];
    let key = ObjectKey::new(id::PODS, namespace, &format!("p{}", rng.random_range(0..12)));
    let cpu = ["100m", "1", "much"][rng.random_range(0..3)];
    let phase = ["Pending", "Running", "Succeeded"][rng.random_range(0..3)];
    let mut body = json!({
        "metadata": { "name": &*key.name, "namespace": namespace, "uid": format!("uid-{at}"), "ownerReferences": [
            { "apiVersion": "v1", "kind": "X", "name": "x", "uid": format!("o{}", at % 3), "controller": at.is_multiple_of(2) },
        ] },
        "spec": { "containers": [{ "name": "c", "resources": { "requests": { "cpu": cpu } } }] },
        "status": { "phase": phase },
    });
    if rng.random_bool(0.8) {
        body["spec"]["nodeName"] = NODES[rng.random_range(0..3)].into();
    }
    match rng.random_range(0..10) {
        0..=2 => drop(snapshot.remove(&key)),
        3 => snapshot.put(Arc::new(Object::read(key, Revision(at), "{".into()))),
        _ => snapshot.put(Arc::new(Object::read(key, Revision(at), body.to_string().into()))),
    }
}

#[test]
fn every_index_of_a_snapshot_is_what_it_would_be_if_it_were_made_now() {
    let mut rng = ChaCha12Rng::seed_from_u64(11);
    let mut snapshot = Snapshot::default();
    let mut most = Vec::new();
    for at in 1..=CHANGES {
        change(&mut snapshot, at, &mut rng);
        let lists = shown(&snapshot);
        assert_eq!(lists, shown(&made_at_once(&snapshot)), "at {at}");
        most.resize(lists.len(), 0);
        most.iter_mut().zip(&lists).for_each(|(most, list)| *most = list.len().max(*most));
    }
    assert!(most.iter().all(|most| *most > 1), "a history that fills every list: {most:?}");
}

fn keys<'s>(objects: impl Iterator<Item = &'s Arc<Object>>) -> Vec<ObjectKey> {
    objects.map(|object| object.key.clone()).collect()
}

/// What lists and indexes give.
fn shown(snapshot: &Snapshot) -> Vec<Vec<ObjectKey>> {
    let mut all = vec![
        keys(snapshot.list(id::PODS, None)),
        keys(snapshot.list(id::PODS, Some("b"))),
        keys(snapshot.unreadable()),
        keys(snapshot.unbound_pods()),
        keys(snapshot.uncontrolled(id::PODS, "a")),
        keys(snapshot.in_namespace("a")),
    ];
    all.extend(NODES.map(|node| keys(snapshot.pods_on(node))));
    all.extend(["o0", "o1", "o2"].map(|owner| keys(snapshot.owned_by(owner))));
    all
}
