//! The parts of a CustomResourceDefinition beside its schemas: names, columns, scale paths, selectable fields, conversion.

use std::collections::BTreeSet;

use serde_json::Value;

use super::causes::{Causes, FieldLimits, Limit};
use super::field::Field;
use super::{amounts, hooks, names};
use shoal_model::CollectTree as _;

const WARNING_MAX: usize = 256;
const SELECTABLE_MAX: usize = 8;
const COLUMN_TYPES: &str = "boolean,date,integer,number,string";
const COLUMN_FORMATS: &str = "byte,date,date-time,double,float,int32,int64,password";
const NAMES: FieldLimits = &[
    ("plural", Limit::Text(label)),
    ("singular", Limit::Text(label)),
    ("kind", Limit::Text(names::kind)),
    ("listKind", Limit::Text(names::kind)),
];
const SCALE: FieldLimits = &[
    ("specReplicasPath", Limit::Required),
    ("specReplicasPath", Limit::Text(|path| path_under(path, &[".spec."], ".spec"))),
    ("statusReplicasPath", Limit::Required),
    ("statusReplicasPath", Limit::Text(|path| path_under(path, &[".status."], ".status"))),
    ("labelSelectorPath", Limit::Text(|path| path_under(path, &[".spec.", ".status."], "either .spec or .status"))),
];
const NOT_SCALAR: &str = "must point to a field of type string, boolean or integer. Enum string fields and strings with formats are allowed.";
const PRESERVES: &str =
    "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";

/// The rule of a part of a version, which is given too.
type PartRule = fn(&Field, &Field, &mut Causes);
const PARTS: [(&str, PartRule); 3] = [
    ("subresources", |parts, _, found| scale(&parts.get("scale"), found)),
    ("additionalPrinterColumns", |columns, _, found| columns.items().for_each(|one| column(&one, found))),
    ("selectableFields", selectable),
];

/// The name of a resource or a version.
pub fn label(text: &str) -> Vec<String> {
    names::joined(&names::letter_label(text))
}

/// Names that are asked for, or accepted.
pub fn names(names: &Field, found: &mut Causes) {
    found.limits(names, NAMES);
    names.get("shortNames").items().chain(names.get("categories").items()).for_each(|name| found.syntax(&name, label));
    if !names.get("kind").is_empty() && names.get("kind").text() == names.get("listKind").text() {
        found.invalid(&names.get("listKind"), "kind and listKind may not be the same");
    }
}

/// The spec.
pub fn spec(spec: &Field, found: &mut Causes) {
    let (versions, preserves) = (spec.get("versions"), spec.get("preserveUnknownFields"));
    versions.items().for_each(|version| deprecation(&version, found));
    if versions.items().map(|version| version.get("name").text()).collect_tree::<BTreeSet<_>>().len() < versions.len() {
        found.invalid(&versions, "must contain unique version names");
    }
    for (name, rule) in PARTS {
        // What all versions have alike is told once, as a field of the spec.
        match versions
            .items()
            .next()
            .filter(|first| versions.items().all(|one| one.get(name).value() == first.get(name).value()))
        {
            Some(first) => rule(&spec.get(name).holding(first.get(name).value()), &first, found),
            None => versions.items().for_each(|version| rule(&version.get(name), &version, found)),
        }
    }
    webhook(&spec.get("conversion"), found);
    if preserves.is_true() {
        found.invalid(&preserves, PRESERVES);
    }
}

fn deprecation(version: &Field, found: &mut Causes) {
    let warning = version.get("deprecationWarning");
    match warning.text() {
        _ if !warning.is_set() => {}
        _ if !version.get("deprecated").is_true() => found.invalid(&warning, "can only be set for deprecated versions"),
        "" => found.invalid(&warning, "must not be an empty string"),
        text if text.len() > WARNING_MAX => {
            found.invalid(&warning, &format!("must be <= {WARNING_MAX} characters long"));
        }
        text => {
            if let Some(at) = text.find(char::is_control) {
                let why = "must only contain printable UTF-8 characters";
                found.invalid(&warning, &format!("{why}; non-printable character found at index {at}"));
            }
        }
    }
}

fn scale(scale: &Field, found: &mut Causes) {
    if scale.is_set() {
        found.limits(scale, SCALE);
    }
}

fn path_under(path: &str, roots: &[&str], told: &str) -> Vec<String> {
    if roots.iter().any(|root| path.starts_with(root)) {
        Vec::new()
    } else if path.starts_with('.') {
        vec![format!("should be a json path under {told}")]
    } else {
        vec!["must be a simple json path starting with .".to_owned()]
    }
}

fn column(column: &Field, found: &mut Causes) {
    found.limit(&column.get("name"), Limit::Required);
    if column.get("type").is_empty() {
        found.required(&column.get("type"), &format!("must be one of {COLUMN_TYPES}"));
    }
    for (field, known) in [(column.get("type"), COLUMN_TYPES), (column.get("format"), COLUMN_FORMATS)] {
        if !field.is_empty() && !known.split(',').any(|one| one == field.text()) {
            found.invalid(&field, &format!("must be one of {known}"));
        }
    }
    names::required(
        &column.get("JSONPath").holding(column.get("jsonPath").value()),
        |path| path_under(path, &["."], ""),
        found,
    );
}

fn selectable(fields: &Field, version: &Field, found: &mut Causes) {
    let (root, before) = (version.get("schema").get("openAPIV3Schema").value(), found.len());
    for field in fields.items() {
        let path = field.get("jsonPath");
        match type_at(root, path.text()) {
            _ if path.is_empty() => found.required(&path, ""),
            Err(why) => found.invalid(&path, &format!("is an invalid path: {why}")),
            Ok(_) if path.text().starts_with(".metadata.") => {
                found.invalid(&path, "must not point to fields in metadata");
            }
            Ok("string" | "boolean" | "integer") => {}
            Ok(_) => found.invalid(&path, NOT_SCALAR),
        }
    }
    if found.len() == before {
        amounts::unique_by(fields, "jsonPath", found);
    }
    found.limit(fields, Limit::Items(SELECTABLE_MAX));
}

fn type_at<'v>(root: &'v Value, path: &str) -> Result<&'v str, String> {
    let mut steps = path.split('.');
    if let Some(first) = steps.next().filter(|first| !first.is_empty()) {
        return Err(format!("expected [ or . but got: {first}"));
    }
    let schema = steps.try_fold(root, |schema, step| {
        schema.get("properties").map_or(schema.get("additionalProperties"), |all| all.get(step))
    });
    schema.map(|schema| crate::json::text(schema, "/type")).ok_or_else(|| "does not refer to a valid field".to_owned())
}

fn webhook(conversion: &Field, found: &mut Causes) {
    let webhook = conversion.get("webhook");
    let client = conversion.get("webhookClientConfig").holding(webhook.get("clientConfig").value());
    let versions = conversion.get("conversionReviewVersions").holding(webhook.get("conversionReviewVersions").value());
    if conversion.get("strategy").text() != "Webhook" {
        for (field, _) in
            [(client, client.is_set()), (versions, !versions.is_empty())].iter().filter(|(_, is_set)| *is_set)
        {
            found.forbidden(field, "should not be set when strategy is not set to Webhook");
        }
        return;
    }
    if client.is_set() {
        hooks::client(&client, found);
    } else {
        found.required(&client, "required when strategy is set to Webhook");
    }
    if versions.is_empty() { found.required(&versions, "") } else { hooks::review_versions(&versions, found) }
}
