//! Faults planted in controllers for the scenario `outages`.

use serde_json::json;

use crate::controllers::faults::PlantedFault;
use shoal_kube::json::{list, text};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_plan::{Command, Snapshot, write};

/// The faults planted in the product's own code that this scenario detects.
pub const IN_PRODUCT: &[&str] = &[
    "fence-every-pod",
    "sweep-on-stale-state",
    "declare-in-any-term",
    "noop-without-barrier",
    "ignore-task-panic",
    "start-unconfirmed",
];

/// The faults that wrap a controller.
pub const ALL: &[PlantedFault] =
    &[PlantedFault { name: "taint-the-wrong-node", controller: "node-controller", spoil: taint_another_node }];

/// Adds a `NoExecute` taint to a healthy node when another one is declared dead.
fn taint_another_node(commands: &mut Vec<Command>, node: &Object, snapshot: &Snapshot) {
    let value = node.value().unwrap_or_default();
    let is_declared = list(&value, "/status/conditions").iter().any(|one| text(one, "/status") == "Unknown");
    let other = snapshot.list(id::NODES, None).find(|other| other.key != node.key);
    if let Some(other) = other.filter(|_| is_declared) {
        let mut body = other.value().unwrap_or_default();
        write::set_at(&mut body, &["spec", "taints"], json!([{"key": "sim.local/planted", "effect": "NoExecute"}]));
        commands.push(write::replace(other, None, body));
    }
}
