//! ResourceClaim: devices that are asked for, and those that were given.

use std::collections::BTreeSet;

use k8s_openapi::api::resource::v1::ResourceClaim;
use serde_json::{Value, json};

use super::{requests, reset_metadata};
use crate::default::{existing, items, part};
use crate::kinds::{Fields, Rules};
use crate::print::Printer;
use crate::print::column::{AGE, Column, NAME, Shown};
use crate::print::peek::{joined, list, text};
use crate::resource::{Resource, Strategy, Subresource};
use crate::validate::causes::Causes;
use crate::validate::field::Field;
use crate::validate::{amounts, devices};
use shoal_model::CollectTree as _;

const COLUMNS: &[Column] = &[NAME, Column::text("State", "The allocation state of the claim."), AGE];

pub(in crate::kinds) fn kind() -> Resource {
    Resource {
        subresources: vec![Subresource::status("ResourceClaim")],
        printer: Printer::new(COLUMNS, cells),
        ..Resource::of::<ResourceClaim>(Strategy { shows_deleted: true, ..Strategy::PLAIN }, ClaimRules)
    }
}

struct ClaimRules;

impl Rules for ClaimRules {
    fn apply_defaults(&self, object: &mut Fields) {
        defaults(object);
    }

    fn initial_status(&self) -> Option<Value> {
        Some(json!({}))
    }

    fn prepare_update(&self, subresource: Option<&str>, old: &Value, new: &mut Value) {
        if subresource == Some("status") {
            reset_metadata(old, new);
            drop_deallocated_devices(old, new);
        }
    }

    // The spec is immutable, so an update does not compile its selectors again.
    fn validate_create(&self, object: &Field, found: &mut Causes) {
        devices::claim(&object.get("spec"), found);
    }

    fn validate_update(&self, _subresource: Option<&str>, old: &Field, new: &Field, found: &mut Causes) {
        amounts::immutable(&old.get("spec"), &new.get("spec"), found);
    }

    fn validate_part(&self, _subresource: &str, old: &Field, new: &Field, found: &mut Causes) {
        devices::allocation::status(old, new, found);
    }
}

/// Removes the entries of `status.devices` whose devices leave the allocation. The client that deallocates a claim need
/// not know that drivers report there.
fn drop_deallocated_devices(old: &Value, new: &mut Value) {
    let key = |device: &Value| ["/driver", "/pool", "/device", "/shareID"].map(|name| text(device, name).to_owned());
    let allocated =
        |claim: &Value| list(claim, "/status/allocation/devices/results").iter().map(key).collect_tree::<BTreeSet<_>>();
    if list(new, "/status/devices").is_empty() {
        return;
    }
    let (before, after) = (allocated(old), allocated(new));
    let Some(status) = new.get_mut("status").and_then(Value::as_object_mut) else { return };
    let Some(Value::Array(mut devices)) = status.remove("devices") else { return };
    devices.retain(|device| after.contains(&key(device)) || !before.contains(&key(device)));
    if !devices.is_empty() {
        status.insert("devices".into(), devices.into());
    }
}

fn defaults(claim: &mut Fields) {
    part(claim, "spec").into_iter().for_each(requests);
    let devices = part(claim, "status").and_then(|status| existing(existing(status, "allocation")?, "devices"));
    devices.into_iter().flat_map(|devices| items(devices, "results")).for_each(super::tolerations);
}

fn cells(shown: Shown<'_>) -> Vec<Value> {
    let object = shown.object;
    let is_leaving = !text(object, "/metadata/deletionTimestamp").is_empty();
    let is_given = object.pointer("/status/allocation").is_some();
    let is_used = is_given && !list(object, "/status/reservedFor").is_empty();
    let states = [
        (is_leaving, "deleted"),
        (!is_given && !is_leaving, "pending"),
        (is_given, "allocated"),
        (is_used, "reserved"),
    ];
    let states = joined(states.iter().filter(|(holds, _)| *holds).map(|(_, state)| state));
    vec![shown.name().into(), states.into(), shown.age().into()]
}
