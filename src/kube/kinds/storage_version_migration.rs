//! StorageVersionMigration: a request to rewrite all objects of a resource in its storage version.

use k8s_openapi::api::storagemigration::v1::StorageVersionMigration;
use serde_json::{Value, json};

use super::{Fields, Rules};
use crate::default::part;
use crate::print::Printer;
use crate::print::column::{Column, NAME, Shown};
use crate::print::peek::{list, text};
use crate::resource::{Resource, Strategy, Subresource};
use crate::strategy::carry_user_metadata;
use crate::validate::causes::{Causes, Limit};
use crate::validate::field::Field;
use crate::validate::{amounts, syntax};

const COLUMNS: &[Column] =
    &[NAME, Column::text("Resource", "The resource to migrate."), Column::text("Status", "The migration's state.")];

pub(super) fn kind() -> Resource {
    Resource {
        subresources: vec![Subresource::status("StorageVersionMigration")],
        printer: Printer::new(COLUMNS, cells),
        ..Resource::of::<StorageVersionMigration>(Strategy::VERSIONED, MigrationRules)
    }
}

fn cells(shown: Shown<'_>) -> Vec<Value> {
    let object = shown.object;
    let resource = format!("{}.{}", text(object, "/spec/resource/resource"), text(object, "/spec/resource/group"));
    let state = ["Succeeded", "Failed", "Running"].into_iter().find(|name| is_true(object, name));
    vec![shown.name().into(), resource.trim_end_matches('.').into(), state.unwrap_or("Unknown").into()]
}

fn is_true(migration: &Value, condition: &str) -> bool {
    let conditions = list(migration, "/status/conditions");
    conditions.iter().any(|one| text(one, "/type") == condition && text(one, "/status") == "True")
}

struct MigrationRules;

impl Rules for MigrationRules {
    fn apply_defaults(&self, object: &mut Fields) {
        part(object, "status");
    }

    fn initial_status(&self) -> Option<Value> {
        Some(json!({}))
    }

    fn prepare_update(&self, subresource: Option<&str>, old: &Value, new: &mut Value) {
        if subresource == Some("status") {
            carry_user_metadata(old, new);
        }
    }

    fn validate(&self, object: &Field, found: &mut Causes) {
        let spec = object.get("spec");
        let target = spec.get("resource");
        let resource = target.get("resource");
        if resource.is_empty() {
            found.required(&resource, "resource is required to be set");
        }
        found.limit(&resource, Limit::Text(syntax::letter_label));
        found.limit(&target.get("group"), Limit::Text(syntax::subdomain_name));
    }

    fn validate_update(&self, _subresource: Option<&str>, old: &Field, new: &Field, found: &mut Causes) {
        amounts::immutable(&old.get("spec"), &new.get("spec"), found);
    }

    fn validate_part(&self, _subresource: &str, old: &Field, new: &Field, found: &mut Causes) {
        let old_status = old.get("status");
        let status = new.get("status");
        let old_version = old_status.get("resourceVersion");
        let version = status.get("resourceVersion");
        let digits = version.text();
        if digits.starts_with('0') || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
            found.invalid(&version, &format!("resource version is not well formed: {digits}"));
        }
        let conditions = status.get("conditions");
        amounts::conditions(&conditions, found);
        if !old_version.is_empty() {
            amounts::immutable(&old_version, &version, found);
        }
        if is_true(new.value(), "Succeeded") && is_true(new.value(), "Failed") {
            found.invalid_unshown(&conditions, "Both success and failed conditions cannot be true at the same time");
        }
        for (condition, name) in [("Succeeded", "Success"), ("Failed", "Failed")] {
            if is_true(old.value(), condition) && !is_true(new.value(), condition) {
                found.invalid_unshown(&conditions, &format!("{name} condition cannot be set to false once it is true"));
            }
        }
    }
}
