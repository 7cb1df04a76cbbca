//! Claims of persistent volumes, in templates and by themselves.

use super::causes::{Causes, FieldLimits, Limit};
use super::field::Field;
use super::{meta, selector, syntax};

const MODES: &[&str] = &["ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod"];
const SPEC: FieldLimits = &[
    ("storageClassName", Limit::Text(syntax::subdomain_name)),
    ("volumeMode", Limit::OneOf(&["Block", "Filesystem"])),
];

/// A template that a claim is made from for each pod: only labels and annotations of its metadata have a meaning.
pub fn template(template: &Field, found: &mut Causes) {
    let meta = template.get("metadata");
    meta::annotations(&meta.get("annotations"), found);
    meta::labels(&meta.get("labels"), found);
    for (name, _) in meta.entries().filter(|(name, _)| !matches!(*name, "annotations" | "labels")) {
        found.forbidden(&meta.get(name), "cannot be set");
    }
    spec(&template.get("spec"), found);
}

/// What a claim asks for.
pub fn spec(spec: &Field, found: &mut Causes) {
    selector::selector(&spec.get("selector"), found);
    access_modes(&spec.get("accessModes"), "at least 1 access mode is required", found);
    let resources = spec.get("resources");
    let requests = resources.get("requests");
    let (asked, told) = (requests.get("storage"), resources.entry("storage"));
    match asked.quantity() {
        None => found.required(&told, ""),
        Some(size) if size.nano <= 0 => found.invalid_as(&told, asked.text(), "must be greater than zero"),
        Some(_) => {}
    }
    found.limits(spec, SPEC);
    for name in ["dataSource", "dataSourceRef"] {
        let source = spec.get(name);
        if source.is_set() {
            data_source(&source, found);
        }
    }
    let (older, newer) = (spec.get("dataSource"), spec.get("dataSourceRef"));
    if older.is_set() && newer.is_set() && older.value() != newer.value() {
        found.invalid_as(spec, older.path(), "must match dataSourceRef");
    }
    found.limit(&spec.get("volumeAttributesClassName"), Limit::Text(syntax::subdomain_name));
}

/// How many nodes and pods may use a volume at once.
pub fn access_modes(modes: &Field, missing: &str, found: &mut Causes) {
    if modes.is_empty() {
        found.required(modes, missing);
    }
    for mode in modes.items().filter(|mode| !MODES.contains(&mode.text())) {
        found.not_supported_as(modes, mode.value(), MODES);
    }
    let alone = |mode: &Field| mode.text() == "ReadWriteOncePod";
    if modes.items().any(|mode| alone(&mode)) && modes.items().any(|mode| !alone(&mode)) {
        found.forbidden(modes, "may not use ReadWriteOncePod with other access modes");
    }
}

fn data_source(source: &Field, found: &mut Causes) {
    let (kind, group) = (source.get("kind"), source.get("apiGroup"));
    found.limit(&source.get("name"), Limit::Required);
    found.limit(&kind, Limit::Required);
    if group.is_empty() && kind.text() != "PersistentVolumeClaim" {
        found.invalid_as(source, kind.text(), "must be 'PersistentVolumeClaim' when referencing the default apiGroup");
    }
    found.limit(&group, Limit::Text(syntax::subdomain_name));
}
