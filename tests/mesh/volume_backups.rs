//! Backups with volume data: taken from a worker, and restored into a cluster with other node names.
#![cfg(test)]

mod host_paths;
mod images;

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::harness::{Machine, PATIENCE, Segment, same, wait_until};

/// A StatefulSet on the node with the label `disk`.
const DATABASE: &str = r#"
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: db }
spec:
  selector: { matchLabels: { app: db } }
  template:
    metadata: { labels: { app: db } }
    spec:
      nodeSelector: { disk: "yes" }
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

const SNAPSHOT: &str = "
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata: { name: safety }
spec: { source: { persistentVolumeClaimName: data-db-0 } }
";

struct Repository {
    path: String,
    passphrase: String,
}

impl Repository {
    fn run(&self, on: &Machine, command: &[&str], flags: &[&str]) -> Result<String, String> {
        on.try_shoal(&[command, &[&self.path, "--passphrase-file", &self.passphrase], flags].concat())
    }

    fn backups(&self, on: &Machine) -> Vec<Value> {
        let list = self.run(on, &["backup", "list"], &["-o=json"]).expect("a list");
        serde_json::from_str::<Value>(&list)
            .ok()
            .and_then(|list| list.get("items")?.as_array().cloned())
            .expect("items")
    }
}

#[test]
fn volume_backup_is_restored_onto_a_node_of_another_name() {
    let segment = Segment::new();
    let path = |name: &str| segment.dir().join(name).display().to_string();
    let repository = Repository { path: path("repository"), passphrase: path("passphrase") };
    fs::write(&repository.passphrase, "secret\n").expect("a file");
    let mut a = Machine::found(&segment, "a", "hollow");
    images::push(&a, "web:1", "backed up");
    let mut b = Machine::worker(&segment, "b", "embedded", &a);
    images::wait_for_holders(&a, &["a", "b"]);
    a.kubectl(&["label", "node", "b", "disk=yes"]);
    a.apply(DATABASE);
    let volume = a.field("pvc/data-db-0", ".spec.volumeName");
    let file = |machine: &Machine, name: &str| machine.data.join("volumes").join(&volume).join(name);
    wait_for_starts(file(&b, "starts"), 1);
    fs::write(file(&b, "table"), "backed up").expect("a file");
    wait_for_coverage(&a, "default/data-db-0: no backup is recorded", 1);
    a.kubectl(&["annotate", "pvc", "data-db-0", "shoal.dev/backup=false"]);
    wait_for_coverage(&a, "1 excluded from backups", 0);
    a.kubectl(&["annotate", "pvc", "data-db-0", "shoal.dev/backup-"]);
    schedule_a_backup(&a, &repository, &file(&b, "log"));
    assert_eq!(copies(&a, "live").len(), 1);
    assert_eq!(copies(&a, "backup").len(), 1);
    missing_repository_is_a_failure(&a, &repository);
    manual_backup_counts(&a, &Repository { path: path("manual"), passphrase: path("passphrase") });
    copies_need_an_administrator(&a, &path("kubeconfig"));

    a.shoal(&["backup", "schedule", "--off"]);
    assert_eq!(a.shoal(&["config", "get", "backup.repository"]).trim(), "");

    b.kill_9();
    images::last_copy_is_reported(&a);
    wait_until("b is down", PATIENCE, || a.sees_ready("b", false));
    let failure = repository.run(&a, &["backup", "--volumes"], &["--keep=1"]).expect_err("a node is down");
    assert!(failure.contains("(default/data-db-0) is missing from the backup: node b"), "{failure}");
    assert!(failure.contains("was saved, but it lacks shoal.local/shop/web:1"), "{failure}");
    let complete: Vec<_> = repository.backups(&a).iter().map(|backup| backup.get("complete").cloned()).collect();
    assert_eq!(complete, [Some(true.into()), Some(false.into())]);
    let listed = a.shoal(&["volume", "copies", "-o=json"]);
    assert!(listed.contains(r#""b": "#) && !listed.contains(r#""a": "#), "only b is unreachable: {listed}");
    a.kill_9();
    repository.run(&a, &["backup", "verify"], &[]).expect("the backups are verified without a cluster");

    let c = Machine::found(&segment, "c", "embedded");
    c.kubectl(&["label", "node", "c", "disk=yes"]);
    let refusal = repository.run(&c, &["restore"], &["--map-node=b=d"]).expect_err("there is no such node");
    assert!(refusal.contains("the cluster has no node d"), "{refusal}");
    images::push(&c, "own:1", "unsaved");
    repository.run(&c, &["restore"], &[]).expect("a restore");
    wait_for_starts(file(&c, "starts"), 2);
    assert_eq!(fs::read_to_string(file(&c, "table")).expect("the file"), "backed up");
    images::restored_image_runs(&c, &|| drop(repository.run(&c, &["restore"], &["-n=shop"]).expect("a restore")));
    existing_data_is_replaced_only_on_request(&c, &repository, &file(&c, "table"));
    c.shoal(&["backup", &path("objects"), "--plain"]);
    restore_keeps_a_newer_snapshot(&c, &path("objects"));
    restore_from_a_file_names_the_trash(&c, &path("objects"));
    overwrite_without_trash_needs_consent(&c, &repository, &file(&c, "table"));
    interrupted_restore_is_resumed(&c, &repository, &volume);

    // The objects of this backup still name the node b.
    assert_eq!(c.field(&format!("pv/{volume}"), ".spec.csi.volumeAttributes.node"), "c");
}

/// Keeps writing to `busy_file`, so that the node must freeze the pod and save a copy. The first attempt lacks the volume.
fn schedule_a_backup(leader: &Machine, repository: &Repository, busy_file: &Path) {
    let schedule = |repository: &Repository, flag| repository.run(leader, &["backup", "schedule"], &[flag]);
    let unusable =
        Repository { path: format!("{}/below", repository.passphrase), passphrase: repository.passphrase.clone() };
    schedule(&unusable, "--keep=9").expect_err("the repository does not open");
    schedule(repository, "--every=soon").expect_err("the interval is invalid");
    assert!(!leader.kubectl(&["get", "secrets", "-n=kube-system"]).contains("shoal-backup-repository"));
    let data = busy_file.parent().expect("the volume");
    fs::rename(data, data.with_extension("away")).expect("a rename");
    schedule(repository, "--keep=9").expect("a schedule");
    wait_for_coverage(leader, "it lacks 1 of the volumes", 0);
    fs::rename(data.with_extension("away"), data).expect("a rename");
    // A changed setting ends the delay before the retry.
    schedule(repository, "--keep=5").expect("a changed schedule");
    wait_until("the schedule takes a backup", PATIENCE, || {
        fs::write(busy_file, "row").expect("a file");
        let list = leader.try_shoal(&["backup", "list", "-o=json"])?;
        if list.contains(&format!("{}#", repository.path)) { Ok(()) } else { Err(list) }
    });
    wait_for_coverage(leader, "1 with a recent backup", 0);
    let backups = repository.backups(leader);
    assert!(matches!(&*backups, [only] if only.get("firstAttempt").is_some_and(Value::is_string)), "{backups:?}");
}

/// As when the repository's disk is not mounted.
fn missing_repository_is_a_failure(leader: &Machine, repository: &Repository) {
    let away = format!("{}.away", repository.path);
    fs::rename(&repository.path, &away).expect("a rename");
    let refusal = repository.run(leader, &["backup", "--volumes"], &[]).expect_err("there is no repository");
    assert!(refusal.contains("--new-repository"), "{refusal}");
    wait_for_coverage(leader, "1 with no backup", 0);
    assert!(copies(leader, "backup").is_empty());
    assert!(!PathBuf::from(&repository.path).join("cluster/config").exists());
    let _ = fs::remove_dir_all(&repository.path);
    fs::rename(&away, &repository.path).expect("a rename");
}

fn manual_backup_counts(voter: &Machine, repository: &Repository) {
    voter.kubectl(&["delete", "configmap", "shoal-volume-backups", "-n=kube-system"]);
    wait_for_coverage(voter, "1 with no backup", 0);
    repository.run(voter, &["backup", "--volumes"], &[]).expect("a backup");
    wait_for_coverage(voter, "1 with a recent backup", 0);
}

fn copies_need_an_administrator(voter: &Machine, kubeconfig: &str) {
    voter.kubectl(&["create", "clusterrole", "volumes", "--verb=get,list", "--resource=pv,pvc,nodes,configmaps"]);
    voter.kubectl(&["create", "clusterrolebinding", "jane", "--clusterrole=volumes", "--user=jane"]);
    voter.shoal(&["user", "create", "jane", "--output", kubeconfig]);
    for [verb, flag] in [["copies", "-o=json"], ["recover", "--copy=1"]] {
        let refusal = voter.try_shoal(&["volume", verb, "data-db-0", flag, "--kubeconfig", kubeconfig]);
        assert!(
            refusal.as_ref().is_err_and(|why| why.contains("forbidden") && why.contains("/shoal/v1/")),
            "{refusal:?}"
        );
    }
}

fn existing_data_is_replaced_only_on_request(node: &Machine, repository: &Repository, table: &Path) {
    let content = || fs::read_to_string(table).expect("the file");
    fs::write(table, "newer").expect("a file");
    let report = repository.run(node, &["restore"], &[]).expect("a repeated restore");
    assert!(report.contains("kept the existing data of volume"), "{report}");
    // The pod of the backup belongs to another node, so the restore has replaced the running one.
    wait_until("the pod runs again", PATIENCE, || {
        let state = node.try_kubectl(&["get", "pod/db-0", "-o=jsonpath={.spec.nodeName} {.status.phase}"])?;
        same(state.trim(), "c Running")?;
        // The status may still be that of the backup.
        node.try_kubectl(&["exec", "db-0", "--", "cat", "/data/table"])
    });
    let refusal = repository.run(node, &["restore"], &["--overwrite-volumes"]).expect_err("the pod runs");
    assert!(refusal.contains("a pod uses the volume") && refusal.contains("nothing was changed"), "{refusal}");
    assert_eq!(content(), "newer");
    stop_database(node);
    repository.run(node, &["restore"], &["--overwrite-volumes=data-db-0", "-n=default"]).expect("an overwrite");
    assert_eq!(content(), "backed up");
    stop_database(node);
    let replaced = copies(node, "trash").pop().expect("the replaced data");
    node.shoal(&["volume", "recover", "data-db-0", "--copy", &replaced]);
    assert_eq!(content(), "newer");
}

/// The backup in `file` has neither the snapshot nor its CRDs.
fn restore_keeps_a_newer_snapshot(node: &Machine, file: &str) {
    node.shoal(&["volume", "enable-snapshots"]);
    node.apply(SNAPSHOT);
    wait_until("the snapshot is ready", PATIENCE, || {
        same(node.field("vs/safety", ".status.readyToUse").as_str(), "true")
    });
    for scope in ["-n=default", "--yes"] {
        let report = node.shoal(&["restore", file, "-o=json", scope]);
        assert!(report.contains("safety: the snapshot is not in the backup, and is kept"), "{report}");
        assert_eq!(node.kubectl(&["get", "vs,vsc", "-o=name"]).lines().count(), 2);
        assert_eq!(copies(node, "snapshot").len(), 1);
    }
    node.kubectl(&["delete", "vs", "safety"]);
    wait_until("the snapshot's data is deleted with it", PATIENCE, || same(copies(node, "snapshot").len(), 0));
}

/// Deletes the claim, and gets its data back with the command in the restore's note.
fn restore_from_a_file_names_the_trash(node: &Machine, file: &str) {
    node.kubectl(&["delete", "pvc", "data-db-0"]);
    wait_until("the volume is deleted", PATIENCE, || same(node.kubectl(&["get", "pv", "-o=name"]).trim(), ""));
    let newest = copies(node, "trash").into_iter().max().expect("the deleted data");
    let command = ["volume", "recover", "data-db-0", "-n", "default", "--copy", &newest];
    let report = node.shoal(&["restore", file, "-n=default", "-o=json"]);
    assert!(report.contains(&command.join(" ")), "{report}");
    node.shoal(&command);
}

fn overwrite_without_trash_needs_consent(node: &Machine, repository: &Repository, table: &Path) {
    let content = || fs::read_to_string(table).expect("the file");
    node.shoal(&["config", "set", "undo.max_volume_bytes=0"]);
    let overwrite = |flag: &str| repository.run(node, &["restore"], &["--overwrite-volumes", "-n=default", flag]);
    wait_until("the trash has no room", PATIENCE, || same(overwrite("--dry-run")?.contains("has no room"), true));
    let refusal = overwrite("--yes").expect_err("data would be lost");
    assert!(refusal.contains("--accept-data-loss") && refusal.contains("nothing was changed"), "{refusal}");
    assert_eq!(content(), "newer");
    overwrite("--accept-data-loss").expect("an overwrite");
    assert_eq!(content(), "backed up");
}

fn interrupted_restore_is_resumed(node: &Machine, repository: &Repository, volume: &str) {
    stop_database(node);
    let restore = || repository.run(node, &["restore"], &["--overwrite-volumes", "--accept-data-loss", "-n=default"]);
    // A file in place of the packs' directory makes each read of a pack an I/O error.
    let packs = Path::new(&repository.path).join("volumes").join(volume).join("data");
    fs::rename(&packs, packs.with_extension("hidden")).expect("the packs");
    fs::write(&packs, "").expect("a file");
    restore().expect_err("the repository fails");
    // While the directory is open, no other can get its inode.
    let staged = fs::File::open(node.data.join("volumes/.staging").join(volume)).expect("the partial data");
    fs::remove_file(&packs).expect("the file");
    fs::rename(packs.with_extension("hidden"), &packs).expect("the packs");
    restore().expect("a resumed restore");
    let live = node.data.join("volumes").join(volume);
    assert_eq!(live.metadata().expect("the volume").ino(), staged.metadata().expect("the directory").ino());
    assert_eq!(fs::read_to_string(live.join("table")).expect("the file"), "backed up");
}

fn stop_database(node: &Machine) {
    let pods = || node.kubectl(&["get", "pods", "-o=name"]);
    wait_until("the pod exists", PATIENCE, || same(pods().trim(), "pod/db-0"));
    node.kubectl(&["scale", "statefulset", "db", "--replicas=0"]);
    wait_until("the pod is gone", PATIENCE, || same(pods().trim(), ""));
}

/// The names of the database's copies of one kind.
fn copies(node: &Machine, kind: &str) -> Vec<String> {
    let listed: Value = serde_json::from_str(&node.shoal(&["volume", "copies", "data-db-0", "-o=json"])).expect("JSON");
    let items = listed.get("items").and_then(Value::as_array).expect("items");
    let of_kind = items.iter().filter(|copy| copy.get("kind").is_some_and(|found| found == kind));
    of_kind.filter_map(|copy| copy.get("name")?.as_str().map(str::to_owned)).collect()
}

fn wait_for_coverage(voter: &Machine, line: &str, overdue: usize) {
    wait_until(line, PATIENCE, || {
        let status = voter.try_shoal(&["status"])?;
        if status.contains(line) { Ok(()) } else { Err(status) }
    });
    let metrics = voter.kubectl(&["get", "--raw", "/metrics"]);
    assert!(metrics.contains(&format!("shoal_volume_backup_overdue_volumes {overdue}")), "{metrics}");
}

/// The pod appends a line at each start, so a start on an empty volume would show.
fn wait_for_starts(file: PathBuf, count: usize) {
    wait_until("the pod starts on its data", PATIENCE, || {
        same(fs::read_to_string(&file).map_err(|error| error.to_string())?.lines().count(), count)
    });
}
