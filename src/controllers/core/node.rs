//! Nodes: taints that follow their conditions, and the readiness of pods that nobody can ask any more. Who has to leave
//! a tainted node is `taint_eviction`'s to say.

mod eviction_rate;
mod health;

use k8s_openapi::api::core::v1::{Node, Pod};
use rand::Rng;
use serde_json::{Value, json};

use self::health::NodeHealth;
use shoal_kube::json::{list, text};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::cluster::taints::{condition_status, has_down_taint, next_taints, ready_status, taints};
use shoal_plan::{Command, Controller, Follows, Plan, Snapshot, readiness, write};

/// Taints nodes. Its keys are nodes.
#[derive(Debug, Default)]
pub struct Nodes;

impl Controller for Nodes {
    fn name(&self) -> &'static str {
        "node-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[id::NODES, id::PODS])
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        // A node that still reports may call its pods ready again: that is not undone.
        marks(object, snapshot, |node| node.is_unknown)
    }

    /// All nodes lose their `NoExecute` taints when the last healthy node fails.
    fn wakes(&self, changed: &[&Object], snapshot: &Snapshot) -> Vec<ObjectKey> {
        let applies = snapshot.failure_policy().is_some() && changed.iter().any(|object| object.key.is(id::NODES));
        if !applies || !eviction_rate::is_fully_disrupted(snapshot) {
            return Vec::new();
        }
        snapshot.list(id::NODES, None).map(|node| node.key.clone()).collect()
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let Some(object) = snapshot.get(key) else { return Ok(Plan::default()) };
        let node = object.view::<Node>()?;
        let mut plan = Plan::default();
        let health = NodeHealth::of(object)?;
        let is_in_grace = health.is_in_restart_grace;
        let is_limited = health.is_down && !is_in_grace && snapshot.failure_policy().is_some();
        let is_delayed = is_limited && plan.waits(eviction_rate::taint_delay(object, &health, snapshot, now));
        if let Some(next) = next_taints(&node, !is_in_grace && !is_delayed, now) {
            let mut body = object.value()?;
            if body.get("spec").is_none_or(Value::is_null) {
                write::set(&mut body, "spec", json!({}));
            }
            if let Some(spec) = body.get_mut("spec") {
                write::set(spec, "taints", write::to_value(object, &next)?);
            }
            plan.commands.push(write::replace(object, None, body));
            let (was, is) = (has_down_taint(taints(&node)), has_down_taint(&next));
            if was != is && !condition_status(&node, "Ready").is_empty() {
                let reason = if is { "NodeNotReady" } else { "NodeReady" };
                plan.commands.push(write::event(
                    object,
                    false,
                    reason,
                    format!("Node {} status is now: {reason}", key.name),
                ));
            }
            return Ok(plan);
        }
        if health.is_down && !is_in_grace {
            for pod in snapshot.pods_on(&key.name) {
                if let Some(command) = unready(pod, now)? {
                    plan.commands.extend([command, write::event(pod, true, "NodeNotReady", "Node is not ready")]);
                }
            }
        }
        Ok(plan)
    }
}

/// A node marks itself; a pod marks its node where that is one in trouble.
pub(crate) fn marks(object: &Object, snapshot: &Snapshot, in_trouble: impl Fn(&NodeHealth) -> bool) -> Vec<ObjectKey> {
    if object.key.is(id::NODES) {
        return vec![object.key.clone()];
    }
    let node = object.pod_node().map(|node| ObjectKey::new(id::NODES, "", node));
    let found = |key: &ObjectKey| snapshot.get(key).and_then(|node| NodeHealth::of(node).ok());
    node.filter(|key| found(key).is_some_and(|node| in_trouble(&node))).into_iter().collect()
}

/// Whether an operator has said that the node, which is not ready, is shut down.
pub(crate) fn is_out_of_service(node: &Node) -> bool {
    ready_status(node) != "True" && taints(node).iter().any(|taint| taint.key == "node.kubernetes.io/out-of-service")
}

/// A pod is not ready where its node is not.
fn unready(object: &Object, now: Timestamp) -> Result<Option<Command>, DecodeError> {
    if !readiness::is_ready(&*object.view::<Pod>()?) {
        return Ok(None);
    }
    let body = object.value()?;
    let ready = list(&body, "/status/conditions").iter().find(|one| text(one, "/type") == "Ready");
    Ok(ready.cloned().map(|mut ready| {
        write::set(&mut ready, "status", "False".into());
        write::set(&mut ready, "lastTransitionTime", now.rfc3339().into());
        write::status_fields(object, json!({ "conditions": [ready] }))
    }))
}
