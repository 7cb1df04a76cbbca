//! Validation of `pods/ephemeralcontainers`, with the messages of Kubernetes' `ValidatePodEphemeralContainersUpdate`.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::status::Cause;
use crate::validate::causes::Causes;
use crate::validate::field::Field;
use shoal_model::CollectTree as _;

/// Allows only additions. A patch does not preserve the order, so containers are compared by name.
pub fn added_containers(old: &Field, new: &Field, found: &mut Causes) {
    if old.get("metadata").get("annotations").entry("kubernetes.io/config.mirror").is_set() {
        return found.add(|| Cause::forbidden("[]", "static pods do not support ephemeral containers"));
    }
    let (before, after) = (old.get("spec"), new.get("spec"));
    let (before, after) = (before.get("ephemeralContainers"), after.get("ephemeralContainers"));
    let by_name: BTreeMap<&str, &Value> = after.items().map(|one| (one.get("name").text(), one.value())).collect_tree();
    for container in before.items() {
        let name = container.get("name").text();
        let change = match by_name.get(name) {
            None => "removed",
            Some(kept) if *kept != container.value() => "changed",
            Some(_) => continue,
        };
        found.forbidden(&after, &format!("existing ephemeral containers {name:?} may not be {change}"));
    }
}
