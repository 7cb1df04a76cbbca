//! The pods that a preview creates, moves and deletes.

use std::sync::Arc;

use super::Preview;
use crate::scheduler;
use shoal_kube::json::{list, text};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_plan::Snapshot;
use shoal_plan::explain::{PodForecast, PodForecastRow};

/// Compares the pods before and after. `is_visible` selects the namespaces whose pods are named.
pub fn forecast(before: &Snapshot, after: &Preview, is_visible: &dyn Fn(&str) -> bool) -> PodForecast {
    let gone = after.deleted.iter().filter(|(key, _)| key.is(id::PODS) && after.snapshot.get(key).is_none());
    let gone = gone.filter_map(|(key, by)| {
        let pod = before.get(key)?;
        Some((pod, if *by == scheduler::NAME { "evicted" } else { "deleted" }, placement(pod)))
    });
    let changed = after.snapshot.list(id::PODS, None).filter_map(|pod| {
        let (change, node) = change_of(before.get(&pod.key), pod)?;
        Some((pod, change, node))
    });
    let mut forecast = PodForecast { settled: after.settled, ..PodForecast::default() };
    for (pod, change, node) in gone.chain(changed) {
        if is_visible(&pod.key.namespace) {
            let pod = format!("{}/{}", pod.key.namespace, pod.key.name);
            forecast.changes.push(PodForecastRow { pod, change: change.to_owned(), node });
        } else if change == "evicted" {
            forecast.evicted_elsewhere += 1;
        }
    }
    forecast
}

fn change_of(old: Option<&Arc<Object>>, pod: &Object) -> Option<(&'static str, String)> {
    match old.map(|old| (old.pod_node(), old.uid())) {
        None => Some(("created", placement(pod))),
        Some((node, uid)) if node == pod.pod_node() => (uid != pod.uid()).then(|| ("replaced", placement(pod))),
        Some((Some(from), _)) => Some(("moved", format!("{from} -> {}", placement(pod)))),
        Some((None, _)) => Some(("scheduled", placement(pod))),
    }
}

/// The pod's node, or the reason why it has none.
fn placement(pod: &Object) -> String {
    if let Some(node) = pod.pod_node() {
        return node.to_owned();
    }
    let body = pod.value().unwrap_or_default();
    let condition = list(&body, "/status/conditions").iter().find(|one| text(one, "/type") == "PodScheduled");
    condition.map_or_else(|| "none".to_owned(), |one| format!("none: {}", text(one, "/message")))
}
