//! Workloads under all their controllers, with what nodes would do to their pods; and the end of pods on nodes that are down.

use serde_json::{Value, json};

use super::{TestCluster, node, pod};
use crate::apps::{daemon_set, deployment, replicaset, restart_on_change, start_order, stateful_set};
use crate::batch::{cron_job, job};
use crate::core::{garbage, node::Nodes, pod_gc, resource_quota, taint_eviction};
use crate::disruption_budget;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

pub(crate) fn pod_key(name: &str) -> ObjectKey {
    ObjectKey::new(id::PODS, "default", name)
}

/// A workload whose pods have the label `app=<name>`, with `spec` merged in.
pub(crate) fn manifest(kind: &str, name: &str, spec: Value) -> Value {
    let mut body = json!({
        "apiVersion": if kind == "Job" { "batch/v1" } else { "apps/v1" }, "kind": kind,
        "metadata": { "name": name, "namespace": "default" },
        "spec": {
            "selector": { "matchLabels": { "app": name } },
            "template": {
                "metadata": { "labels": { "app": name } }, "spec": { "containers": [{ "name": "main", "image": "v1" }] },
            },
        },
    });
    json_patch::merge(&mut body["spec"], &spec);
    body
}

impl TestCluster {
    /// A cluster of the nodes `n1` to `n3` and one object, at rest.
    pub(crate) fn with(body: Value) -> (Self, ObjectKey) {
        let mut cluster = Self::new();
        for name in ["n1", "n2", "n3"] {
            cluster.put(node(name, "4", "8Gi", 110));
        }
        let key = cluster.put(body);
        cluster.after(0);
        (cluster, key)
    }

    /// Lets time pass, then the controllers come to rest.
    pub(crate) fn after(&mut self, seconds: u64) {
        self.pass(seconds);
        self.settle(&[
            &deployment::Deployments,
            &replicaset::REPLICA_SETS,
            &stateful_set::StatefulSets,
            &daemon_set::DaemonSets,
            &job::Jobs,
            &cron_job::CronJobs,
            &start_order::StartOrder,
            &restart_on_change::RestartOnChange,
            &disruption_budget::DisruptionBudgets,
            &garbage::GarbageCollector,
            &Nodes,
            &taint_eviction::TaintEviction,
            &pod_gc::PodGc,
            &resource_quota::ResourceQuotas,
        ]);
    }

    pub(crate) fn patch(&mut self, key: &ObjectKey, patch: Value) {
        self.edit(key, |body| json_patch::merge(body, &patch));
        self.after(0);
    }

    pub(crate) fn set_image(&mut self, key: &ObjectKey, image: &str) {
        self.edit(key, |body| body["spec"]["template"]["spec"]["containers"][0]["image"] = image.into());
        self.after(0);
    }

    /// Pods that have not ended and are not being deleted.
    pub(crate) fn live(&self) -> Vec<ObjectKey> {
        let pods = self.snapshot.list(id::PODS, None).filter(|pod| !pod.is_ended_pod() && !pod.is_terminating());
        pods.map(|pod| pod.key.clone()).collect()
    }

    pub(crate) fn images(&self) -> Vec<Value> {
        self.live().iter().map(|pod| self.value(pod)["spec"]["containers"][0]["image"].take()).collect()
    }

    /// Makes new pods ready, one at a time, until there are none.
    pub(crate) fn start_all(&mut self) {
        while let Some(pod) = self.live().into_iter().find(|pod| self.value(pod)["status"].is_null()) {
            self.set_ready(&pod, true);
            self.after(0);
        }
    }

    /// The pod's container ends.
    pub(crate) fn exit(&mut self, pod: &ObjectKey, code: i32) {
        let container = json!({ "name": "main", "state": { "terminated": { "exitCode": code, "finishedAt": self.now.rfc3339() } } });
        let phase = if code == 0 { "Succeeded" } else { "Failed" };
        self.edit(pod, |pod| pod["status"] = json!({ "phase": phase, "containerStatuses": [container] }));
    }

    pub(crate) fn set_node_ready(&mut self, name: &str, status: &str) {
        self.patch(
            &ObjectKey::new(id::NODES, "", name),
            json!({ "status": { "conditions": [{ "type": "Ready", "status": status }] } }),
        );
    }

