//! The undo history on several replicas, and the trash of a worker.

use std::fs;

use super::harness::{Machine, PATIENCE, Segment, same, wait_until};

const WORKLOAD: &str = r#"
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: { name: sized }
provisioner: local.shoal.dev
volumeBindingMode: WaitForFirstConsumer
parameters: { enforce: loop }
---
apiVersion: v1
kind: Namespace
metadata: { name: shop }
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: data, namespace: shop }
spec: { storageClassName: sized, accessModes: [ReadWriteOnce], resources: { requests: { storage: 16Mi } } }
---
apiVersion: v1
kind: Pod
metadata: { name: db, namespace: shop }
spec:
  nodeSelector: { kubernetes.io/hostname: w }
  automountServiceAccountToken: false
  terminationGracePeriodSeconds: 1
  containers:
    - name: main
      image: shoal.local/toolbox:latest
      imagePullPolicy: IfNotPresent
      command: [sh, -c, "echo x >> /data/starts; sleep 3600"]
      volumeMounts: [{ name: data, mountPath: /data }]
  volumes: [{ name: data, persistentVolumeClaim: { claimName: data } }]
"#;

fn has_started(api: &Machine, times: usize) {
    wait_until("the pod runs on its data", PATIENCE, || {
        same(api.try_kubectl(&["-n", "shop", "exec", "db", "--", "cat", "/data/starts"])?.lines().count(), times)
    });
}

#[test]
fn undo_survives_the_leader_and_waits_for_the_worker_with_the_data() {
    let segment = Segment::new();
    let mut a = Machine::found(&segment, "a", "hollow");
    let token = a.token(&[]);
    let [b, c] = ["b", "c"].map(|name| Machine::joined(&segment, name, "hollow", &a, &token));
    let mut w = Machine::worker(&segment, "w", "embedded", &b);
    wait_until("three nodes vote", PATIENCE, || same(b.voters()?.len(), 3));
    b.apply(WORKLOAD);
    has_started(&b, 1);
    c.kubectl(&["label", "namespace", "shop", "team=blue"]);
    a.kubectl(&["delete", "namespace", "shop"]);
    wait_until("the volume is deleted", PATIENCE, || same(&*b.try_kubectl(&["get", "pv", "-o=name"])?, ""));

    let history = |machine: &Machine| machine.try_shoal(&["history", "namespace/shop"]);
    let before = history(&a).unwrap();
    assert!(before.contains("metadata.labels.team") && before.contains("deleted by"), "{before}");
    a.kill_9();
    w.kill_9();
    for machine in [&b, &c] {
        wait_until("the same history", PATIENCE, || same(&history(machine)?, &before));
    }
    wait_until("the worker is down", PATIENCE, || b.sees_ready("w", false));
    assert!(
        b.try_shoal(&["undo", "namespace/shop", "--timeout=1s"]).is_err_and(|message| message.contains("not Ready"))
    );
    assert_eq!(b.kubectl(&["-n", "shop", "get", "pods,pvc", "-o=name"]), "");

    w.up(&[]);
    c.shoal(&["undo", "namespace/shop"]);
    has_started(&c, 2);
    assert_eq!(fs::read_dir(w.data.join("volumes/.trash")).unwrap().count(), 0);
    check_purge_reaches_other_nodes(&b, &c, &mut w);
    c.apply(WORKLOAD);
    has_started(&c, 1);

    c.shoal(&["config", "set", "undo.max_volume_bytes", "1Ki"]);
    c.kubectl(&["delete", "namespace", "shop", "--wait=false"]);
    wait_until("the worker reports that its trash is too small", PATIENCE, || {
        let events = c.try_kubectl(&["get", "events", "-A", "--field-selector=reason=VolumeTrashEvicted"])?;
        if events.contains("claim shop/data") { Ok(()) } else { Err(events) }
    });
}

/// `api` serves the purges. `other` has its own change log, and the worker is down with the data in its trash.
fn check_purge_reaches_other_nodes(api: &Machine, other: &Machine, worker: &mut Machine) {
    let path = "--raw=/shoal/v1/explain/changes?resource=deployments.apps&namespace=default";
    let is_logged = || other.try_kubectl(&["get", path]).map(|log| log.contains("leaked"));
    other.kubectl(&["create", "deployment", "web", "--image=none", "--replicas=0"]);
    other.kubectl(&["set", "env", "deployment/web", "PASSWORD=leaked"]);
    wait_until("the change is logged", PATIENCE, || same(is_logged()?, true));
    api.shoal(&["undo", "--purge", "deployment/web"]);
    wait_until("the change is purged", PATIENCE, || same(is_logged()?, false));

    let trash = worker.data.join("volumes/.trash");
    let has_no_volume = || same(&*api.try_kubectl(&["get", "pv", "-o=name"])?, "");
    api.kubectl(&["delete", "namespace", "shop"]);
    wait_until("the volume is deleted", PATIENCE, has_no_volume);
    worker.kill_9();
    api.shoal(&["undo", "--purge", "namespace/shop"]);
    assert_ne!(fs::read_dir(&trash).unwrap().count(), 0);
    worker.up(&[]);
    wait_until("the worker has purged the volume", PATIENCE, has_no_volume);
    assert_eq!(fs::read_dir(&trash).unwrap().count(), 0);
}
