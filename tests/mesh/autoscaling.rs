//! HorizontalPodAutoscalers on three nodes: CPU usage from all of them, a custom resource, and the leader's death.

use super::death::{Three, three};
use super::harness::{Machine, PATIENCE, Segment, same, wait_until};

/// Each pod of `web` uses twice its request, however many there are.
const WORKLOADS: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
        - name: web
          image: shoal.local/toolbox
          env: [{name: HOLLOW_CPU, value: "20"}]
          resources: {requests: {cpu: 10m}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: pools.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Pool, plural: pools}
  versions:
    - name: v1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
      subresources: {scale: {specReplicasPath: .spec.size, statusReplicasPath: .status.size}}
---
apiVersion: autoscaling/v1
kind: HorizontalPodAutoscaler
metadata: {name: web}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
  maxReplicas: 4
  targetCPUUtilizationPercentage: 20
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: pool}
spec:
  scaleTargetRef: {apiVersion: example.com/v1, kind: Pool, name: pool}
  maxReplicas: 2
"#;

fn wait_for(api: &Machine, object: &str, path: &str, value: &str) {
    let get = || api.try_kubectl(&["get", object, &format!("-o=jsonpath={{{path}}}")]);
    wait_until(&format!("{object} {path}"), PATIENCE, || same(get()?.as_str(), value));
}

#[test]
fn hpa_scales_across_nodes_and_moves_with_the_leader() {
    let segment = Segment::new();
    let Three { a, b, c } = three(&segment, "hollow");
    a.apply(WORKLOADS);
    wait_for(&b, "deployment/web", ".status.readyReplicas", "4");
    wait_for(&b, "hpa/web", ".status.currentMetrics[0].resource.name", "cpu");

    wait_for(&b, "hpa/pool", r#".status.conditions[?(@.type=="AbleToScale")].reason"#, "FailedGetScale");
    b.kubectl(&["wait", "--for=condition=Established", "crd/pools.example.com"]);
    b.apply("apiVersion: example.com/v1\nkind: Pool\nmetadata: {name: pool}\nspec: {size: 9}\n");
    wait_for(&b, "pool/pool", ".spec.size", "2");
    wait_for(&b, "hpa/pool", r#".status.conditions[?(@.type=="ScalingActive")].reason"#, "InvalidSelector");

    let quorum = wait_until("a node leads", PATIENCE, || b.quorum());
    let mut nodes = [("a", a), ("b", b), ("c", c)];
    nodes.sort_by_key(|(name, _)| quorum["leader"] != *name);
    let [(_, mut leader), (_, survivor), _other] = nodes;
    leader.kill_9();
    wait_until("the survivors accept a write", PATIENCE, || {
        survivor.try_kubectl(&["patch", "hpa/web", "-p", r#"{"spec":{"maxReplicas":6}}"#])
    });
    wait_for(&survivor, "deployment/web", ".spec.replicas", "6");
}
