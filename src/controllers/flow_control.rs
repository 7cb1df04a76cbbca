//! Controllers of the group `flowcontrol.apiserver.k8s.io`: the levels and flows that every cluster has (those of Kubernetes), and
//! which flows name a level that is not there.

#![allow(clippy::indexing_slicing, reason = "a field of a JSON object that is made here")]

use std::collections::BTreeMap;
use std::sync::LazyLock;

use k8s_openapi::api::flowcontrol::v1::FlowSchema;
use rand::Rng;
use serde_json::{Value, json};

use super::kept::{KeptObjects, encode_table, may_be_mended};
use shoal_kube::json::list;
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::flow::{CATCH_ALL, EXEMPT};
use shoal_plan::write::{self, Condition};
use shoal_plan::{Controller, Follows, Plan, Snapshot};

const API_VERSION: &str = "flowcontrol.apiserver.k8s.io/v1";
/// Annotation: whether the cluster may put the specification right.
const AUTO_UPDATE: &str = "apf.kubernetes.io/autoupdate-spec";

/// Name, shares, percent that others may borrow, and queues with how many of them a flow uses; without queues requests are refused.
type Level = (&'static str, i64, i64, Option<(i64, i64)>);

const LEVELS: [Level; 7] = [
    (CATCH_ALL, 5, 0, None),
    ("global-default", 20, 50, Some((128, 6))),
    ("leader-election", 10, 0, Some((16, 4))),
    ("node-high", 40, 25, Some((64, 6))),
    ("system", 30, 33, Some((64, 6))),
    ("workload-high", 40, 50, Some((128, 6))),
    ("workload-low", 100, 90, Some((128, 6))),
];
const QUEUE_LENGTH: i64 = 50;

/// Name, level, precedence, what tells flows apart, whom it is for, and what they ask for.
type Schema = (&'static str, &'static str, i64, &'static str, &'static [&'static str], fn() -> Value);

const SCHEMAS: [Schema; 11] = [
    (EXEMPT, EXEMPT, 1, "", &["Group system:masters"], everything),
    ("probes", EXEMPT, 2, "", ALL, probes),
    ("system-leader-election", "leader-election", 100, "ByUser", LEADERS, leases),
    ("system-node-high", "node-high", 400, "ByUser", &["Group system:nodes"], own_nodes),
    ("system-nodes", "system", 500, "ByUser", &["Group system:nodes"], everything),
    (
        "kube-controller-manager",
        "workload-high",
        800,
        "ByNamespace",
        &["User system:kube-controller-manager"],
        everything,
    ),
    ("kube-scheduler", "workload-high", 800, "ByNamespace", &["User system:kube-scheduler"], everything),
    ("kube-system-service-accounts", "workload-high", 900, "ByNamespace", &["ServiceAccount kube-system"], everything),
    ("service-accounts", "workload-low", 9000, "ByUser", &["Group system:serviceaccounts"], everything),
    ("global-default", "global-default", 9900, "ByUser", ALL, everything),
    (CATCH_ALL, CATCH_ALL, 10_000, "ByUser", ALL, everything),
];
const ALL: &[&str] = &["Group system:unauthenticated", "Group system:authenticated"];
const LEADERS: &[&str] =
    &["User system:kube-controller-manager", "User system:kube-scheduler", "ServiceAccount kube-system"];

fn resources(verbs: &[&str], group: &str, resources: &[&str], cluster_scope: bool) -> Value {
    let mut rule = json!({ "verbs": verbs, "apiGroups": [group], "resources": resources, "namespaces": ["*"] });
    if cluster_scope {
        rule["clusterScope"] = true.into();
    }
    rule
}

fn everything() -> Value {
    json!({
        "resourceRules": [resources(&["*"], "*", &["*"], true)],
        "nonResourceRules": [{ "verbs": ["*"], "nonResourceURLs": ["*"] }],
    })
}

fn probes() -> Value {
    json!({ "nonResourceRules": [{ "verbs": ["get"], "nonResourceURLs": ["/healthz", "/readyz", "/livez"] }] })
}

fn leases() -> Value {
    json!({ "resourceRules": [resources(&["get", "create", "update"], "coordination.k8s.io", &["leases"], false)] })
}

fn own_nodes() -> Value {
    json!({ "resourceRules": [
        resources(&["*"], "", &["nodes", "nodes/status"], true),
        resources(&["*"], "coordination.k8s.io", &["leases"], false),
    ] })
}

fn object(kind: &str, name: &str, spec: &Value) -> Value {
    json!({
        "apiVersion": API_VERSION, "kind": kind,
        "metadata": { "name": name, "annotations": { AUTO_UPDATE: "true" } }, "spec": spec, "status": {},
    })
}

fn subject(text: &str) -> Value {
    let (kind, name) = text.split_once(' ').unwrap_or_default();
    match kind {
        "ServiceAccount" => json!({ "kind": kind, "serviceAccount": { "namespace": name, "name": "*" } }),
        _ => json!({ "kind": kind, kind.to_lowercase(): { "name": name } }),
    }
}

static DEFAULTS: LazyLock<BTreeMap<ObjectKey, Box<str>>> = LazyLock::new(|| {
    let exempt = json!({ "type": "Exempt", "exempt": { "nominalConcurrencyShares": 0, "lendablePercent": 0 } });
    let level = |(name, shares, lendable, queues): Level| {
        let response = match queues {
            None => json!({ "type": "Reject" }),
            Some((queues, hand)) => {
                let queuing = json!({ "queues": queues, "handSize": hand, "queueLengthLimit": QUEUE_LENGTH });
                json!({ "type": "Queue", "queuing": queuing })
            }
        };
        let limited =
            json!({ "nominalConcurrencyShares": shares, "lendablePercent": lendable, "limitResponse": response });
        (name, json!({ "type": "Limited", "limited": limited }))
    };
    let levels = LEVELS.into_iter().map(level).chain([(EXEMPT, exempt)]).map(|(name, spec)| {
        (ObjectKey::new(id::PRIORITY_LEVELS, "", name), object("PriorityLevelConfiguration", name, &spec))
    });
    let schemas = SCHEMAS.into_iter().map(|(name, level, precedence, method, subjects, rules)| {
        let mut rule = rules();
        rule["subjects"] = subjects.iter().map(|text| subject(text)).collect();
        let mut spec = json!({
            "priorityLevelConfiguration": { "name": level }, "matchingPrecedence": precedence, "rules": [rule],
        });
        if !method.is_empty() {
            spec["distinguisherMethod"] = json!({ "type": method });
        }
        (ObjectKey::new(id::FLOW_SCHEMAS, "", name), object("FlowSchema", name, &spec))
    });
    encode_table(levels.chain(schemas))
});

/// Keeps them.
pub const FLOW_DEFAULTS: KeptObjects = KeptObjects {
    name: "flow-defaults-controller",
    resources: &[id::FLOW_SCHEMAS, id::PRIORITY_LEVELS],
    wanted: &DEFAULTS,
    mended: |mut object, wanted| {
        let spec = wanted.get("spec")?;
        if !may_be_mended(&object, AUTO_UPDATE) || object.get("spec") == Some(spec) {
            return None;
        }
        write::set(&mut object, "spec", spec.clone());
        Some(object)
    },
};

/// Says on each flow schema whether its level is there.
pub struct FlowSchemas;

impl Controller for FlowSchemas {
    fn name(&self) -> &'static str {
        "flow-schema-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[id::FLOW_SCHEMAS, id::PRIORITY_LEVELS])
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        if object.key.is(id::FLOW_SCHEMAS) {
            return vec![object.key.clone()];
        }
        snapshot.list(id::FLOW_SCHEMAS, None).map(|schema| schema.key.clone()).collect()
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let Some(object) = snapshot.get(key).filter(|object| !object.is_terminating()) else {
            return Ok(Plan::default());
        };
        let schema: FlowSchema = object.typed()?;
        let level = schema.spec.priority_level_configuration.name;
        let is_there = snapshot.get(&ObjectKey::new(id::PRIORITY_LEVELS, "", &level)).is_some();
        let says: Condition = if is_there {
            let why = format!(
                "This FlowSchema references the PriorityLevelConfiguration object named {level:?} and it exists"
            );
            ("Dangling", false, "Found", why)
        } else {
            let why = format!(
                "This FlowSchema references the PriorityLevelConfiguration object named {level:?} but there is no such object"
            );
            ("Dangling", true, "NotFound", why)
        };
        let current = object.value()?;
        let known = list(&current, "/status/conditions");
        let condition = write::condition(&says, known, now);
        if known.contains(&condition) {
            return Ok(Plan::default());
        }
        Ok(Plan {
            commands: vec![write::status_fields(object, json!({ "conditions": [condition] }))],
            again_after: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_kube::catalog::Catalog;

    #[test]
    fn every_level_and_flow_is_valid_and_names_a_level_that_is_there() {
        assert_eq!(DEFAULTS.len(), LEVELS.len() + 1 + SCHEMAS.len());
        for (key, object) in DEFAULTS.iter() {
            let object = &serde_json::from_str::<Value>(object).unwrap();
            let row = Catalog::built_in().of_key(key).unwrap();
            let mut body = object.clone();
            shoal_kube::default::apply(row, &mut body);
            assert_eq!(&body, object, "defaults change nothing, so that it is written once");
            assert_eq!(shoal_kube::validate::create(row, &body), Vec::new(), "{key}");
            let level = body.pointer("/spec/priorityLevelConfiguration/name").and_then(Value::as_str);
            assert!(level.is_none_or(|name| DEFAULTS.contains_key(&ObjectKey::new(id::PRIORITY_LEVELS, "", name))));
        }
    }
}
