//! What an object counts: `status.used`, each name up to what `status.hard` says, or the disruptions that a budget allows. The
//! state machine counts, so that transactions which do so need not know of each other.

use bytes::{Bytes, BytesMut};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::splice::{decimal_len, spliced};
use crate::record::Decoded;
use crate::{Disruption, Record, Reservation};
use shoal_model::{Quantity, Revision, json_text};

#[derive(Deserialize)]
struct Budget {
    metadata: BudgetMetadata,
    status: BudgetStatus,
}

#[derive(Deserialize)]
struct BudgetMetadata {
    #[serde(default)]
    generation: i64,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "camelCase")]
struct BudgetStatus {
    observed_generation: i64,
    disruptions_allowed: i64,
    disrupted_pods: Option<Map<String, Value>>,
}

/// Whether a budget has a disruption left, by a status that is about its present spec.
pub fn allows_disruption(record: &Record) -> bool {
    serde_json::from_slice(&record.value).is_ok_and(|Budget { metadata, status }| {
        let has_room = status.disrupted_pods.is_none_or(|pods| pods.len() <= Disruption::MAX_UNCONFIRMED);
        has_room && status.disruptions_allowed > 0 && status.observed_generation >= metadata.generation
    })
}

/// The next version of a budget that allows a disruption.
pub fn disrupted(last: &Record, disruption: &Disruption, revision: Revision) -> Record {
    next(last, revision, |status| {
        let allowed = status.get("disruptionsAllowed")?.as_i64()?;
        status.insert("disruptionsAllowed".into(), (allowed - 1).into());
        fields(status, "disruptedPods")?.insert(disruption.pod.clone(), disruption.time.as_str().into());
        if allowed == 1 {
            say_exhausted(status, &disruption.time);
        }
        Some(())
    })
}

/// Turns the condition `DisruptionAllowed`, where the status has one.
fn say_exhausted(status: &mut Map<String, Value>, time: &str) {
    let conditions = status.get_mut("conditions").and_then(Value::as_array_mut).into_iter().flatten();
    let is_it = |one: &&mut Map<String, Value>| one.get("type").is_some_and(|name| name == "DisruptionAllowed");
    if let Some(condition) = conditions.filter_map(Value::as_object_mut).find(is_it) {
        let said = [("status", "False"), ("reason", "InsufficientPods"), ("lastTransitionTime", time)];
        condition.extend(said.map(|(field, value)| (field.to_owned(), value.into())));
    }
}

/// Whether `record` has room for `amounts`. One that limits nothing, or cannot be read, has.
pub fn fits(record: &Record, amounts: &[Reservation]) -> bool {
    let Some((_, status)) = status(&record.value) else { return true };
    let more = |one: &&Reservation| Quantity::parse(&one.amount).is_some_and(|amount| amount > Quantity::ZERO);
    amounts.iter().filter(more).all(|one| sum(&status, one).is_none_or(|(sum, limit, _)| sum <= limit))
}

/// The next version of `last`, with `amounts` added. There is one also where nothing is: whoever counts anew from the last one
/// learns that something has changed since.
pub fn counted(last: &Record, amounts: &[Reservation], revision: Revision) -> Record {
    next(last, revision, |status| {
        for one in amounts {
            let Some((sum, _, family)) = sum(status, one) else { continue };
            fields(status, "used")?.insert(one.name.clone(), sum.max(Quantity::ZERO).format(family).into());
        }
        Some(())
    })
}

/// The fields of the status' field `name`, which is made where there is none.
fn fields<'s>(status: &'s mut Map<String, Value>, name: &str) -> Option<&'s mut Map<String, Value>> {
    let field = status.entry(name).or_insert(Value::Null);
    if field.is_null() {
        *field = Map::new().into();
    }
    field.as_object_mut()
}

/// The next version of `last`, with the status as `change` leaves it.
fn next(last: &Record, revision: Revision, change: impl FnOnce(&mut Map<String, Value>) -> Option<()>) -> Record {
    let (value, splice) = changed(last, change).unwrap_or_else(|| (last.value.clone(), last.splice));
    let value = spliced(&value, splice as usize, decimal_len(last.modified), revision);
    Record { key: last.key.clone(), modified: revision, value, splice, decoded: Decoded::default(), ..*last }
}

/// The text of the status, and what it says.
fn status(value: &[u8]) -> Option<(&str, Map<String, Value>)> {
    let text = json_text::field(value, "status").ok()??;
    Some((text, serde_json::from_str(text).ok()?))
}

/// What is used with an amount added, its limit, and the form that the limit is written in; `None` where it has none.
fn sum(status: &Map<String, Value>, one: &Reservation) -> Option<(Quantity, Quantity, shoal_model::quantity::Family)> {
    let said = |part: &str| status.get(part)?.get(&one.name)?.as_str();
    let (limit, family) = Quantity::parse_with_family(said("hard")?)?;
    let used = said("used").and_then(Quantity::parse).unwrap_or_default();
    Some((used + Quantity::parse(&one.amount)?, limit, family))
}

/// The value with another status, still with the old revision in it, and where that is.
fn changed(last: &Record, change: impl FnOnce(&mut Map<String, Value>) -> Option<()>) -> Option<(Bytes, u32)> {
    let (text, mut status) = status(&last.value)?;
    change(&mut status)?;
    let new = serde_json::to_string(&status).ok()?;
    let start = text.as_ptr().addr().checked_sub(last.value.as_ptr().addr())?;
    let mut value = BytesMut::with_capacity(last.value.len() + new.len());
    value.extend_from_slice(last.value.get(..start)?);
    value.extend_from_slice(new.as_bytes());
    value.extend_from_slice(last.value.get(start + text.len()..)?);
    let splice = last.splice as usize;
    let splice = if splice < start { splice } else { splice + new.len() - text.len() };
    Some((value.freeze(), u32::try_from(splice).ok()?))
}
