//! The host path of a Compose project, and a `hostPath` PersistentVolume: saved, lost and restored.

use std::time::Duration;
use std::{fs, thread};

use super::super::harness::{Machine, PATIENCE, Segment, same, wait_until};
use super::{Repository, wait_for_coverage};

const PROJECT: &str = r#"
name: shop
services:
  app:
    image: shoal.local/toolbox
    command: [sh, -c, "echo row >> /data/log; sleep"]
    stop_grace_period: 1s
    volumes: ["TOP/photos:/data", "DATA/logs:/logs"]
"#;

const STATIC_VOLUME: &str = r#"
apiVersion: v1
kind: PersistentVolume
metadata: { name: settings }
spec: { accessModes: [ReadWriteOnce], capacity: { storage: 1Mi }, hostPath: { path: TOP/settings.json } }
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: settings }
spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Mi } }, storageClassName: "", volumeName: settings }
"#;

#[test]
fn host_paths_are_saved_and_restored_without_replacing_data() {
    let segment = Segment::new();
    let top = segment.dir().join("host").display().to_string();
    let path = |name: &str| segment.dir().join(name).display().to_string();
    let write = |name: &str, text: &str| fs::write(path(name), text).expect("a file");
    let read = |name: &str| fs::read_to_string(path(name)).unwrap_or_default();
    let repository = Repository { path: path("repository"), passphrase: path("passphrase") };
    fs::create_dir_all(path("host/photos")).expect("a directory");
    for name in ["passphrase", "host/photos/cat", "host/settings.json"] {
        write(name, "saved");
    }
    // A path inside the project's directory would become a claim.
    fs::create_dir(path("shop")).expect("a directory");
    write("shop/compose.yaml", &PROJECT.replace("TOP", &top).replace("DATA", &path("a/node")));
    let a = Machine::found(&segment, "a", "embedded");
    let compose = |command: &str| a.shoal(&["compose", "-f", &path("shop/compose.yaml"), "-n=default", command]);
    let stop = || {
        a.kubectl(&["scale", "deployment", "--all", "--replicas=0"]);
        wait_until("the pod is gone", PATIENCE, || same(a.kubectl(&["get", "pods", "-o=name"]).trim(), ""));
    };
    a.kubectl(&["label", "--overwrite", "namespace", "default", "pod-security.kubernetes.io/enforce=privileged"]);
    a.apply(&STATIC_VOLUME.replace("TOP", &top));
    compose("up");

    // Neither the node's own directory nor the claim that pins the project is a saved volume.
    let result = thread::scope(|scope| {
        let backup = scope.spawn(|| repository.run(&a, &["backup", "--volumes"], &[]));
        // The writes make the node freeze the pod and save a copy.
        while !backup.is_finished() {
            write("host/photos/busy", "row");
            thread::sleep(Duration::from_millis(100));
        }
        backup.join().expect("the thread").expect("a backup")
    });
    assert!(result.contains("complete backup") && result.contains("and 2 volumes"), "{result}");
    wait_for_coverage(&a, "2 with a recent backup, 1 with no backup", 1);
    let listed = format!("{:?}", repository.backups(&a));
    assert!(listed.contains("it overlaps the node's data directory"), "{listed}");

    write("host/photos/cat", "newer");
    let overwrite = format!("--overwrite-volumes={top}/photos");
    let refusal = repository.run(&a, &["restore"], &["-n=default", &overwrite]).expect_err("the pod runs");
    assert!(refusal.contains("a pod uses the volume"), "{refusal}");
    fs::remove_file(path("host/settings.json")).expect("the file");
    repository.run(&a, &["restore"], &["-n=default"]).expect("a restore");
    assert_eq!([read("host/photos/cat"), read("host/settings.json")], ["newer", "saved"]);

    stop();
    repository.run(&a, &["restore"], &["-n=default", &overwrite]).expect("an overwrite");
    let entries = fs::read_dir(&top).expect("the directory").map(|entry| entry.expect("an entry").path().join("cat"));
    let mut versions: Vec<_> = entries.filter_map(|file| fs::read_to_string(file).ok()).collect();
    versions.sort();
    assert_eq!((read("host/photos/cat"), versions.concat()), ("saved".into(), "newersaved".into()));
    assert!(read("host/photos/log").starts_with("row"));
}
