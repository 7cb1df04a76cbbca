//! The annotations that turn on and bound automatic resizing. The API's warnings and the autoscaler both read them here.
//!
//! An invalid value is a warning and not an error, because earlier releases stored any value. It turns resizing off.

use std::time::Duration;

use serde_json::Value;

use crate::json::at;
use shoal_model::Quantity;

pub const RESIZE: &str = "shoal.dev/resize";
pub const RESIZE_CPU: &str = "shoal.dev/resize-cpu";
pub const RESIZE_MEMORY: &str = "shoal.dev/resize-memory";
pub const SHRINK_AFTER: &str = "shoal.dev/resize-shrink-after";

/// The kinds of the `apps` group that can be resized.
const KINDS: [&str; 3] = ["Deployment", "StatefulSet", "DaemonSet"];
/// A day of history includes the daily peak.
const DEFAULT_SHRINK_AFTER: Duration = Duration::from_secs(24 * 3600);
/// From the history that any recommendation needs to the most that a node is sure to have.
const SHRINK_AFTER_MINUTES: std::ops::RangeInclusive<u64> = 5..=6 * 24 * 60;

/// The resize settings of one workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AutoResize {
    /// In millicores.
    pub cpu: RequestBounds,
    /// In bytes.
    pub memory: RequestBounds,
    /// The history that is needed before a request is lowered.
    pub shrink_after: Duration,
}

/// The range of the request of each container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestBounds {
    /// Derived from the request in the pod template.
    Unstated,
    Off,
    /// Inclusive, positive and ordered.
    Between(i64, i64),
}

impl AutoResize {
    /// Reads the annotations. `None` if resizing is not requested. The error names the invalid annotation.
    pub fn read<'a>(annotation: impl Fn(&str) -> Option<&'a str>) -> Result<Option<Self>, String> {
        let invalid = |key: &str, expected: &str| {
            let value: String = annotation(key).unwrap_or_default().chars().take(64).collect();
            format!("metadata.annotations[{key}]: invalid value {value:?}: must be {expected}; pods are not resized")
        };
        match annotation(RESIZE) {
            None | Some("off") => return Ok(None),
            Some("auto") => {}
            Some(_) => return Err(invalid(RESIZE, "\"auto\" or \"off\"")),
        }
        let cpu = bounds(annotation(RESIZE_CPU), Quantity::millis);
        let memory = bounds(annotation(RESIZE_MEMORY), Quantity::units);
        let shrink_after = annotation(SHRINK_AFTER).map_or(Some(DEFAULT_SHRINK_AFTER), duration);
        Ok(Some(Self {
            cpu: cpu.ok_or_else(|| invalid(RESIZE_CPU, "\"off\" or a range such as \"100m..2\""))?,
            memory: memory.ok_or_else(|| invalid(RESIZE_MEMORY, "\"off\" or a range such as \"64Mi..1Gi\""))?,
            shrink_after: shrink_after.ok_or_else(|| invalid(SHRINK_AFTER, "from 5m to 6d, in m, h or d"))?,
        }))
    }
}

/// The warning about the resize annotations of an object of `kind`, if they will have no effect.
pub fn warning(kind: &str, object: &Value) -> Option<String> {
    let annotations = at(object, "/metadata/annotations").as_object()?;
    let key =
        [RESIZE, RESIZE_CPU, RESIZE_MEMORY, SHRINK_AFTER].into_iter().find(|key| annotations.contains_key(*key))?;
    if !KINDS.contains(&kind) {
        // A Deployment copies its annotations to its ReplicaSets.
        let is_owned = !at(object, "/metadata/ownerReferences").is_null();
        let text = "has an effect only in the metadata of a Deployment, StatefulSet or DaemonSet";
        return (!is_owned).then(|| format!("metadata.annotations[{key}]: {text}"));
    }
    if key != RESIZE {
        return Some(format!("metadata.annotations[{key}]: has no effect without {RESIZE}: auto"));
    }
    AutoResize::read(|key| annotations.get(key)?.as_str()).err()
}

fn bounds(text: Option<&str>, amount: fn(Quantity) -> i64) -> Option<RequestBounds> {
    match text {
        None => Some(RequestBounds::Unstated),
        Some("off") => Some(RequestBounds::Off),
        Some(text) => {
            let (min, max) = text.split_once("..")?;
            let min = amount(Quantity::parse(min.trim())?);
            let max = amount(Quantity::parse(max.trim())?);
            (0 < min && min <= max).then_some(RequestBounds::Between(min, max))
        }
    }
}

fn duration(text: &str) -> Option<Duration> {
    let units = [('m', 1), ('h', 60), ('d', 24 * 60)];
    let minutes = units
        .into_iter()
        .find_map(|(unit, minutes)| text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(minutes))?;
    SHRINK_AFTER_MINUTES.contains(&minutes).then(|| Duration::from_secs(minutes * 60))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn auto_resize_warns_of_annotations_without_effect() {
        for (kind, annotations, expected) in [
            ("Deployment", json!({ RESIZE: "auto", RESIZE_CPU: "100m..2", SHRINK_AFTER: "2h" }), None),
            ("DaemonSet", json!({ RESIZE: "off", RESIZE_CPU: "1..2" }), None),
            ("Deployment", json!({ RESIZE: "yes" }), Some("must be \"auto\" or \"off\"")),
            ("Deployment", json!({ RESIZE: "auto", RESIZE_CPU: "2..1" }), Some("resize-cpu]: invalid")),
            ("Deployment", json!({ RESIZE: "auto", RESIZE_MEMORY: "0..1Gi" }), Some("resize-memory]: invalid")),
            ("Deployment", json!({ RESIZE: "auto", SHRINK_AFTER: "1m" }), Some("from 5m to 6d")),
            ("StatefulSet", json!({ RESIZE_CPU: "1..2" }), Some("no effect without")),
            ("Job", json!({ RESIZE: "auto" }), Some("only in the metadata of a Deployment")),
        ] {
            let found = warning(kind, &json!({ "metadata": { "annotations": annotations } }));
            assert_eq!(found.is_some(), expected.is_some(), "{annotations}: {found:?}");
            assert!(found.unwrap_or_default().contains(expected.unwrap_or_default()), "{annotations}");
        }
    }
}
