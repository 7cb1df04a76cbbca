//! The taints that stand for the conditions of a node.

use k8s_openapi::api::core::v1::{Node, Taint};
use serde_json::Value;

use shoal_model::Timestamp;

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

pub fn has_down_taint(taints: &[Taint]) -> bool {
    RULES.iter().any(|(condition, _, key, _)| *condition == "Ready" && taints.iter().any(|taint| taint.key == *key))
}

pub fn taints(node: &Node) -> &[Taint] {
    node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default()
}

pub fn condition_status<'a>(node: &'a Node, name: &str) -> &'a str {
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    conditions.iter().find(|one| one.type_ == name).map_or("", |one| one.status.as_str())
}

/// A node that has never reported is not ready.
pub fn ready_status(node: &Node) -> &str {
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
pub fn next_taints(node: &Node, may_evict: bool, now: Timestamp) -> Option<Vec<Taint>> {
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
