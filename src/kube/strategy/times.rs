//! Times that controllers measure from, and that a client may leave out or get wrong: since when a taint evicts, and since
//! when a condition holds.

use std::cell::LazyCell;

use serde_json::Value;

use super::pairing::ItemIndex;
use crate::json;
use crate::resource::{Resource, id};
use shoal_model::{ResourceId, Timestamp};

/// A taint counts from the next whole second, so that nobody counts from before it was there; less than this.
const SECOND: std::time::Duration = std::time::Duration::from_micros(999_999);
/// What says since when, in conditions of any kind; the second in those of [`TWICE`] alone.
const SINCE: [&str; 2] = ["lastTransitionTime", "lastUpdateTime"];
const TWICE: [ResourceId; 2] = [id::DEPLOYMENTS, id::CERTIFICATE_SIGNING_REQUESTS];

/// Settles them in the next version of an object. `old` is the last one, null for a new object. What a custom resource has
/// under these names is its controllers' own.
pub(crate) fn settle(res: &Resource, old: &Value, new: &mut Value, now: Timestamp) {
    if res.custom().is_some() || res.id == id::CUSTOM_RESOURCE_DEFINITIONS {
        return;
    }
    if res.id == id::NODES {
        let before = ItemIndex::new(json::list(old, "/spec/taints"), ["key", "value", "effect"]);
        for taint in list(new, &["spec", "taints"]).filter(|taint| json::text(taint, "/effect") == "NoExecute") {
            let since = before.find(taint).and_then(|before| before.get("timeAdded")).cloned();
            json::set(taint, "timeAdded", since.unwrap_or_else(|| (now + SECOND).rfc3339().into()));
        }
    }
    if res.id == id::DEVICE_TAINT_RULES
        && let Some(taint) = new.pointer_mut("/spec/taint").filter(|taint| json::text(taint, "/timeAdded").is_empty())
    {
        json::set(taint, "timeAdded", now.rfc3339());
    }
    if res.id == id::RESOURCE_SLICES {
        let devices = list(new, &["spec", "devices"]).flat_map(|device| list(device, &["taints"]));
        for taint in devices.filter(|taint| json::text(taint, "/timeAdded").is_empty()) {
            json::set(taint, "timeAdded", now.rfc3339());
        }
    }
    if res.id == id::PERSISTENT_VOLUMES && json::at(old, "/status/phase") != json::at(new, "/status/phase") {
        new.get_mut("status")
            .into_iter()
            .for_each(|status| json::set(status, "lastPhaseTransitionTime", now.rfc3339()));
    }
    let conditions = LazyCell::new(|| ItemIndex::new(json::list(old, "/status/conditions"), ["type", "status"]));
    for condition in list(new, &["status", "conditions"]) {
        for field in SINCE.iter().take(if TWICE.contains(&res.id) { 2 } else { 1 }) {
            let said = condition.get(*field).and_then(Value::as_str).and_then(Timestamp::parse);
            if said.is_none_or(|said| said > now) {
                let before = conditions.find(condition);
                let since = before.and_then(|before| before.get(*field)).cloned();
                json::set(condition, field, since.unwrap_or_else(|| now.rfc3339().into()));
            }
        }
    }
}

fn list<'a>(value: &'a mut Value, path: &[&str]) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    json::nested_mut(value, path).and_then(Value::as_array_mut).into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const NOW: Timestamp = Timestamp(1_795_132_800_400_000);

    fn check(kind: (&str, &str), old: Value, mut new: Value, expect: &Value) {
        let row = crate::catalog::Catalog::built_in().by_kind(kind.0, kind.1).unwrap();
        settle(row, &old, &mut new, NOW);
        assert_eq!(&new, expect);
        let once = new.clone();
        settle(row, &once, &mut new, NOW + SECOND);
        assert_eq!(new, once, "the same again changes nothing");
    }

    #[test]
    fn a_taint_that_evicts_counts_from_when_the_server_first_saw_it() {
        let taints = |all: &[(&str, &str, &str)]| {
            let taint = |(value, effect, since): &(&str, &str, &str)| {
                let mut taint = json!({ "key": "k", "value": value, "effect": effect });
                if !since.is_empty() {
                    taint["timeAdded"] = (*since).into();
                }
                taint
            };
            json!({ "spec": { "taints": all.iter().map(taint).collect::<Vec<_>>() } })
        };
        let node = ("v1", "Node");
        let next = "2026-11-20T00:00:01Z";
        check(node, Value::Null, taints(&[("a", "NoExecute", "")]), &taints(&[("a", "NoExecute", next)]));
        for lie in ["1970-01-01T00:00:00Z", "2999-01-01T00:00:00Z"] {
            check(node, Value::Null, taints(&[("a", "NoExecute", lie)]), &taints(&[("a", "NoExecute", next)]));
        }
        let old = taints(&[("a", "NoExecute", "2026-11-19T00:00:00Z"), ("a", "NoSchedule", "")]);
        let left_out = taints(&[("a", "NoExecute", ""), ("a", "NoSchedule", "")]);
        check(node, old.clone(), left_out, &old);
        check(node, old, taints(&[("b", "NoExecute", "")]), &taints(&[("b", "NoExecute", next)]));
    }

    #[test]
    fn a_condition_holds_since_it_was_told_and_never_since_a_time_to_come() {
        let status = |status: &str, since: Option<&str>| {
            let mut condition = json!({ "type": "Ready", "status": status });
            if let Some(since) = since {
                condition["lastTransitionTime"] = since.into();
            }
            json!({ "status": { "conditions": [condition] } })
        };
        let pod = ("v1", "Pod");
        let (then, now) = (Some("2026-11-19T00:00:00Z"), Some("2026-11-20T00:00:00Z"));
        check(pod, status("False", then), status("True", None), &status("True", now));
        check(pod, status("True", then), status("True", None), &status("True", then));
        check(pod, status("True", then), status("True", Some("2999-01-01T00:00:00Z")), &status("True", then));
        check(pod, status("False", then), status("True", then), &status("True", then));
        let mut deployment = status("True", then);
        deployment["status"]["conditions"][0]["lastUpdateTime"] = now.into();
        check(("apps/v1", "Deployment"), Value::Null, status("True", then), &deployment);
    }
}
