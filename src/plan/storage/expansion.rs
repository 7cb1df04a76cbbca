//! A node's part in the growth of a claim: when it is due, and what the claim's status says before and after.

use serde_json::{Value, json};

use super::node_volume::{self, NodeVolume};
use super::{ClaimFacts, VolumeFacts};
use crate::Command;
use crate::write::{self, Condition};
use shoal_kube::json::{at, list, text};
use shoal_kube::object::Object;
use shoal_model::{ObjectKey, Timestamp};
pub use shoal_node::volume::Growth;

const PENDING: &str = "FileSystemResizePending";
const FAILED: &str = "NodeResizeError";
const CONDITIONS: [&str; 4] = [PENDING, FAILED, "Resizing", "ControllerResizeError"];

/// A claim that waits for a node to grow its volume.
pub struct NodeExpansion {
    /// The volume, with the size that it is to have.
    pub volume: NodeVolume,
    claim: Object,
    body: Value,
    capacity: Value,
}

impl NodeExpansion {
    /// What is due for a claim.
    pub fn of(claim: Object, get: &dyn Fn(&ObjectKey) -> Option<Object>) -> Option<Self> {
        claim.mentions("Resize").then_some(())?;
        let body = claim.value().ok().filter(is_pending)?;
        let stored = get(&ClaimFacts::of(&claim).ok()?.volume()?)?;
        VolumeFacts::of(&stored).ok().filter(|facts| facts.is_bound_to(&claim))?;
        let capacity = at(&stored.value().ok()?, "/spec/capacity").clone();
        Some(Self { volume: node_volume::of_persistent(&stored).ok()?, claim, body, capacity })
    }

    /// What the node writes once it has tried; nothing where the claim says so already.
    pub fn report(&self, outcome: Result<Growth, String>, now: Timestamp) -> Vec<Command> {
        let name = self.volume.persistent_volume.as_deref().unwrap_or_default();
        let said = |how: &str| format!("MountVolume.NodeExpandVolume {how} for volume {name:?}");
        let condition: Condition = match outcome {
            Ok(Growth::Done) => {
                let conditions = conditions(&self.body, &CONDITIONS, None, now);
                let status =
                    json!({ "capacity": self.capacity, "allocatedResourceStatuses": null, "conditions": conditions });
                let event = write::event(&self.claim, false, "FileSystemResizeSuccessful", said("succeeded"));
                return vec![write::status_fields(&self.claim, status), event];
            }
            Ok(Growth::Offline(why)) => (
                PENDING,
                true,
                "FileSystemResizeRequired",
                format!("{why}; the volume is expanded when all its pods have been deleted and a new pod starts"),
            ),
            Err(why) => (FAILED, true, "VolumeResizeFailed", format!("{}: {why}", said("failed"))),
        };
        announce(&self.claim, &self.body, &condition, now)
    }
}

/// Whether a claim's status leaves the rest of its growth to a node.
pub fn is_pending(claim: &Value) -> bool {
    matches!(text(claim, "/status/allocatedResourceStatuses/storage"), "NodeResizePending" | "NodeResizeInProgress")
        || has_condition(claim, PENDING)
}

/// Leaves it to a node.
pub fn request(claim: &Object, body: &Value, capacity: &Value, now: Timestamp) -> Command {
    let message = "waiting for a pod to mount the volume so that the node can expand it".to_owned();
    let conditions = conditions(body, &CONDITIONS, Some(&(PENDING, true, "FileSystemResizeRequired", message)), now);
    let statuses = json!({ "storage": "NodeResizePending" });
    write::status_fields(
        claim,
        json!({ "allocatedResources": capacity, "allocatedResourceStatuses": statuses, "conditions": conditions }),
    )
}

/// Gives a claim a condition, with a warning, unless it has it.
pub fn announce(claim: &Object, body: &Value, condition: &Condition, now: Timestamp) -> Vec<Command> {
    let (name, _, reason, message) = condition;
    if list(body, "/status/conditions").iter().any(|one| text(one, "/message") == message) {
        return Vec::new();
    }
    let status = json!({ "conditions": conditions(body, &[name], Some(condition), now) });
    vec![write::status_fields(claim, status), write::event(claim, true, *reason, message)]
}

/// Takes a condition from a claim that has it.
pub fn retract(claim: &Object, body: &Value, name: &str, now: Timestamp) -> Option<Command> {
    has_condition(body, name)
        .then(|| write::status_fields(claim, json!({ "conditions": conditions(body, &[name], None, now) })))
}

fn has_condition(claim: &Value, name: &str) -> bool {
    list(claim, "/status/conditions").iter().any(|one| text(one, "/type") == name)
}

/// Says the condition `with`, and takes out the others of `without`.
fn conditions(claim: &Value, without: &[&str], with: Option<&Condition>, now: Timestamp) -> Vec<Value> {
    let gone =
        without.iter().filter(|name| with.is_none_or(|new| new.0 != **name)).map(|name| write::no_condition(name));
    gone.chain(with.map(|new| write::condition(new, list(claim, "/status/conditions"), now))).collect()
}
