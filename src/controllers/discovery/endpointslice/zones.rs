//! Zone hints of `service.kubernetes.io/topology-mode: Auto`: each zone gets endpoints in proportion to its cores.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Node, Service};
use serde_json::{Value, json};

use super::ZONE;
use shoal_kube::json::{is_true, text};
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, Quantity};
use shoal_plan::select;
use shoal_plan::{Snapshot, readiness, write};

/// The older annotation counts first.
const MODES: [&str; 2] = ["service.kubernetes.io/topology-aware-hints", "service.kubernetes.io/topology-mode"];
/// An endpoint gets at most this multiple of an even share of the traffic, as in Kubernetes.
const MAX_LOAD: f64 = 1.2;

/// Whether the service asks for these hints.
pub(super) fn is_auto(service: &Service) -> bool {
    let mode = MODES.iter().find_map(|name| service.metadata.annotations.as_ref()?.get(*name));
    mode.is_some_and(|mode| mode.eq_ignore_ascii_case("auto"))
}

/// Gives the ready ones among the endpoints of one family their hints, or none at all where that would overload some.
pub(super) fn hint<'a>(endpoints: impl Iterator<Item = &'a mut Value>, snapshot: &Snapshot) {
    let ready: Vec<&mut Value> = endpoints.filter(|one| is_true(one, "/conditions/ready")).collect();
    let homes = ready.iter().map(|one| text(one, "/zone").to_owned()).collect();
    let zones = millicores(snapshot).and_then(|cores| assign(homes, &cores));
    for (endpoint, zone) in ready.into_iter().zip(zones.unwrap_or_default()) {
        write::set(endpoint, "hints", json!({ "forZones": [{ "name": zone }] }));
    }
}

/// Of the Ready nodes, by zone; `None` where one names no zone or no cores.
fn millicores(snapshot: &Snapshot) -> Option<BTreeMap<String, i64>> {
    let mut zones = BTreeMap::<String, i64>::new();
    for object in snapshot.list(id::NODES, None) {
        let node = object.view::<Node>().ok()?;
        if readiness::is_node_ready(&node) {
            let cores = Quantity::parse(&node.status.as_ref()?.allocatable.as_ref()?.get("cpu")?.0)?;
            let sum = zones.entry(select::label(object, ZONE)?.to_owned()).or_default();
            *sum = sum.saturating_add(cores.millis());
        }
    }
    Some(zones)
}

/// From the zone that each endpoint is in to the one that it serves: its own, unless another has too few.
fn assign(mut zones: Vec<String>, cores: &BTreeMap<String, i64>) -> Option<Vec<String>> {
    if cores.len() < 2 || zones.iter().any(String::is_empty) {
        return None;
    }
    let per_core = zones.len() as f64 / cores.values().map(|cores| *cores as f64).sum::<f64>();
    let least = |cores: i64| (cores as f64 * per_core / MAX_LOAD).ceil() as usize;
    let mut missing: BTreeMap<&str, usize> = cores.iter().map(|(zone, cores)| (&**zone, least(*cores))).collect_tree();
    let mut spare = Vec::new();
    for zone in &mut zones {
        match missing.get_mut(zone.as_str()).filter(|count| **count > 0) {
            Some(count) => *count -= 1,
            None => spare.push(zone),
        }
    }
    for zone in missing.into_iter().flat_map(|(zone, count)| std::iter::repeat_n(zone, count)) {
        zone.clone_into(spare.pop()?);
    }
    Some(zones)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_serve_their_own_zone_unless_another_has_too_few() {
        for (homes, [a, b], expect) in [
            ("aabb", [1, 1], Some("aabb")),
            ("aaab", [1, 1], Some("aabb")),
            ("aabb", [3, 1], Some("aaba")),
            ("aab", [1, 1], None),
            ("a", [1, 1], None),
        ] {
            let cores = BTreeMap::from([("a".to_owned(), a), ("b".to_owned(), b)]);
            let zones = assign(homes.chars().map(String::from).collect(), &cores);
            assert_eq!(zones.map(|zones| zones.concat()).as_deref(), expect, "{homes}");
        }
    }
}
