//! Planted faults of the scheduler and the claim controller.

use serde_json::Value;

use crate::controllers::faults::PlantedFault;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_plan::{Command, Snapshot};

/// The faults of the scenario.
pub const ALL: &[PlantedFault] = &[
    PlantedFault { name: "allocate-used-device", controller: "scheduler", spoil: allocate_first_link },
    PlantedFault { name: "keep-allocation", controller: "resource-claim-controller", spoil: keep_allocation },
    PlantedFault {
        name: "bind-without-claims",
        controller: "scheduler",
        spoil: |commands, _, _| {
            commands.retain(|one| !matches!(one, Command::Apply { key, .. } if key.is(id::RESOURCE_CLAIMS)));
        },
    },
];

#[allow(clippy::ptr_arg, reason = "the signature of `PlantedFault::spoil`")]
fn allocate_first_link(commands: &mut Vec<Command>, _: &Object, _: &Snapshot) {
    let devices = bodies(commands).filter_map(|body| body.pointer_mut("/status/allocation/devices/results/0/device"));
    for device in devices.filter(|device| device.as_str() == Some("link-1")) {
        *device = "link-0".into();
    }
}

/// Removes the last reservation of a claim, but not its allocation.
#[allow(clippy::ptr_arg, reason = "the signature of `PlantedFault::spoil`")]
fn keep_allocation(commands: &mut Vec<Command>, _: &Object, _: &Snapshot) {
    for status in bodies(commands).filter_map(|body| body.get_mut("status")?.as_object_mut()) {
        status.remove("allocation");
    }
}

fn bodies(commands: &mut [Command]) -> impl Iterator<Item = &mut Value> {
    commands.iter_mut().filter_map(|command| if let Command::Apply { body, .. } = command { Some(body) } else { None })
}
