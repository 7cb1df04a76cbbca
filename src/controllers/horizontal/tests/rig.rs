//! An autoscaler whose target has as many Ready pods as it has replicas, in simulated seconds.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

use crate::horizontal::planner::{HorizontalPlanner, TargetState};
use crate::horizontal::pods::TargetPods;
use crate::horizontal::reading::{DecisionTime, LatestReading, MetricReading, PodValue};
use crate::horizontal::spec::AUTOSCALERS;
use crate::horizontal::status::condition;
use shoal_kube::json::text;
use shoal_kube::managed::merge_own;
use shoal_kube::object::Object;
use shoal_model::{ObjectKey, Revision, Timestamp};
use shoal_plan::Command;

pub const START: Timestamp = Timestamp(1_767_225_600_000_000);

pub struct Rig {
    pub stored: Value,
    pub replicas: i32,
    /// Replaces the pods that follow from `replicas`.
    pub pods: Option<TargetPods>,
    pub rivals: Vec<String>,
    pub sleeps: bool,
    pub rejects: bool,
    pub second: u64,
    /// The second and the replicas of each scale write, accepted or not.
    pub rescales: Vec<(u64, i32)>,
    pub status_writes: usize,
    pub events: Vec<String>,
    planner: HorizontalPlanner,
    object: Object,
}

impl Rig {
    pub fn new(replicas: i32, spec: Value) -> Self {
        let target = json!({ "apiVersion": "apps/v1", "kind": "Deployment", "name": "web" });
        let metadata = json!({ "name": "web", "namespace": "default", "uid": "1" });
        let mut stored = json!({ "metadata": metadata, "spec": { "scaleTargetRef": target, "maxReplicas": 100 } });
        merge_own(&mut stored["spec"], &spec);
        let key = ObjectKey::new(AUTOSCALERS, "default", "web");
        Self {
            object: Object::read(key, Revision(1), stored.to_string().into()),
            planner: HorizontalPlanner::new(&stored, at(0)),
            stored,
            replicas,
            pods: None,
            rivals: Vec::new(),
            sleeps: false,
            rejects: false,
            second: 0,
            rescales: Vec::new(),
            status_writes: 0,
            events: Vec::new(),
        }
    }

    pub fn change_leader(&mut self) {
        self.planner = HorizontalPlanner::new(&self.stored, at(self.second));
    }

    pub fn run(&mut self, seconds: u64, readings: &dyn Fn(&Self) -> Vec<LatestReading>) {
        for _ in 0..seconds {
            let now = at(self.second);
            let ready = || TargetPods((0..self.replicas).map(|index| pod(index, 'R', -3600)).collect());
            let target = TargetState {
                replicas: self.replicas,
                sleeps: self.sleeps,
                pods: Ok(self.pods.clone().unwrap_or_else(ready)),
                rivals: self.rivals.clone(),
                readings: readings(self),
            };
            let mut decision = self.planner.decide(Ok(&target), now);
            self.execute(decision.announcement(&self.object, now).into_iter().collect());
            if let Some(replicas) = decision.replicas {
                assert!(replicas > 0 || self.condition("ScaledToZero") == "True ScaledToZero");
                self.rescales.push((self.second, replicas));
                self.replicas = if self.rejects { self.replicas } else { replicas };
                let result = if self.rejects { Err("denied".to_owned()) } else { Ok(()) };
                self.planner.record_rescale(&mut decision, result, now);
            }
            let commands = self.planner.report(&self.object, &decision, now);
            self.execute(commands);
            self.planner.update(&self.stored, now);
            self.second += 1;
        }
    }

    /// The status and the reason of a condition.
    pub fn condition(&self, name: &str) -> String {
        let condition = condition(&self.stored["status"], name);
        format!("{} {}", text(condition, "/status"), text(condition, "/reason"))
    }

    /// A one-second sample in which the pods share `millicores`.
    pub fn shared(&self, millicores: i64) -> LatestReading {
        let count = self.pods.as_ref().map_or(self.replicas as usize, |pods| pods.0.len());
        let values = vec![millicores / count.max(1) as i64; count];
        Some(Ok(MetricReading { is_instant: true, ..per_pod(&values, self.second) }))
    }

    fn execute(&mut self, commands: Vec<Command>) {
        for command in commands {
            match command {
                Command::Apply { body, .. } => {
                    merge_own(&mut self.stored, &body);
                    self.status_writes += 1;
                }
                Command::Event { reason, .. } => self.events.push(reason.into_owned()),
                other => panic!("unexpected {other:?}"),
            }
        }
    }
}

pub fn at(second: u64) -> DecisionTime {
    DecisionTime { wall: START + Duration::from_secs(second), monotonic: Duration::from_secs(second) }
}

/// A pod that requests one core. `state` is Ready, Unready or Pending; `started` is in seconds from [`START`].
pub fn pod(index: i32, state: char, started: i64) -> Arc<Pod> {
    let time = Timestamp(START.0 + started * 1_000_000).rfc3339();
    let ready =
        json!({ "type": "Ready", "status": if state == 'R' { "True" } else { "False" }, "lastTransitionTime": time });
    let container = json!({ "name": "app", "resources": { "requests": { "cpu": "1" } } });
    let pod = json!({
        "metadata": { "name": format!("pod-{index}"), "uid": format!("uid-{index}") },
        "spec": { "nodeName": "a", "containers": [container] },
        "status": { "phase": if state == 'P' { "Pending" } else { "Running" }, "startTime": time, "conditions": [ready] },
    });
    Arc::new(shoal_kube::Typed::from_json(pod.to_string().as_bytes()).unwrap())
}

/// A negative value stands for a pod without a sample.
pub fn per_pod(values: &[i64], second: u64) -> MetricReading {
    let value = |value| PodValue { value, at: at(second).wall, window: Duration::from_secs(1) };
    let known = values.iter().enumerate().filter(|(_, one)| **one >= 0);
    MetricReading {
        pods: known.map(|(index, one)| (format!("pod-{index}"), value(*one))).collect(),
        ..Default::default()
    }
}

pub fn total(units: i64) -> LatestReading {
    Some(Ok(MetricReading { total: units * 1000, ..MetricReading::default() }))
}

pub fn cpu(percent: i64) -> Value {
    json!({ "type": "Resource", "resource": { "name": "cpu", "target": { "averageUtilization": percent } } })
}

/// An External metric whose target has `field` set to 10.
pub fn external(field: &str) -> Value {
    json!({ "type": "External", "external": { "metric": { "name": "queue" }, "target": { field: "10" } } })
}
