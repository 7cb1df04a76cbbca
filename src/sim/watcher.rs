//! Users that follow a resource with list and watch, and resume after each cut from the last revision they saw.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use rand::RngExt as _;
use serde_json::Value;

use super::history::{Event, Followed};
use super::workload::User;
use shoal_model::{CollectTree as _, Revision};
use shoal_world::entropy::Rng;

/// So many revisions are much less than what the node keeps of history.
const SURELY_RETAINED: u64 = 40;
/// Longest that a watch is asked for.
const LONGEST_SECONDS: u64 = 10;

/// Follows the watch with this index in the history until the node dies.
pub async fn follow(user: User, index: usize, path: &'static str, mut rng: Rng, compacts: bool) {
    loop {
        if let Some(from) = position(&user, index) {
            if compacts && rng.random_bool(0.5) {
                // The edge of what is retained is where a watch can go wrong: stand right on it.
                {
                    let mut history = user.history.lock();
                    history.compacted = history.compacted.max(from);
                }
                let compacted = user.store.compact(Revision(from)).await;
                user.trace.note(format!("watch {index} has history compacted at {from}: {compacted:?}"));
            }
            stream(&user, (index, compacts), path, from, rng.random_range(1..=LONGEST_SECONDS)).await;
            // A stream that ends at once must not be asked for again in the same instant, for ever.
            tokio::time::sleep(Duration::from_millis(10)).await;
        } else if !list(&user, index, path).await {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}

/// The revision to resume from; `None` where a list is needed.
fn position(user: &User, index: usize) -> Option<u64> {
    with(user, index, |watch| if watch.expired { None } else { watch.position }).flatten()
}

async fn list(user: &User, index: usize, path: &str) -> bool {
    let answer = user.client.get(path).await;
    let (true, Some(revision)) = (answer.done(), answer.revision()) else { return false };
    let items = answer.body.get("items").and_then(Value::as_array).cloned().unwrap_or_default();
    user.trace.note(format!("watch {index} lists {} objects at {revision}", items.len()));
    with(user, index, |watch| {
        let held: BTreeMap<_, _> =
            items.iter().filter_map(|item| Some((key(&watch.resource, item)?, revision_of(item)?))).collect_tree();
        watch.lists.push((revision, held));
        watch.position = Some(revision);
        watch.expired = false;
    });
    true
}

async fn stream(user: &User, (index, busy): (usize, bool), path: &str, from: u64, seconds: u64) {
    let query = format!("{path}?watch=1&allowWatchBookmarks=true&timeoutSeconds={seconds}&resourceVersion={from}");
    match user.client.0.lines(query).await {
        Ok(mut lines) => {
            while let Some(line) = lines.next().await {
                if !take(user, (index, busy), &line) {
                    return;
                }
            }
        }
        Err(answer) => {
            user.trace.note(format!("watch {index} from {from}: {}", answer.code));
            if answer.code == 410 {
                expire(user, (index, busy), from);
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}

/// The server says that `from` is too long ago.
fn expire(user: &User, (index, busy): (usize, bool), from: u64) {
    let newest = user.store.revision().0;
    let mut history = user.history.lock();
    // Where nobody writes any more, few revisions may be old.
    let due = !busy || from < history.compacted || newest.saturating_sub(from) > SURELY_RETAINED;
    let Some(watch) = history.watches.get_mut(index) else { return };
    watch.expired = true;
    if !due {
        watch.refused.push(format!("from {from} where {newest} is the newest revision"));
    }
}

/// Notes one line of a watch; false where the watch is over.
fn take(user: &User, (index, busy): (usize, bool), line: &Bytes) -> bool {
    let Ok(event) = serde_json::from_slice::<Value>(line) else { return true };
    let kind = event.get("type").and_then(Value::as_str).unwrap_or_default().to_owned();
    let object = event.get("object").cloned().unwrap_or_default();
    if kind == "ERROR" {
        user.trace.note(format!("watch {index} ends: {}", object.get("message").unwrap_or_default()));
        let from = position(user, index).unwrap_or_default();
        match object.get("code").and_then(Value::as_u64) {
            Some(410) => expire(user, (index, busy), from),
            // The node ends: nothing is said about what it keeps.
            _ => drop(with(user, index, |watch| watch.expired = true)),
        }
        return false;
    }
    with(user, index, |watch| {
        let Some(revision) = revision_of(&object) else { return };
        watch.position = Some(revision);
        if let (false, Some(key)) = (kind == "BOOKMARK", key(&watch.resource, &object)) {
            let digest = u64::from(crc32fast::hash(object.to_string().as_bytes()));
            let list = watch.lists.len().saturating_sub(1);
            watch.events.push(Event { list, kind, key, revision, digest });
        }
    });
    true
}

fn with<T>(user: &User, index: usize, act: impl FnOnce(&mut Followed) -> T) -> Option<T> {
    user.history.lock().watches.get_mut(index).map(act)
}

fn key(resource: &str, object: &Value) -> Option<String> {
    let metadata = object.get("metadata")?;
    let part = |name: &str| metadata.get(name).and_then(Value::as_str);
    Some(format!("{resource}/{}/{}", part("namespace").unwrap_or_default(), part("name")?))
}

fn revision_of(object: &Value) -> Option<u64> {
    object.pointer("/metadata/resourceVersion")?.as_str()?.parse().ok()
}
