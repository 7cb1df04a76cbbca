//! A cluster without any backup setting gets a volume back from its automatic copy: in place, and after the loss of its node.

use std::fs;
use std::path::Path;

use serde_json::Value;

use super::harness::{Machine, PATIENCE, Segment, same, wait_until};

/// Each start adds a line, so a start on an empty volume would show.
const DATABASE: &str = r#"
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: db }
spec:
  selector: { matchLabels: { app: db } }
  template:
    metadata: { labels: { app: db } }
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: main
          image: shoal.local/toolbox:latest
          imagePullPolicy: IfNotPresent
          command: [sh, -c, "echo started >> /data/starts; sleep"]
          volumeMounts: [{ name: data, mountPath: /data }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 16Mi } } }
"#;
const BARE_POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: { name: reader }
spec:
  containers: [{ name: main, image: "shoal.local/toolbox:latest", imagePullPolicy: IfNotPresent, command: [sleep] }]
  volumes: [{ name: data, persistentVolumeClaim: { claimName: data-db-0 } }]
"#;
const ROWS: &str = "rows-that-only-the-owner-may-read";

#[test]
fn automatic_copy_restores_a_claim_and_rescues_a_dead_node() {
    let segment = Segment::new();
    let mut a = Machine::found(&segment, "a", "embedded");
    a.apply(DATABASE);
    let volume = a.field("pvc/data-db-0", ".spec.volumeName");
    let file = |machine: &Machine, name: &str| machine.data.join("volumes").join(&volume).join(name);
    wait_for_starts(&file(&a, "starts"), 1);
    fs::write(file(&a, "table"), ROWS).expect("a file");
    let status = wait_for_status(&a, "One copy  default/data-db-0");
    assert!(status.starts_with("Status    healthy\nOne copy"), "{status}");

    let token = a.token(&[]);
    let mut others = ["b", "c"].map(|name| Machine::joined(&segment, name, "embedded", &a, &token));
    let copy =
        wait_until("the volume has a copy", 2 * PATIENCE, || copies(&a, "automatic")?.pop().ok_or(String::new()));
    let holder = others.iter().find(|machine| copy["node"] == *machine.name).expect("another node holds it");
    wait_for_status(&a, "volumes with a copy on another node: 1");
    assert!(a.has_on_disk(ROWS) && !holder.has_on_disk(ROWS));
    let passphrase = segment.dir().join("passphrase").display().to_string();
    fs::write(&passphrase, a.shoal(&["backup", "key"])).expect("a file");
    let repository = copy["location"].as_str().expect("a path");
    a.shoal(&["backup", "verify", repository, "--passphrase-file", &passphrase]);

    // The same data, once through the leader and once through the command, which reads the holder's repository.
    for source in [&[][..], &["--repository", repository, "--passphrase-file", &passphrase]] {
        fs::write(file(&a, "table"), "damaged").expect("a file");
        a.shoal(&[&["volume", "restore", "data-db-0", "--yes"], source].concat());
        assert_eq!(fs::read_to_string(file(&a, "table")).expect("the file"), ROWS);
        wait_for_starts(&file(&a, "starts"), 2);
    }
    assert_eq!(copies(&a, "trash").expect("a list").len(), 2);

    let rescue = |api: &Machine, flags: &[&str]| api.try_shoal(&[&["volume", "rescue", "--node", "a"], flags].concat());
    assert!(rescue(&a, &["--yes"]).expect_err("the node is up").contains("node a is up"));
    wait_until("three nodes vote", PATIENCE, || same(a.voters()?.len(), 3));
    fs::write(file(&a, "table"), "newer").expect("a file");
    a.apply(BARE_POD);
    wait_until("the bare pod is scheduled", PATIENCE, || same(a.field("pod/reader", ".spec.nodeName").as_str(), "a"));
    a.kill_9();
    wait_for_status(holder, "shoal volume rescue --node a");
    let refusal = holder.try_shoal(&["leave", &holder.name]).expect_err("the node must stay");
    assert!(refusal.contains("no live majority"), "{refusal}");
    refuses_a_purge(holder, &volume);
    let refusal = rescue(holder, &[]).expect_err("it needs --yes");
    assert!(refusal.contains("--yes") && refusal.contains("switched off"), "{refusal}");
    let generation = holder.field("statefulset/db", ".metadata.generation");
    let printed = rescue(holder, &["--yes"]).expect("a rescue");
    assert!(printed.contains(&format!("default/data-db-0: the copy on node {} is", holder.name)), "{printed}");
    wait_for_starts(&file(holder, "starts"), 2);
    assert_eq!(fs::read_to_string(file(holder, "table")).expect("the file"), ROWS);
    assert_eq!(holder.field("statefulset/db", ".metadata.generation"), generation);
    wait_until("the bare pod follows", PATIENCE, || same(&holder.field("pod/reader", ".spec.nodeName"), &holder.name));
    rescue(holder, &["--yes"]).expect("a repeated rescue has nothing to do");

    a.up(&[]);
    wait_for_status(holder, "node a, which has returned with newer data");
    assert_eq!(fs::read_to_string(file(&a, "table")).expect("the file"), "newer");
    wait_until("the copy has moved to another node", PATIENCE, || {
        let holders: Vec<_> = copies(holder, "automatic")?.iter().map(|copy| copy["node"] == *holder.name).collect();
        same(holders, vec![false])
    });

    // A rescue onto the returned node installs the copy, and keeps the data that is there.
    let lost = holder.name.clone();
    a.kubectl(&["cordon", "b", "c"]);
    others.iter_mut().filter(|machine| machine.name == lost).for_each(Machine::kill_9);
    wait_for_status(&a, &format!("shoal volume rescue --node {lost}"));
    assert!(a.shoal(&["volume", "rescue", "--node", &lost, "--yes"]).contains("stays there under another name"));
    assert_eq!(fs::read_to_string(file(&a, "table")).expect("the file"), ROWS);
    let volumes =
        fs::read_dir(a.data.join("volumes")).expect("the volumes").map(|entry| entry.expect("an entry").path());
    let kept: Vec<_> = volumes.filter(|path| path.is_dir() && path.display().to_string().contains("_kept_")).collect();
    assert_eq!(
        kept.iter().map(|path| fs::read_to_string(path.join("table")).expect("the file")).collect::<Vec<_>>(),
        ["newer"]
    );
}

