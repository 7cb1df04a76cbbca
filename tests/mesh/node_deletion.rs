//! What a node autoscaler relies on: provider IDs, protected voters, and the removal of a dead member with its Node.

use std::time::Duration;

use super::harness::{Machine, PATIENCE, Segment, holds, same, wait_until};

const PROTECTED: &str = r".metadata.annotations.cluster-autoscaler\.kubernetes\.io/scale-down-disabled";
const VOLUME: &str = "apiVersion: v1
kind: PersistentVolume
metadata: { name: data }
spec:
  capacity: { storage: 1Mi }
  accessModes: [ReadWriteOnce]
  local: { path: /data }
  nodeAffinity:
    required: { nodeSelectorTerms: [{ matchExpressions: [{ key: kubernetes.io/hostname, operator: In, values: [n2] }] }] }
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: data }
spec: { volumeName: data, storageClassName: '', accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Mi } } }
";

#[test]
fn node_deletion_removes_a_dead_voter_unless_it_has_local_volumes() {
    let segment = Segment::new();
    let mut nodes = Machine::cluster(&segment, 3, |machine| {
        let provider_id = format!("test://{}", machine.name);
        machine.set("SHOAL_PROVIDER_ID", &provider_id);
    });
    let mut last = nodes.pop().unwrap();
    let api = &nodes[0];
    wait_until("the voter is protected", PATIENCE, || same(api.field("node/n2", PROTECTED).as_str(), "true"));
    assert_eq!(api.field("node/n2", ".spec.providerID"), "test://n2");

    api.apply(VOLUME);
    wait_until("the volume is bound", PATIENCE, || same(api.field("pv/data", ".status.phase").as_str(), "Bound"));
    for other in &nodes {
        last.cut_from(other);
    }
    delete_once_declared(api, "node/n2");
    wait_until("the member is retained", PATIENCE, || has_event(api, "MemberRetained"));
    for machine in nodes.iter().chain([&last]) {
        machine.heal();
    }
    wait_until("it registers again", PATIENCE, || api.sees_ready("n2", true));
    assert!(!is_revoked(api, "n2"));
    api.kubectl(&["delete", "pvc/data", "pv/data"]);

    last.kill_9();
    delete_once_declared(api, "node/n2");
    wait_until("the member is removed", PATIENCE, || has_event(api, "MemberRemoved"));
    assert!(is_revoked(api, "n2"));
    wait_until("only the remaining voter is protected", PATIENCE, || {
        let protected = api.try_kubectl(&["get", "nodes", &format!("-o=jsonpath={{.items[*]{PROTECTED}}}")])?;
        same((api.voters()?.len(), protected.trim()), (1, "true"))
    });

    // A new machine takes a name before the old one is removed.
    let mut worker = Machine::worker(&segment, "w", "hollow", api);
    worker.kill_9();
    wait_until("gossip finds it dead", PATIENCE, || same(api.members()?.get("w").map(String::as_str), Some("dead")));
    delete_once_declared(api, "node/w");
    crate::disks::wipe(&worker.data);
    worker.join(api, &api.token(&[]));
    worker.wait_ready();
    assert!(is_revoked(api, "w"));
}

fn delete_once_declared(api: &Machine, node: &str) {
    let is_declared = || {
        let taints = api.try_kubectl(&["get", node, "-o=jsonpath={.spec.taints}"])?;
        same(taints.contains("NoExecute"), true)
    };
    wait_until("it is declared dead", PATIENCE, is_declared);
    // The leader samples the Nodes, and must have seen the declaration.
    holds("it stays declared", Duration::from_secs(2), is_declared);
    api.kubectl(&["delete", node]);
}

fn has_event(api: &Machine, reason: &str) -> Result<(), String> {
    let events = api.try_kubectl(&["get", "events", "-A", "-o=name", &format!("--field-selector=reason={reason}")])?;
    same(events.contains("/n2."), true)
}

fn is_revoked(api: &Machine, node: &str) -> bool {
    let path = format!("-o=jsonpath={{.data.{node}}}");
    !api.kubectl(&["get", "configmap", "-n=kube-system", "shoal-revoked", "--ignore-not-found", &path])
        .trim()
        .is_empty()
}