    /// Creations (`+name`) and deletions (`-name`) of pods since the last call.
    pub(crate) fn pod_writes(&mut self) -> String {
        let short = self
            .writes
            .drain(..)
            .map(|write| write.replace("create pods/default/", "+").replace("delete pods/default/", "-"));
        short.filter(|write| write.starts_with(['+', '-'])).collect::<Vec<_>>().join(" ")
    }

    /// `status/reason`; empty where there is no such condition.
    pub(crate) fn condition(&self, key: &ObjectKey, name: &str) -> String {
        let body = self.value(key);
        let found = shoal_kube::json::list(&body, "/status/conditions").iter().find(|one| one["type"] == name);
        found.map(|one| format!("{}/{}", one["status"], one["reason"]).replace('"', "")).unwrap_or_default()
    }

    pub(crate) fn said(&self, reason: &str) -> usize {
        self.events.iter().filter(|event| event.starts_with(reason)).count()
    }

    #[track_caller]
    pub(crate) fn check_status(&self, key: &ObjectKey, expect: Value) {
        let status = &self.value(key)["status"];
        assert!(
            expect.as_object().unwrap().iter().all(|(name, value)| status[name] == *value),
            "{status} lacks {expect}"
        );
    }
}

#[test]
fn pods_of_a_node_that_is_down_are_not_ready_and_fail_when_it_is_out_of_service() {
    let (mut cluster, key) = TestCluster::with(pod("a", json!({})));
    cluster.patch(&key, json!({ "metadata": { "finalizers": ["test/keep"] }, "spec": { "nodeName": "n1" } }));
    cluster.start_all();
    cluster.set_node_ready("n1", "False");
    assert_eq!((&*cluster.condition(&key, "Ready"), cluster.said("NodeNotReady")), ("False/null", 2));
    cluster.check_status(&key, json!({ "phase": "Running" }));
    let taint = json!({ "key": "node.kubernetes.io/out-of-service", "effect": "NoExecute" });
    cluster.patch(&ObjectKey::new(id::NODES, "", "n1"), json!({ "spec": { "taints": [taint] } }));
    cluster.check_status(&key, json!({ "phase": "Failed" }));
    assert_eq!(cluster.value(&key)["metadata"]["deletionGracePeriodSeconds"], 0);
}

#[test]
fn quotas_count_claims_by_class_and_scope_and_warn_where_they_are_below_use() {
    let spec = json!({ "storageClassName": "ssd", "volumeAttributesClassName": "fast", "resources": { "requests": { "storage": "2Gi" } } });
    let claim = json!({ "metadata": { "name": "data" }, "spec": spec });
    let name = "ssd.storageclass.storage.k8s.io/requests.storage";
    for (class, used, warnings) in [("fast", "2Gi", 1), ("slow", "0", 0)] {
        let (mut cluster, _) =
            TestCluster::with(manifest("StatefulSet", "db", json!({ "volumeClaimTemplates": [claim] })));
        let scope = json!({ "scopeName": "VolumeAttributesClass", "operator": "In", "values": [class] });
        let quota = cluster.put(json!({
            "apiVersion": "v1", "kind": "ResourceQuota", "metadata": { "name": "q", "namespace": "default" },
            "spec": { "hard": { name: "1Gi" }, "scopeSelector": { "matchExpressions": [scope] } },
        }));
        cluster.after(0);
        cluster.check_status(&quota, json!({ "used": { name: used } }));
        assert_eq!(cluster.said("QuotaBelowUsage"), warnings);
    }
}

#[test]
fn every_kind_says_that_its_pods_are_refused_and_none_takes_the_pods_of_another() {
    for refuse_pods in [true, false] {
        let (mut cluster, _) = TestCluster::with(pod("other", json!({})));
        cluster.refuse_pods = refuse_pods;
        for kind in ["ReplicaSet", "StatefulSet", "DaemonSet", "Job"] {
            cluster.events.clear();
            cluster.put(manifest(kind, "same", json!({})));
            cluster.after(0);
            assert_eq!(
                (cluster.said("FailedCreate") > 0, cluster.said("SuccessfulDelete")),
                (refuse_pods, 0),
                "{kind}"
            );
        }
        assert_eq!(cluster.live().len(), if refuse_pods { 1 } else { 7 });
    }
}
