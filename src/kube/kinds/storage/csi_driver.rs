//! CSIDriver: what a driver of volumes can do, and wants to know.

use k8s_openapi::api::storage::v1::CSIDriver;
use serde_json::{Value, json};

use crate::default::{part, put};
use crate::kinds::Fields;
use crate::kinds::plain::Plain;
use crate::print::Printer;
use crate::print::column::{AGE, Column, NAME, Shown};
use crate::print::peek::{NONE, is_true, joined, list, or, text};
use crate::resource::{Resource, Strategy};
use crate::strategy::Stamp;
use crate::validate::amounts::immutable;
use crate::validate::causes::Causes;
use crate::validate::field::Field;
use crate::validate::volume;

const COLUMNS: &[Column] = &[
    NAME,
    Column::flag("AttachRequired", "Whether volumes must be attached before they are mounted."),
    Column::flag("PodInfoOnMount", "Whether the driver receives pod information on mount."),
    Column::flag("StorageCapacity", "Whether the driver publishes CSIStorageCapacity objects."),
    Column::text("TokenRequests", "The audiences of the ServiceAccount tokens that the driver receives."),
    Column::flag("RequiresRepublish", "Whether NodePublishVolume is called periodically for mounted volumes."),
    Column::text("Modes", "The supported volume lifecycle modes."),
    AGE,
];

pub(in crate::kinds) fn kind() -> Resource {
    let rules = Plain { defaults, created, counted: &["spec"], validate: volume::driver, change, ..Plain::RULES };
    Resource {
        printer: Printer::new(COLUMNS, cells),
        ..Resource::of::<CSIDriver>(Strategy { shows_deleted: true, ..Strategy::VERSIONED }, rules)
    }
}

fn defaults(driver: &mut Fields) {
    let Some(spec) = part(driver, "spec") else { return };
    put(spec, "attachRequired", true);
    for field in ["podInfoOnMount", "storageCapacity", "requiresRepublish", "seLinuxMount"] {
        put(spec, field, false);
    }
    put(spec, "fsGroupPolicy", "ReadWriteOnceWithFSType");
    if spec.get("volumeLifecycleModes").and_then(Value::as_array).is_none_or(Vec::is_empty) {
        spec.insert("volumeLifecycleModes".into(), json!(["Persistent"]));
    }
}

/// As in Kubernetes (`pkg/registry/storage/csidriver`), the generation starts with the first change of the spec.
fn created(driver: &mut Value, _stamp: &Stamp) {
    if let Some(metadata) = driver.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("generation");
    }
}

fn change(old: &Field, new: &Field, found: &mut Causes) {
    let (before, after) = (old.get("spec"), new.get("spec"));
    // Kubernetes tells this one under another name than it has.
    let attached = after.get("attachedRequired");
    immutable(&before.get("attachRequired"), &attached.holding(after.get("attachRequired").value()), found);
    immutable(&before.get("volumeLifecycleModes"), &after.get("volumeLifecycleModes"), found);
}

fn cells(shown: Shown<'_>) -> Vec<Value> {
    let object = shown.object;
    let flag = |name: &str| Value::from(is_true(object, &format!("/spec/{name}")));
    let audiences = list(object, "/spec/tokenRequests").iter().map(|token| text(token, "/audience"));
    let has_tokens = object.pointer("/spec/tokenRequests").is_some();
    let modes = joined(list(object, "/spec/volumeLifecycleModes").iter().filter_map(Value::as_str));
    vec![
        shown.name().into(),
        flag("attachRequired"),
        flag("podInfoOnMount"),
        flag("storageCapacity"),
        if has_tokens { joined(audiences).into() } else { "<unset>".into() },
        flag("requiresRepublish"),
        or(&modes, NONE).into(),
        shown.age().into(),
    ]
}
