//! Dynamic resource allocation on a real node, from a ResourceSlice to a container and back.

#[cfg(test)]
mod driver;

use std::sync::Arc;

use parking_lot::Mutex;

use super::{Node, becomes, container, field, inside, pod, ready, until};
use driver::{Driver, Hardware};

const OBJECTS: &str = r#"
apiVersion: resource.k8s.io/v1
kind: DeviceClass
metadata: {name: gpu}
spec: {selectors: [{cel: {expression: 'device.driver == "dra.test"'}}], extendedResourceName: example.com/gpu}
---
apiVersion: resource.k8s.io/v1
kind: ResourceSlice
metadata: {name: node-a}
spec:
  driver: dra.test
  nodeName: node-a
  pool: {name: node-a, generation: 1, resourceSliceCount: 1}
  devices: [{name: gpu-0, attributes: {index: {int: 0}}}, {name: gpu-1, attributes: {index: {int: 1}}}]
---
apiVersion: resource.k8s.io/v1
kind: ResourceClaim
metadata: {name: shared}
spec:
  devices:
    requests:
    - name: gpu
      exactly: {deviceClassName: gpu, selectors: [{cel: {expression: 'device.attributes["dra.test"].index == 1'}}]}
---
apiVersion: resource.k8s.io/v1
kind: ResourceClaimTemplate
metadata: {name: any}
spec: {spec: {devices: {requests: [{name: gpu, exactly: {deviceClassName: gpu}}]}}}
"#;

const TAINT_RULE: &str = "apiVersion: resource.k8s.io/v1\nkind: DeviceTaintRule\nmetadata: {name: repair}\n\
    spec: {deviceSelector: {device: gpu-0}, taint: {key: repair, effect: NoExecute}}\n";
const HEALTH: &str = ".status.containerStatuses[0].allocatedResourcesStatus[0].resources[0]['health','message']";
const SLEEP: &str = "command: [sleep, forever]";

#[test]
fn dra_device_reaches_its_container_and_is_released_despite_faults() {
    let cdi = tempfile::tempdir().unwrap();
    let settings = format!("devices.cdi_directories = [{:?}, {:?}]\n", cdi.path().join("static"), cdi.path());
    let mut node = Node::start_with("embedded", &settings);
    let hardware = Hardware { kubeconfig: node.kubeconfig(), cdi_directory: cdi.path().into(), ..Hardware::default() };
    let hardware = Arc::new(Mutex::new(Hardware { error: "the firmware is loading", ..hardware }));
    let sockets = node.data.path().join("node/plugins_registry");
    let driver = Driver::start(&hardware, sockets.join("first.sock"), "v1");

    // A driver's error reaches the pods that need it, and no other.
    let shared = "resourceClaimName: shared";
    let plain = pod("plain", "", &[container("main", SLEEP)]);
    node.apply(&[OBJECTS, &user("a", shared), &user("b", shared), &plain].concat());
    has_event(&node, "a", "FailedPrepareDynamicResources", "the firmware is loading");
    ready(&node, "plain");
    hardware.lock().error = "";
    for name in ["a", "b"] {
        ready(&node, name);
    }
    assert_eq!(inside(&node, "a", "main", "cat /dev/gpu-1 && echo $DEVICE"), "gpu-1");
    assert_eq!(inside(&node, "b", "other", "test -e /dev/gpu-1 || echo none$DEVICE"), "none");
    becomes(&node, "a", HEALTH, "Unhealthy too hot");

    // A restarted node calls no driver for a claim that it has prepared, and can prepare others.
    let started = field(&node, "b", ".status.containerStatuses[*].containerID");
    node.kill_node_process();
    node.launch();
    node.apply(&user("own", "resourceClaimTemplateName: any"));
    ready(&node, "own");
    assert_eq!(inside(&node, "own", "main", "echo $DEVICE"), "gpu-0");
    assert_eq!(field(&node, "b", ".status.containerStatuses[*].containerID"), started);
    assert_eq!(hardware.lock().prepare_calls, 2);

    // While the driver is dead, the last pod of a claim keeps it allocated.
    drop(driver);
    becomes(&node, "own", HEALTH, "Unknown");
    becomes(&node, "b", HEALTH, "Unknown");
    node.kubectl(&["delete", "pod", "a"]);
    node.kubectl(&["delete", "pod", "b", "--wait=false"]);
    has_event(&node, "b", "FailedUnprepareDynamicResources", "DRA driver dra.test does not accept connections");
    assert_eq!(node.kubectl(&["get", "resourceclaim", "shared", "-o=jsonpath={.status.reservedFor[*].name}"]), "b");
    assert_eq!(field(&node, "own", ".status.containerStatuses[*].ready"), "true true");

    let _driver = Driver::start(&hardware, sockets.join("second.sock"), "v1beta1");
    node.apply(TAINT_RULE);
    node.eventually(&["get", "pods,resourceclaims", "-o=name"], |all| {
        all.lines().eq(["pod/plain", "resourceclaim.resource.k8s.io/shared"])
    });
    node.eventually(&["get", "resourceclaim", "shared", "--no-headers"], |row| row.contains("pending"));
    assert!(hardware.lock().prepared.is_empty());

    extended_resource_is_unprepared_before_its_pod_ends(&node, &hardware);
    let records = node.data.path().join("node/dra/claims");
    until("the records of claims", &0, || std::fs::read_dir(&records).unwrap().count());
}

fn extended_resource_is_unprepared_before_its_pod_ends(node: &Node, hardware: &Mutex<Hardware>) {
    let main = container("main", "command: [sh, -c, 'echo $DEVICE'], resources: {limits: {example.com/gpu: 1}}");
    node.apply(&pod("job", "  restartPolicy: Never\n", &[main]));
    becomes(node, "job", ".status.phase", "Succeeded");
    assert!(hardware.lock().prepared.is_empty());
    assert_eq!(node.kubectl(&["logs", "job"]).trim(), "gpu-1", "gpu-0 is tainted");
    node.eventually(&["get", "resourceclaims", "-o=name"], |all| all.lines().count() == 1);
}

/// A pod with a claim that only its container `main` uses.
fn user(name: &str, source: &str) -> String {
    let main = container("main", &format!("{SLEEP}, resources: {{claims: [{{name: gpu}}]}}"));
    pod(name, &format!("  resourceClaims: [{{name: gpu, {source}}}]\n"), &[main, container("other", SLEEP)])
}

fn has_event(node: &Node, pod: &str, reason: &str, part: &str) {
    let selector = format!("--field-selector=involvedObject.name={pod},reason={reason}");
    node.eventually(&["get", "events", &selector, "-o=jsonpath={.items[*].message}"], |all| all.contains(part));
}
