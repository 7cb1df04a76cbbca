//! Nodes: taints that follow their conditions, and the readiness of pods that nobody can ask any more. Who has to leave
//! a tainted node is `taint_eviction`'s to say.

mod eviction_rate;

use k8s_openapi::api::core::v1::{Node, Pod, Taint};
use rand::RngCore;
use serde_json::{Value, json};

use crate::cluster::fencing;
use crate::{Command, Controller, Follows, Plan, Snapshot, readiness, write};
use shoal_kube::json::{list, text};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};

/// A taint counts from the next whole second, so that nobody counts from before it was there; less than this.
const SECOND: std::time::Duration = std::time::Duration::from_micros(999_999);

/// A taint that stands for a condition: the condition, the status that it stands for, the taint's key, its effects.
type Rule = (&'static str, &'static str, &'static str, &'static [&'static str]);

const RULES: &[Rule] = &[
    ("Ready", "False", "node.kubernetes.io/not-ready", &["NoSchedule", "NoExecute"]),
    ("Ready", "Unknown", "node.kubernetes.io/unreachable", &["NoSchedule", "NoExecute"]),
    ("MemoryPressure", "True", "node.kubernetes.io/memory-pressure", &["NoSchedule"]),
    ("DiskPressure", "True", "node.kubernetes.io/disk-pressure", &["NoSchedule"]),
    ("PIDPressure", "True", "node.kubernetes.io/pid-pressure", &["NoSchedule"]),
    ("NetworkUnavailable", "True", "node.kubernetes.io/network-unavailable", &["NoSchedule"]),
];
const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";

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
        marks(object, snapshot, |node| ready_status(node) == "Unknown")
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
        _rng: &mut dyn RngCore,
    ) -> Result<Plan, DecodeError> {
        let Some(object) = snapshot.get(key) else { return Ok(Plan::default()) };
        let node = object.view::<Node>()?;
        let mut plan = Plan::default();
        let is_in_grace = fencing::is_in_restart_grace(&node);
        let is_limited = is_down(&node) && !is_in_grace && snapshot.failure_policy().is_some();
        let is_delayed = is_limited && plan.waits(eviction_rate::taint_delay(object, &node, snapshot, now));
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
        if is_down(&node) && !is_in_grace {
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
pub(crate) fn marks(object: &Object, snapshot: &Snapshot, in_trouble: impl Fn(&Node) -> bool) -> Vec<ObjectKey> {
    if object.key.is(id::NODES) {
        return vec![object.key.clone()];
    }
    let node = object.pod_node().map(|node| ObjectKey::new(id::NODES, "", node));
    let found = |key: &ObjectKey| snapshot.get(key).and_then(|node| node.view::<Node>().ok());
    node.filter(|key| found(key).is_some_and(|node| in_trouble(&node))).into_iter().collect()
}

/// Whether the node has reported, and is not ready now.
fn is_down(node: &Node) -> bool {
    matches!(condition_status(node, "Ready"), "False" | "Unknown")
}

fn has_down_taint(taints: &[Taint]) -> bool {
    RULES.iter().any(|(condition, _, key, _)| *condition == "Ready" && taints.iter().any(|taint| taint.key == *key))
}

/// Whether an operator has said that the node, which is not ready, is shut down.
pub(crate) fn is_out_of_service(node: &Node) -> bool {
    ready_status(node) != "True" && taints(node).iter().any(|taint| taint.key == "node.kubernetes.io/out-of-service")
}

fn taints(node: &Node) -> &[Taint] {
    node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default()
}

fn condition_status<'a>(node: &'a Node, name: &str) -> &'a str {
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    conditions.iter().find(|one| one.type_ == name).map_or("", |one| one.status.as_str())
}

/// A node that has never reported is not ready.
fn ready_status(node: &Node) -> &str {
    match condition_status(node, "Ready") {
        "" => "False",
        status => status,
    }
}

/// The taints of a node that has not reported yet.
pub(crate) fn first_taints(now: Timestamp) -> impl Iterator<Item = Value> {
    next_taints(&Node::default(), true, now).into_iter().flatten().filter_map(|taint| serde_json::to_value(taint).ok())
}

/// The node's taints as its conditions want them, where they differ from what they are.
fn next_taints(node: &Node, may_evict: bool, now: Timestamp) -> Option<Vec<Taint>> {
    let holds = |(condition, status, ..): &Rule| {
        if *condition == "Ready" { ready_status(node) == *status } else { condition_status(node, condition) == *status }
    };
    let cordoned = node.spec.as_ref().and_then(|spec| spec.unschedulable).unwrap_or(false);
    let is_wanted = |rule: &Rule, effect: &str| holds(rule) && (may_evict || effect != "NoExecute");
    let rules =
        RULES.iter().flat_map(|rule| rule.3.iter().map(move |effect| (rule.2, *effect, is_wanted(rule, effect))));
    let all: Vec<(&str, &str, bool)> = rules.chain([(UNSCHEDULABLE, "NoSchedule", cordoned)]).collect();
    let have = taints(node);
    let is = |taint: &Taint, key: &str, effect: &str| taint.key == key && taint.effect == effect;
    let unwanted = |taint: &Taint| all.iter().any(|(key, effect, holds)| !holds && is(taint, key, effect));
    let mut next: Vec<Taint> = have.iter().filter(|taint| !unwanted(taint)).cloned().collect();
    for (key, effect, _) in all.iter().filter(|(.., holds)| *holds) {
        if !have.iter().any(|taint| is(taint, key, effect)) {
            next.push(Taint {
                key: (*key).to_owned(),
                effect: (*effect).to_owned(),
                time_added: Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(
                    (now + SECOND).whole_seconds().jiff(),
                )),
                value: None,
            });
        }
    }
    (next != have).then_some(next)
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
