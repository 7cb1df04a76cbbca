//! An applied configuration merged into an object, and what its manager no longer wants taken out.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::field_set::{field_step, is_member};
use super::place::{Merge, Place};
use shoal_model::CollectTree as _;

type Steps = Map<String, Value>;

/// Merges `config` into `live`.
pub(super) fn merge(live: &mut Value, config: &Value, place: Place<'_>) {
    match (place.merge(config), live, config) {
        (_, live, Value::Null) if place.has_parts(live) => {}
        (Merge::Fields, Value::Object(live), Value::Object(config)) => {
            for (name, value) in config {
                match live.get_mut(name) {
                    Some(known) => merge(known, value, place.field(name)),
                    None => drop(live.insert(name.clone(), value.clone())),
                }
            }
        }
        (strategy @ (Merge::Set | Merge::Keys(_)), Value::Array(live), Value::Array(config)) => {
            *live = list(live, config, place, &strategy);
        }
        (_, live, _) => live.clone_from(config),
    }
}

/// Items that are applied come in the order of the configuration; the others stay before the first applied one that followed them.
///
/// Moves the items out of `live`.
fn list(live: &mut [Value], config: &[Value], place: Place<'_>, strategy: &Merge<'_>) -> Vec<Value> {
    let config = place.steps(strategy, config);
    let steps: Vec<String> = place.steps(strategy, live).into_iter().map(|(step, _)| step).collect();
    let known: BTreeMap<&str, usize> = steps.iter().enumerate().map(|(at, step)| (step.as_str(), at)).collect_tree();
    let wanted: BTreeSet<&str> = config.iter().map(|(step, _)| step.as_str()).collect_tree();
    let mut others = steps.iter().enumerate().filter(|(_, step)| !wanted.contains(step.as_str())).peekable();
    let mut items = Vec::with_capacity(steps.len() + config.len());
    let mut shared = config.iter().filter_map(|(step, _)| known.get(step.as_str())).peekable();
    let mut take = |at: usize| live.get_mut(at).map(Value::take);
    let mut passed = 0;
    for (step, applied) in &config {
        // Where the order is reversed, or nothing more is in both, all others come first.
        passed = shared.peek().map(|at| **at).filter(|at| *at >= passed).unwrap_or(steps.len());
        while let Some((at, _)) = others.next_if(|(at, _)| *at < passed) {
            items.extend(take(at));
        }
        let position = known.get(step.as_str()).and_then(|_| shared.next());
        let mut item = position.and_then(|at| take(*at)).unwrap_or_default();
        merge(&mut item, applied, place.item());
        items.push(item);
    }
    items.extend(others.filter_map(|(at, _)| take(at)));
    items
}

/// Takes out what was applied `before` and is not in `kept`; both are nodes of `FieldsV1`.
///
/// A structure goes with the last managed field in it, and the defaults that were filled into it go with it.
pub(super) fn prune(value: &mut Value, before: &Steps, kept: Option<&Steps>, place: Place<'_>) {
    let stays = |step: &str, value: &mut Value, inner: Place<'_>| {
        let Some(before) = before.get(step) else { return true };
        let holds = |node: &Value| is_member(node) || place.declares(step);
        let kept = kept.and_then(|steps| steps.get(step));
        if holds(before) && !kept.is_some_and(holds) {
            return false;
        }
        let Some(below) = before.as_object().filter(|below| !below.is_empty()) else { return true };
        prune(value, below, kept.and_then(Value::as_object), inner);
        !value.as_array().is_some_and(Vec::is_empty)
    };
    let strategy = place.merge(value);
    match value {
        _ if matches!(strategy, Merge::Whole) => {}
        Value::Object(object) => object.retain(|name, value| stays(&field_step(name), value, place.field(name))),
        Value::Array(items) => {
            items.retain_mut(|item| stays(&place.step(&strategy, item).unwrap_or_default(), item, place.item()));
        }
        _ => {}
    }
}
