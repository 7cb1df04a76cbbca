//! What a DELETE means for an object: gone at once, marked and waited for, or already on its way.

use std::time::Duration;

use serde_json::{Value, json};

use crate::json;
use crate::resource::Resource;
use shoal_model::Timestamp;

/// What becomes of the objects that it owns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Propagation {
    /// They are deleted after it is gone.
    Background,
    /// They are deleted before it goes.
    Foreground,
    /// They stay and lose their owner.
    Orphan,
}

/// What a DELETE does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Deletion {
    /// The object is removed in this write.
    Now,
    /// The object is marked (see [`mark`]) and removed when [`finished`] says so.
    Mark(Mark),
    /// The object is on its way already; nothing is written.
    Pending,
}

/// How an object is marked for deletion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mark {
    /// Time that it has to end by itself, from when deletion was first asked for.
    pub grace_seconds: i64,
    /// All its finalizers from now on.
    pub finalizers: Vec<String>,
}

const ORPHAN: &str = "orphan";
const FOREGROUND: &str = "foregroundDeletion";

impl Propagation {
    /// Reads `Orphan`, `Background`, `Foreground`.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "Orphan" => Some(Self::Orphan),
            "Background" => Some(Self::Background),
            "Foreground" => Some(Self::Foreground),
            _ => None,
        }
    }
}

/// Decides a DELETE. `grace_seconds` and `propagation` are what the client asked for; `None` leaves it to the object.
pub fn deletion(
    res: &Resource,
    value: &Value,
    grace_seconds: Option<i64>,
    propagation: Option<Propagation>,
) -> Deletion {
    let before = finalizers(value);
    let policed = before.iter().any(|name| name == ORPHAN || name == FOREGROUND);
    let own = (res.strategy.orphans_dependents && !policed).then_some(Propagation::Orphan);
    let mut after = finalizers_after(&before, propagation.or(own));
    let is_first = json::at(value, "/metadata/deletionTimestamp").is_null();
    after
        .extend(res.rules.finalizer().filter(|name| is_first && !before.iter().any(|one| one == name)).map(Into::into));
    let held = !after.is_empty() || res.rules.is_held(value);
    let grace = res.rules.grace_seconds(value, grace_seconds);
    if is_first {
        return if held || grace > 0 {
            Deletion::Mark(Mark { grace_seconds: grace, finalizers: after })
        } else {
            Deletion::Now
        };
    }
    let current = json::number(value, "/metadata/deletionGracePeriodSeconds");
    let asked = if grace_seconds.is_none() && grace > 0 { current } else { grace.min(current) };
    match (asked, held) {
        (0, false) => Deletion::Now,
        (asked, _) if asked < current || before != after => {
            Deletion::Mark(Mark { grace_seconds: asked, finalizers: after })
        }
        _ => Deletion::Pending,
    }
}

/// Writes a [`Deletion::Mark`] into the object.
pub fn mark(res: &Resource, value: &mut Value, mark: &Mark, now: Timestamp) {
    res.rules.mark_deleted(value);
    let Some(meta) = value.get_mut("metadata").and_then(Value::as_object_mut) else { return };
    let grace = Duration::from_secs(u64::try_from(mark.grace_seconds).unwrap_or(0));
    let stated = |name: &str| meta.get(name).and_then(Value::as_str).and_then(Timestamp::parse);
    let asked_at = stated("deletionTimestamp").map_or(now, |until| {
        let current = meta.get("deletionGracePeriodSeconds").and_then(Value::as_i64).unwrap_or(0);
        Timestamp(until.0.saturating_sub(current.saturating_mul(1_000_000)))
    });
    if stated("deletionTimestamp").is_none()
        && let Some(generation) = meta.get("generation").and_then(Value::as_i64).filter(|generation| *generation > 0)
    {
        meta.insert("generation".into(), generation.saturating_add(1).into());
    }
    meta.insert("deletionTimestamp".into(), (asked_at + grace).rfc3339().into());
    meta.insert("deletionGracePeriodSeconds".into(), mark.grace_seconds.into());
    if mark.finalizers.is_empty() {
        meta.remove("finalizers");
    } else {
        meta.insert("finalizers".into(), json!(mark.finalizers));
    }
}

/// Whether nothing holds a marked object any more: an update that leaves it so removes it.
pub fn finished(res: &Resource, value: &Value) -> bool {
    !json::at(value, "/metadata/deletionTimestamp").is_null()
        && json::number(value, "/metadata/deletionGracePeriodSeconds") == 0
        && finalizers(value).is_empty()
        && !res.rules.is_held(value)
}

fn finalizers(value: &Value) -> Vec<String> {
    json::list(value, "/metadata/finalizers").iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// The client's policy replaces whatever policy the finalizers expressed; without one, that stays.
fn finalizers_after(before: &[String], propagation: Option<Propagation>) -> Vec<String> {
    let Some(propagation) = propagation else { return before.to_vec() };
    let mut after: Vec<String> = before.iter().filter(|name| *name != ORPHAN && *name != FOREGROUND).cloned().collect();
    match propagation {
        Propagation::Orphan => after.push(ORPHAN.into()),
        Propagation::Foreground => after.push(FOREGROUND.into()),
        Propagation::Background => {}
    }
    after
}
