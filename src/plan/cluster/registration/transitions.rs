//! Compares a Node's conditions with the stored ones, and sets their times.

use serde_json::{Map, Value, json};

use shoal_model::Timestamp;

/// Whether the stored conditions include the wanted ones, apart from their times.
pub(super) fn same_conditions(wanted: &Value, known: Option<&Value>) -> bool {
    let empty = Vec::new();
    let wanted = wanted.as_array().unwrap_or(&empty);
    wanted.iter().all(|wanted| {
        find(known, wanted).is_some_and(|known| {
            ["status", "reason", "message"].iter().all(|field| known.get(field) == wanted.get(field))
        })
    })
}

fn find<'a>(conditions: Option<&'a Value>, like: &Value) -> Option<&'a Value> {
    conditions?.as_array()?.iter().find(|one| one.get("type") == like.get("type"))
}

/// Gives conditions their times; one that did not change keeps its transition time.
pub(super) fn with_times(mut status: Map<String, Value>, known: Option<&Value>, now: Timestamp) -> Value {
    let known = known.and_then(|known| known.get("conditions"));
    let mut all: Vec<Value> = status.get("conditions").and_then(Value::as_array).cloned().unwrap_or_default();
    for one in &mut all {
        let before = find(known, one).filter(|before| before.get("status") == one.get("status"));
        let since = before.and_then(|before| before.get("lastTransitionTime")).cloned();
        if let Some(one) = one.as_object_mut() {
            one.insert("lastHeartbeatTime".into(), json!(now.rfc3339()));
            one.insert("lastTransitionTime".into(), since.unwrap_or_else(|| json!(now.rfc3339())));
        }
    }
    status.insert("conditions".into(), Value::Array(all));
    Value::Object(status)
}
