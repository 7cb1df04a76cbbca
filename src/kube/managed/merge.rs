//! An applied configuration merged into an object, and what its manager no longer wants taken out.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::field_set::{field_step, is_member};
use super::place::{Merge, Place};

type Steps = Map<String, Value>;

/// The object with everything that `config` says.
pub(super) fn merged(live: &Value, config: &Value, place: Place<'_>) -> Value {
    let merge = place.merge(config);
    match (&merge, live, config) {
        (Merge::Fields, Value::Object(live), Value::Object(config)) => {
            let mut object = live.clone();
            for (name, value) in config {
                let known = live.get(name);
                let value = known.map_or_else(|| value.clone(), |known| merged(known, value, place.field(name)));
                object.insert(name.clone(), value);
            }
            Value::Object(object)
        }
        (Merge::Set | Merge::Keys(_), Value::Array(live), Value::Array(config)) => {
            list(live, config, place, &merge).into()
        }
        _ => config.clone(),
    }
}

/// Items that are applied come in the order of the configuration; the others stay before the first applied one that followed them.
fn list(live: &[Value], config: &[Value], place: Place<'_>, merge: &Merge<'_>) -> Vec<Value> {
    let (live, config) = (place.steps(merge, live), place.steps(merge, config));
    let known: BTreeMap<&str, usize> = live.iter().enumerate().map(|(at, (step, _))| (step.as_str(), at)).collect();
    let wanted: BTreeSet<&str> = config.iter().map(|(step, _)| step.as_str()).collect();
    let mut others = live.iter().enumerate().filter(|(_, (step, _))| !wanted.contains(step.as_str())).peekable();
    let mut items = Vec::with_capacity(live.len() + config.len());
    let mut shared = config.iter().filter_map(|(step, _)| known.get(step.as_str())).peekable();
    let mut passed = 0;
    for (step, item) in &config {
        // Where the order is reversed, or nothing more is in both, all others come first.
        passed = shared.peek().map(|at| **at).filter(|at| *at >= passed).unwrap_or(live.len());
        while let Some((_, (_, other))) = others.next_if(|(at, _)| *at < passed) {
            items.push((*other).clone());
        }
        let place_before = known.get(step.as_str()).and_then(|_| shared.next()).copied();
        let before = place_before.and_then(|at| live.get(at)).map(|(_, before)| *before);
        items.push(before.map_or_else(|| (*item).clone(), |before| merged(before, item, place.item())));
    }
    items.extend(others.map(|(_, (_, other))| (*other).clone()));
    items
}

/// Takes out what was applied `before` and is in none of the sets `kept`; all are nodes of `FieldsV1`.
///
/// A structure goes with the last managed field in it, and the defaults that were filled into it go with it.
pub(super) fn prune(value: &mut Value, before: &Steps, kept: &[&Steps], place: Place<'_>) {
    let stays = |step: &str, value: &mut Value, inner: Place<'_>| {
        let Some(before) = before.get(step) else { return true };
        let holds = |node: &Value| is_member(node) || place.declares(step);
        let kept = kept.iter().filter_map(|steps| steps.get(step));
        if holds(before) && !kept.clone().any(holds) {
            return false;
        }
        let Some(below) = before.as_object().filter(|below| !below.is_empty()) else { return true };
        prune(value, below, &kept.filter_map(Value::as_object).collect::<Vec<_>>(), inner);
        !value.as_array().is_some_and(Vec::is_empty)
    };
    let merge = place.merge(value);
    match value {
        _ if matches!(merge, Merge::Whole) => {}
        Value::Object(object) => object.retain(|name, value| stays(&field_step(name), value, place.field(name))),
        Value::Array(items) => {
            items.retain_mut(|item| stays(&place.step(&merge, item).unwrap_or_default(), item, place.item()));
        }
        _ => {}
    }
}
