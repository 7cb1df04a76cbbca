//! Events, in the older form, that they are stored in, and in the newer one (`events.k8s.io`), which is strict.

use serde_json::Value;

use super::amounts;
use super::causes::{Causes, Limit};
use super::field::Field;
use super::finalizer::has_domain;
use super::syntax;

/// Texts of an event that says when it happened: whether each must be there, and how many bytes it may have.
const TEXTS: [(&str, bool, usize); 3] =
    [("reportingInstance", true, 128), ("action", true, 128), ("reason", true, 128)];
const MESSAGE_MAX: usize = 1024;
/// What the newer form has in place of other fields, and what faults are told on.
const RENAMED: [(&str, &str); 6] = [
    ("regarding", "involvedObject"),
    ("note", "message"),
    ("deprecatedSource", "source"),
    ("deprecatedFirstTimestamp", "firstTimestamp"),
    ("deprecatedLastTimestamp", "lastTimestamp"),
    ("deprecatedCount", "count"),
];
const FIXED: [&str; 7] =
    ["reason", "type", "eventTime", "action", "related", "reportingController", "reportingInstance"];

/// An event lives where the object lives that it is about; events about cluster-scoped objects live in `default`. One that
/// says when it happened (`eventTime`) is of the newer form, and says who tells it too.
pub fn event(event: &Field, found: &mut Causes) {
    let about = event.get("involvedObject");
    let (about, namespace) = (about.get("namespace"), event.get("metadata").get("namespace").text());
    let is_new = event.get("eventTime").is_set();
    let agrees = match about.text() {
        "" => namespace == "default" || is_new && namespace == "kube-system",
        about => is_new || about == namespace,
    };
    if !agrees {
        found.invalid(&about, "does not match event.namespace");
    }
    if is_new {
        teller(event, "reportingComponent", "message", found);
    }
}

/// Who tells an event, and what.
fn teller(event: &Field, reporter: &str, message: &str, found: &mut Causes) {
    let reporter = event.get(reporter);
    found.limit(&reporter, Limit::Required);
    found.syntax(&reporter, syntax::qualified_name);
    for (name, needed, most) in TEXTS {
        let text = event.get(name);
        if needed && text.is_empty() {
            found.required(&text, "");
        }
        too_long(&text, &text, most, found);
    }
    too_long(&event.get(message), &event.get("message"), MESSAGE_MAX, found);
}

fn too_long(text: &Field, told: &Field, most: usize, found: &mut Causes) {
    if text.text().len() > most {
        found.invalid_as(told, "", &format!("can have at most {most} characters"));
    }
}

/// A new event in the newer form.
pub fn new_event(event: &Field, found: &mut Causes) {
    let time = event.get("eventTime");
    if time.is_set() {
        teller(event, "reportingController", "note", found);
    }
    let metadata = event.get("metadata");
    found.limit(&metadata.get("name"), Limit::Text(syntax::subdomain_name));
    finalizers(event, found);
    series(&event.get("series"), found);
    found.limit(&time, Limit::Required);
    let kind = event.get("type");
    if !matches!(kind.text(), "Normal" | "Warning") {
        found.invalid_as(&kind, "", &format!("has invalid value: {}", kind.text()));
    }
    // Only the older form has them.
    for (name, told) in RENAMED.iter().filter(|(name, _)| name.starts_with("deprecated")) {
        let field = event.get(name);
        let says = match field.value() {
            Value::Object(parts) => parts.values().any(|part| !part.is_null() && part != ""),
            value => !value.is_null() && value != 0,
        };
        if says {
            found.invalid_as(&event.get(told), "", "needs to be unset");
        }
    }
}

/// The next version of one: only its series goes on.
pub fn changed_event(old: &Field, new: &Field, found: &mut Causes) {
    if old.get("metadata").get("finalizers").value() != new.get("metadata").get("finalizers").value() {
        finalizers(new, found);
    }
    let (before, after) = (old.get("series"), new.get("series"));
    if before.value() != after.value() {
        series(&after, found);
    }
    for (name, told) in RENAMED.into_iter().chain(FIXED.map(|name| (name, name))) {
        let (before, after) = (old.get(name), new.get(name));
        amounts::immutable(&before, &new.get(told).holding(after.value()), found);
    }
}

/// Unlike the core group, `events.k8s.io` requires a domain in a finalizer's name.
fn finalizers(event: &Field, found: &mut Causes) {
    for name in event.get("metadata").get("finalizers").items() {
        has_domain(&name, found);
    }
}

fn series(series: &Field, found: &mut Causes) {
    if !series.is_set() {
        return;
    }
    let count = series.get("count");
    if count.int().unwrap_or(0) < 2 {
        found.invalid_as(&count, "", "should be at least 2");
    }
    found.limit(&series.get("lastObservedTime"), Limit::Required);
}
