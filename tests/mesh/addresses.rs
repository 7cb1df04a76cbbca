//! A cluster whose nodes all get new addresses forms again with `--join` and keeps its volumes.

use super::harness::{Machine, PATIENCE, Segment, same, wait_until};
use super::manual::procedure::Procedure;

const POD: &str = "
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: data }
spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Mi } } }
---
apiVersion: v1
kind: Pod
metadata: { name: app }
spec:
  nodeSelector: { kubernetes.io/hostname: n2 }
  containers:
  - name: main
    image: shoal.local/toolbox:latest
    imagePullPolicy: IfNotPresent
    args: [http-echo]
    volumeMounts: [{ name: data, mountPath: /data }]
  volumes: [{ name: data, persistentVolumeClaim: { claimName: data } }]
";
const INTERNAL_IP: &str = "-o=jsonpath={.status.addresses[?(@.type=='InternalIP')].address}";

#[test]
fn nodes_whose_addresses_all_changed_form_their_cluster_again_with_join() {
    let segment = Segment::new();
    let mut all = Machine::cluster(&segment, 3, |_| {});
    all[0].apply(POD);
    wait_until("three nodes vote", PATIENCE, || same(all[0].voters()?.len(), 3));
    wait_until("the pod writes to its volume", PATIENCE, || {
        all[0].try_kubectl(&["exec", "app", "--", "sh", "-c", "echo precious >/data/file"])
    });
    let container = all[0].field("pod/app", ".status.containerStatuses[0].containerID");

    for (machine, host) in all.iter_mut().zip(201..) {
        machine.readdress(segment.address(host));
    }
    wait_until("a node logs the loss of its address", PATIENCE, || {
        same(all[0].whole_log().contains("no longer has the node's address"), true)
    });
    let status = wait_until("the status shows the lost quorum", PATIENCE, || {
        let (Ok(text) | Err(text)) = all[0].local(&["status"]);
        if text.contains("no quorum for ") { Ok(text) } else { Err(text) }
    });
    assert!(status.contains("no longer has the node's address") && !status.contains("shoal recover"), "{status}");
    let join = all.iter().map(Machine::at).collect::<Vec<_>>().join(",");
    all.iter_mut().for_each(Machine::kill_9);
    for machine in &mut all {
        Procedure::new(&segment, "Changed addresses").with_join(join.clone()).step(machine);
    }

    for machine in &all {
        wait_until("the Node has its new address", PATIENCE, || {
            same(all[1].try_kubectl(&["get", "node", &machine.name, INTERNAL_IP])?, machine.ip.to_string())
        });
        wait_until("the node accepts writes", PATIENCE, || {
            machine.try_kubectl(&["label", "--overwrite", "node", &machine.name, "moved=yes"])
        });
    }
    wait_until("the volume has its data", PATIENCE, || {
        same(all[0].try_kubectl(&["exec", "app", "--", "cat", "/data/file"])?.trim(), "precious")
    });
    assert_eq!(all[0].field("pod/app", ".status.containerStatuses[0].containerID"), container);
}
