//! Local volumes move between a voter and a worker while a pod writes to them.
#![cfg(test)]

use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::PathBuf;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use serde_json::{Value, json};

use super::harness::process::bounded;
use super::harness::{Machine, PATIENCE, Segment, same, wait_until};

/// The pod counts its starts in a directory and in an image. It takes until the file `hold` is gone to stop.
const DATABASE: &str = r#"
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: { name: sized }
provisioner: local.shoal.dev
volumeBindingMode: WaitForFirstConsumer
parameters: { enforce: loop }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: db }
spec:
  selector: { matchLabels: { app: db } }
  template:
    metadata: { labels: { app: db } }
    spec:
      terminationGracePeriodSeconds: 120
      containers:
        - name: main
          image: shoal.local/toolbox:latest
          imagePullPolicy: IfNotPresent
          command: [sh, -c, "echo x >> /data/starts; echo x >> /image/starts; while [ ! -e /tmp/stop ]; do echo row >> /data/rows; sleep 0.05; done; echo last >> /data/rows"]
          lifecycle:
            preStop: { exec: { command: [sh, -c, "while [ -e /data/hold ]; do sleep 0.05; done; touch /tmp/stop; sleep 5"] } }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: image, mountPath: /image }
            - { name: tmp, mountPath: /tmp }
      volumes: [{ name: tmp, emptyDir: {} }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 16Mi } } }
    - metadata: { name: image }
      spec: { storageClassName: sized, accessModes: [ReadWriteOnce], resources: { requests: { storage: 16Mi } } }
"#;
const CLAIM: &str = "data-db-0";

/// The directory volume of the pod, as the voter sees it.
struct Database<'a> {
    api: &'a Machine,
    volume: String,
}

impl Database<'_> {
    fn path(&self, on: &Machine, file: &str) -> PathBuf {
        on.data.join("volumes").join(&self.volume).join(file)
    }

    /// Waits until the pod has started `starts` times in all, the last time on `node`.
    fn runs_on(&self, node: &Machine, starts: usize) {
        wait_until("the pod runs on its data", PATIENCE, || {
            same(&*self.api.try_kubectl(&["get", "pod", "db-0", "-o=jsonpath={.spec.nodeName}"])?, &*node.name)?;
            let counted = self.api.try_kubectl(&["exec", "db-0", "--", "cat", "/data/starts", "/image/starts"])?;
            same(counted.lines().count(), 2 * starts)
        });
        let rows = fs::read_to_string(self.path(node, "rows")).unwrap_or_default();
        assert_eq!(rows.matches("last").count(), starts - 1, "the last row of each earlier pod");
    }

    /// Waits until the listed move of the volume contains `text`.
    fn shows(&self, text: &str) {
        wait_until(text, PATIENCE, || {
            let list = self.api.try_shoal(&["volume", "list"])?;
            if list.lines().any(|line| line.contains(CLAIM) && line.contains(text)) { Ok(()) } else { Err(list) }
        });
    }

    /// Begins a move that stays in its last phase before the commit, until `hold` is removed.
    fn stop_for_move(&self, from: &Machine, to: &Machine) {
        fs::write(self.path(from, "hold"), "").expect("a file");
        self.api.shoal(&["volume", "move", CLAIM, &to.name, "--no-wait"]);
        self.api.field("pod/db-0", ".metadata.deletionTimestamp");
    }
}

#[test]
fn volume_moves_with_its_pod_and_survives_failures() {
    crate::disks::use_separate();
    let segment = Segment::new();
    let a = Machine::found(&segment, "a", "embedded");
    a.apply(DATABASE);
    let database = Database { api: &a, volume: a.field(&format!("pvc/{CLAIM}"), ".spec.volumeName") };
    let mut w = Machine::worker(&segment, "w", "embedded", &a);
    database.runs_on(&a, 1);
    let table: Vec<u8> = (0..3_000_000_u32).map(|at| (at % 251) as u8).collect();
    fs::write(database.path(&a, "table"), &table).expect("a file");
    std::os::unix::fs::chown(database.path(&a, "table"), Some(70), Some(71)).expect("an owner");
    symlink("/etc", database.path(&a, "link")).expect("a link");
    bad_requests_change_nothing(&database, &w);

    // The target is killed after the pod was told to stop. The source is cordoned, as in a drain.
    a.kubectl(&["cordon", "a"]);
    database.stop_for_move(&a, &w);
    only_the_controller_changes_the_node(&database);
    w.kill_9();
    database.shows("failed: node");
    fs::remove_file(database.path(&a, "hold")).expect("the file");
    database.runs_on(&a, 2);
    a.kubectl(&["uncordon", "a"]);
    w.up(&[]);
    w.wait_ready();
    has_no_volume_data(&w);

    wait_until("the move succeeds", PATIENCE, || a.try_shoal(&["volume", "move", CLAIM, "w"]));
    database.runs_on(&w, 3);
    has_no_volume_data(&a);

    // The source is killed at the same step. Its pod stops once it is back.
    database.stop_for_move(&w, &a);
    w.kill_9();
    database.shows("failed: node");
    fs::remove_file(database.path(&w, "hold")).expect("the file");
    w.up(&[]);
    database.runs_on(&w, 4);
    has_no_volume_data(&a);

    database.stop_for_move(&w, &a);
    assert!(a.shoal(&["volume", "cancel", "image-db-0"]).contains("was cancelled; it stays on node w"));
    fs::remove_file(database.path(&w, "hold")).expect("the file");
    database.runs_on(&w, 5);

    restarting_node_cannot_leave(&a, &mut w);
    let mut leave = w.command(env!("CARGO_BIN_EXE_shoal"));
    leave.env_remove("KUBECONFIG").args(["leave", "--yes", "--data"]).arg(&w.data);
    bounded(&mut leave, 2 * PATIENCE).expect("the worker hands its volumes over, without credentials");
    database.runs_on(&a, 6);
    has_no_volume_data(&w);
    let moved = fs::metadata(database.path(&a, "table")).expect("the table");
    assert_eq!((moved.uid(), moved.gid()), (70, 71));
    assert!(fs::read(database.path(&a, "table")).expect("the table") == table);
    assert_eq!(fs::read_link(database.path(&a, "link")).expect("the link"), PathBuf::from("/etc"));
}

