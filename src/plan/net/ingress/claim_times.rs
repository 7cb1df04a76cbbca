//! Records when an Ingress gained a host, if its creation time would claim the host too early.
//!
//! An Ingress claims its hosts when it is created. Without this record, an old Ingress could take a host from another
//! namespace by an edit. Admission computes the annotation from the stored object, so clients cannot change it.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::Snapshot;
use shoal_kube::json::{at, list, text};
use shoal_kube::resource::id;
use shoal_model::CollectTree as _;

/// Entries of the form `HOST=UNIX_SECONDS`, separated by spaces.
pub const ADDED_HOSTS: &str = "shoal.dev/hosts-added";

/// Parses the annotation.
pub fn parse(value: &str) -> BTreeMap<&str, i64> {
    let entries = value.split_whitespace().filter_map(|entry| entry.split_once('='));
    entries.filter_map(|(host, seconds)| Some((host, seconds.parse().ok()?))).collect_tree()
}

/// The annotation of a new Ingress in `namespace`. Creation times are whole seconds, so it lists the hosts that another
/// namespace has claimed in the same second.
pub fn after_create(snapshot: &Snapshot, namespace: &str, new: &Value, now_seconds: i64) -> Option<String> {
    let own = hosts(new);
    let rivals = snapshot.list(id::INGRESSES, None).filter(|other| {
        let is_recent = other.meta.creation_timestamp.as_ref().is_some_and(|time| time.0.as_second() >= now_seconds);
        is_recent && *other.key.namespace != *namespace && own.iter().any(|host| other.mentions(host))
    });
    let taken: BTreeSet<String> =
        rivals.filter_map(|other| other.value().ok()).flat_map(|other| hosts(&other)).collect_tree();
    join(own.intersection(&taken).map(|host| format!("{host}={now_seconds}")))
}

/// The annotation after an update of `old` to the spec of `new`; `None` if there is no entry.
pub fn after_update(old: &Value, new: &Value, now_seconds: i64) -> Option<String> {
    let recorded = at(old, "/metadata/annotations").get(ADDED_HOSTS).and_then(Value::as_str);
    let recorded = parse(recorded.unwrap_or_default());
    let known = hosts(old);
    let entries = hosts(new).into_iter().filter_map(|host| {
        let seconds = if known.contains(&host) { *recorded.get(host.as_str())? } else { now_seconds };
        Some(format!("{host}={seconds}"))
    });
    join(entries)
}

fn join(entries: impl Iterator<Item = String>) -> Option<String> {
    Some(entries.collect::<Vec<_>>().join(" ")).filter(|value| !value.is_empty())
}

fn hosts(ingress: &Value) -> BTreeSet<String> {
    let of_rules = list(ingress, "/spec/rules").iter().map(|rule| text(rule, "/host"));
    let of_tls = list(ingress, "/spec/tls").iter().flat_map(|tls| list(tls, "/hosts")).filter_map(Value::as_str);
    of_rules.chain(of_tls).filter(|host| !host.is_empty()).map(str::to_ascii_lowercase).collect_tree()
}
