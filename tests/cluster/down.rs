//! The node removes and unmounts only its own files: `run`, `shoal down` and `--purge` on unusual disk layouts.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use shoal_runtime::directory::Access;
use shoal_runtime::mounts::{self, run_directory};

use super::node::{Node, SHOAL, run, text, web};

#[cfg(test)]
fn mount_disk(point: &Path) {
    mounts::memory(point, Access { mode: 0o700, group: None }, None).unwrap();
}

#[cfg(test)]
fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn run_directory_with_other_content_is_refused_and_kept() {
    let top = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let data = top.path().join("data");
    fs::create_dir(&data).unwrap();
    for file in ["a/notes.txt", "b/pods/photo.jpg", "data/run/notes.txt"] {
        let path = top.path().join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, "mine").unwrap();
        let run = path.ancestors().skip(1).find(|directory| !directory.ends_with("pods")).unwrap();
        let refusal = run_directory::prepare(run, &data).unwrap_err().to_string();
        assert!(refusal.contains("Set `run` to a new or empty directory"), "{refusal}");
        assert_eq!(fs::read_to_string(&path).unwrap(), "mine");
    }
    for run in [top.path(), &data] {
        assert!(run_directory::prepare(run, &data).unwrap_err().to_string().contains("the data directory"));
    }
    let fresh = top.path().join("fresh");
    run_directory::prepare(&fresh, &data).unwrap();
    assert!(mounts::is_point(&fresh).unwrap());
    run_directory::release(&fresh, &data).unwrap();
    assert!(!mounts::is_point(&fresh).unwrap());
}

#[test]
fn run_directory_shared_with_the_host_keeps_its_mounts() {
    let top = tempfile::tempdir().unwrap();
    let (run, data) = (top.path().join("run"), top.path().join("data"));
    let host_mounts = [run.clone(), run.join("user")];
    host_mounts.iter().for_each(|point| mount_disk(point));
    run_directory::prepare(&run, &data).unwrap();
    mount_disk(&run.join("ns/pod"));
    run_directory::release(&run, &data).unwrap();
    assert_eq!(mounts::below(top.path()).unwrap(), host_mounts);
    mounts::detach_below(top.path()).unwrap();
}

#[test]
fn data_behind_a_link_on_its_own_disks_is_cleaned_and_purged() {
    let mut node = Node::unconfigured("embedded");
    let (link, disk) = (node.data.path().join("node"), node.data.path().join("disk"));
    let volumes = disk.join("volumes");
    mount_disk(&disk);
    mount_disk(&volumes);
    fs::write(disk.join("store.bak"), "mine").unwrap();
    fs::write(volumes.join("rows"), "mine").unwrap();
    std::os::unix::fs::symlink(&disk, &link).unwrap();
    node.launch();

    node.apply(&web("web", 2, "hello"));
    node.eventually(&["get", "deployment", "web", "-o=jsonpath={.status.readyReplicas}"], |ready| ready == "2");
    node.kubectl(&["scale", "deployment", "web", "--replicas=1"]);
    node.eventually(&["get", "pods", "-o=name"], |pods| pods.lines().count() == 1);

    node.down();
    assert_eq!(mounts::below(&disk).unwrap(), std::slice::from_ref(&volumes), "only the administrator's disk stays");

    let output = run(Command::new(SHOAL).args(["down", "--purge", "--data", text(&link)]));
    assert_eq!(names(&disk), ["store.bak", "volumes"], "{output}");
    assert_eq!(names(&volumes), ["rows"]);
    assert!(output.contains("volumes and its content: it is a separate file system"), "{output}");

    // The directory is no longer a node's, so even its `volumes` is left alone.
    let output = run(Command::new(SHOAL).args(["down", "--purge", "--data", text(&disk)]));
    assert!(output.contains("is not the data directory of a node"), "{output}");

    fs::remove_file(&link).unwrap();
    mounts::detach_below(node.data.path()).unwrap();
    assert_eq!(mounts::below(node.data.path()).unwrap(), Vec::<PathBuf>::new());
}