fn restarting_node_cannot_leave(api: &Machine, node: &mut Machine) {
    let preview = || api.try_shoal(&["leave", "w", "--dry-run"]);
    let is_refused = |result: Result<String, String>| result.is_err_and(|why| why.contains("may be restarting"));
    node.terminate_node_process();
    wait_until("the node is away", PATIENCE, || same(is_refused(preview()), true));
    assert!(is_refused(api.try_shoal(&["leave", "w"])));
    node.up(&[]);
    node.wait_ready();
    wait_until("its volumes can move", PATIENCE, || same(preview()?.contains("moves to another node"), true));
}

fn bad_requests_change_nothing(database: &Database<'_>, target: &Machine) {
    let refused = |args: &[&str], expected: &str| {
        let message = database.api.try_shoal(&[&["volume", "move"], args].concat()).expect_err(expected);
        assert!(message.contains(expected), "{message}");
    };
    let pod = database.api.field("pod/db-0", ".metadata.uid");
    refused(&["absent", "w"], "there is no PersistentVolumeClaim");
    refused(&[CLAIM, "nowhere"], "node nowhere does not exist");
    let volumes = target.data.join("volumes");
    fs::create_dir_all(&volumes).expect("a directory");
    mount(Some("full"), &volumes, Some("tmpfs"), MsFlags::empty(), Some("size=1m")).expect("a small disk");
    let full = database.api.try_shoal(&["volume", "move", CLAIM, "w"]);
    umount2(&volumes, MntFlags::MNT_DETACH).expect("the small disk is unmounted");
    assert!(full.as_ref().is_err_and(|message| message.contains("has no space for the copy")), "{full:?}");
    fs::create_dir_all(database.path(target, "")).expect("a directory");
    refused(&[CLAIM, "w"], "holds data from an earlier time");
    fs::remove_dir(volumes.join(&database.volume)).expect("the directory is untouched");
    assert_eq!(database.api.field("pod/db-0", ".metadata.uid"), pod);
}

fn only_the_controller_changes_the_node(database: &Database<'_>) {
    // Only a node's agent has the right to patch, and kubectl reads the object first. Admission must still refuse.
    database.api.kubectl(&["create", "clusterrole", "edit-volumes", "--verb=get,patch", "--resource=pv"]);
    database.api.kubectl(&["create", "clusterrolebinding", "w", "--clusterrole=edit-volumes", "--group=system:nodes"]);
    let patch = |user: &[&str], body: Value, expected: &str| {
        let body = body.to_string();
        let words = [&["patch", "pv", &database.volume, "--type=merge", "-p", &body], user].concat();
        let message = database.api.try_kubectl(&words).expect_err(expected);
        assert!(message.contains(expected), "{message}");
    };
    let spec = json!({ "csi": { "volumeAttributes": { "node": "w" } } });
    let annotation = |name: &str| json!({ "annotations": { format!("local.shoal.dev/{name}"): "{}" } });
    patch(&[], json!({ "spec": spec }), "immutable");
    patch(&[], json!({ "spec": { "nodeAffinity": null } }), "immutable");
    patch(&[], json!({ "metadata": annotation("move"), "spec": spec }), "is managed by the cluster");
    let target = ["--as=system:node:w", "--as-group=system:nodes"];
    patch(&target, json!({ "metadata": annotation("move-source") }), "may only change the annotation");
}

fn has_no_volume_data(node: &Machine) {
    wait_until(&format!("{} has no copy and no marker", node.name), PATIENCE, || {
        let folders = ["", ".staging", ".moves"].map(|folder| node.data.join("volumes").join(folder));
        let entries = folders.iter().flat_map(fs::read_dir).flatten().flatten().map(|entry| entry.file_name());
        same(entries.filter(|name| name.as_encoded_bytes().starts_with(b"pvc-")).collect(), Vec::new())
    });
}
