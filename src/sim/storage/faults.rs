//! Planted faults of the volume controller: for volumes in one phase, its plan is replaced by a wrong write.

use serde_json::{Value, json};

use crate::controllers::faults::PlantedFault;
use shoal_kube::json::{self, text};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_plan::{Command, Snapshot};

const CONTROLLER: &str = "persistentvolume";

/// One for each invariant.
pub const ALL: &[PlantedFault] = &[
    PlantedFault {
        name: "offer-released-volumes",
        controller: CONTROLLER,
        spoil: |commands, volume, _| set_spec(commands, volume, "Released", "claimRef", &Value::Null),
    },
    PlantedFault {
        name: "attach-to-many-nodes",
        controller: CONTROLLER,
        spoil: |commands, volume, _| set_spec(commands, volume, "Bound", "accessModes", &json!(["ReadWriteMany"])),
    },
    PlantedFault {
        name: "reclaim-retained-volumes",
        controller: CONTROLLER,
        spoil: |commands, volume, _| {
            set_spec(commands, volume, "Released", "persistentVolumeReclaimPolicy", &json!("Delete"));
        },
    },
    PlantedFault { name: "release-bound-volumes", controller: CONTROLLER, spoil: release_early },
];

fn set_spec(commands: &mut Vec<Command>, volume: &Object, phase: &str, field: &str, value: &Value) {
    let differs = |body: Value| body.pointer(&format!("/spec/{field}")).unwrap_or(&Value::Null) != value;
    if is_in(volume, phase) && volume.value().is_ok_and(differs) {
        *commands = vec![patch(volume, None, json!({"spec": {field: value}}))];
    }
}

/// The object stays: only the node's disk shows the loss.
fn release_early(commands: &mut Vec<Command>, volume: &Object, _: &Snapshot) {
    if is_in(volume, "Bound") {
        *commands = vec![patch(volume, Some("status"), json!({"status": {"phase": "Released"}}))];
    } else if is_in(volume, "Released") {
        commands.clear();
    }
}

fn patch(volume: &Object, subresource: Option<&'static str>, mut body: Value) -> Command {
    json::set(&mut body, "metadata", json!({"resourceVersion": volume.revision.to_string()}));
    Command::Patch { key: volume.key.clone(), subresource, body }
}

fn is_in(volume: &Object, phase: &str) -> bool {
    volume.key.is(id::PERSISTENT_VOLUMES) && volume.value().is_ok_and(|body| text(&body, "/status/phase") == phase)
}