/// A purge leaves a separate file system alone, and then needs no confirmation.
fn refuses_a_purge(holder: &Machine, volume: &str) {
    if crate::disks::mount_points(&holder.data).is_empty() {
        let refusal = holder.local(&["down", "--purge"]).expect_err("it needs --yes");
        assert!(refusal.contains("which may be their last") && refusal.contains(volume), "{refusal}");
    }
}

fn copies(api: &Machine, kind: &str) -> Result<Vec<Value>, String> {
    let listed = api.try_shoal(&["volume", "copies", "data-db-0", "-o=json"])?;
    let listed: Value = serde_json::from_str(&listed).map_err(|error| error.to_string())?;
    Ok(listed["items"].as_array().into_iter().flatten().filter(|copy| copy["kind"] == kind).cloned().collect())
}

fn wait_for_status(api: &Machine, text: &str) -> String {
    wait_until(text, PATIENCE, || {
        // The exit code is 1 while the status is degraded.
        let status = api.try_shoal(&["status"]).unwrap_or_else(|printed| printed);
        if status.contains(text) { Ok(status) } else { Err(status) }
    })
}

fn wait_for_starts(file: &Path, count: usize) {
    wait_until("the pod starts on its data", PATIENCE, || {
        same(fs::read_to_string(file).map_err(|error| error.to_string())?.lines().count(), count)
    });
}
