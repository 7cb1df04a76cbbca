//! Follows the events on a replica and writes down what is wrong with them: a revision that names two things, or a watch that
//! differs from a list.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::cluster::workload::Shared;
use crate::mesh::net::Slot;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, Revision, Scope};
use shoal_store::{ChangeKind, Error, Store};

/// Pause before each list, and between two comparisons.
const PAUSE: Duration = Duration::from_millis(100);

/// Lists, watches, and lists again where the watch ends. It asks no other node.
pub async fn follow_for_ever(store: Store, slot: Slot, shared: Shared) {
    loop {
        tokio::time::sleep(PAUSE).await;
        if store.of(id::EVENTS).is_off_the_log() {
            let _ = follow(&store, slot, &shared).await;
        }
    }
}

/// Every event that a replica has `at` a revision, with the revision that wrote it.
pub fn listed(store: &Store, at: Option<Revision>) -> Result<BTreeMap<ObjectKey, Revision>, Error> {
    let page = store.of(id::EVENTS).list(&Scope::resource(id::EVENTS, None), at, None, 0)?;
    Ok(page.records.iter().map(|record| (record.key.clone(), record.modified)).collect_tree())
}

async fn follow(store: &Store, slot: Slot, shared: &Shared) -> Result<(), Error> {
    let from = store.of(id::EVENTS).revision();
    let mut known = listed(store, Some(from))?;
    let mut watch = store.of(id::EVENTS).watch(Scope::resource(id::EVENTS, None), from)?;
    loop {
        let batch = watch.next().await?;
        let mut wrong = Vec::new();
        for change in batch.changes {
            let (key, at) = (&change.record.key, change.revision());
            let said = shared.history.lock().event_revisions.entry(at).or_insert_with(|| change.record.clone()).clone();
            if (&said.key, &said.value) != (key, &change.record.value) {
                wrong.push(format!("revision {at} is {key} on n{slot}, and was another version of {}", said.key));
            }
            match change.kind {
                ChangeKind::Deleted => known.remove(key),
                _ => known.insert(key.clone(), at),
            };
        }
        if listed(store, Some(batch.revision)).is_ok_and(|listed| listed != known) {
            wrong.push(format!("on n{slot} a watch and a list differ at {}", batch.revision));
        }
        shared.history.lock().wrong_events.extend(wrong);
        tokio::time::sleep(PAUSE).await;
    }
}
