//! The archive on a real file system.

use std::fs;
use std::path::Path;
use std::time::Duration;

use super::{DIRECTORY, LogArchive};
use crate::directory::Directory;
use crate::logs::{container_path, pod_directory};
use shoal_model::Timestamp;
use shoal_node::deleted_logs::{DeletedPod, LogRetention};

const RETENTION: LogRetention = LogRetention { keep: Duration::from_mins(1), max_bytes: 1 << 20 };
const START: Timestamp = Timestamp(0);

fn open(data: &Path, retention: LogRetention) -> LogArchive {
    LogArchive::new(&data.join("logs"), retention)
}

/// Registers a pod and writes files of the given sizes for its container `app`.
fn run(archive: &LogArchive, data: &Path, uid: &str, files: &[(&str, usize)]) {
    let pod = DeletedPod { namespace: "shop".into(), name: "web".into(), uid: uid.into(), ..DeletedPod::default() };
    archive.register(&pod).unwrap();
    let directory = pod_directory(&data.join("logs"), "shop", "web", uid).join("app");
    fs::create_dir_all(&directory).unwrap();
    for (name, bytes) in files {
        fs::write(directory.join(name), vec![b'x'; *bytes]).unwrap();
    }
}

fn entries(directory: &Path) -> Vec<String> {
    let names = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.collect();
    names.sort();
    names
}

#[test]
fn deleted_logs_leave_the_live_directory_and_survive_restarts_until_they_expire() {
    let data = tempfile::tempdir().unwrap();
    let data = data.path();
    run(&open(data, RETENTION), data, "u-1", &[("10.log", 7), ("9.log", 1)]);
    open(data, RETENTION).retain("u-1", START).unwrap();
    assert!(entries(&data.join("logs")).is_empty());

    let archive = open(data, RETENTION);
    let pods = archive.list(START, &|_| true).unwrap();
    assert_eq!(pods[0].attempts["app"], [9, 10]);
    assert_eq!(fs::read(container_path(&archive.directory_of(&pods[0]), "app", 10)).unwrap(), b"xxxxxxx");
    assert!(archive.list(START + RETENTION.keep, &|_| true).unwrap().is_empty());
    archive.prune(START + RETENTION.keep).unwrap();
    assert!(entries(&data.join(DIRECTORY)).is_empty());
}

#[test]
fn deleted_logs_stay_within_the_byte_limit() {
    let data = tempfile::tempdir().unwrap();
    let (data, archive) = (data.path(), open(data.path(), RETENTION));
    for number in 0..8 {
        let uid = format!("u-{number}");
        run(&archive, data, &uid, &[("0.log", 100_000), ("0.log.1", 100_000), ("0.log.2", 100_000)]);
        archive.retain(&uid, Timestamp(number)).unwrap();
    }
    assert_eq!(entries(&data.join(DIRECTORY).join("u-7/app")), ["0.log", "0.log.1"]);
    let used = Directory::open(&data.join(DIRECTORY)).unwrap().disk_usage().unwrap();
    assert!(used < RETENTION.max_bytes + (64 << 10), "{used}");
    assert!(!data.join(DIRECTORY).join("u-0").exists());

    run(&archive, data, "running", &[]);
    assert!(archive.clear(START).unwrap() >= 4);
    assert_eq!(entries(&data.join(DIRECTORY)), ["running.live"]);
}

#[test]
fn deleted_logs_are_not_retained_if_disabled_or_incomplete() {
    let data = tempfile::tempdir().unwrap();
    let (data, archive) = (data.path(), open(data.path(), RETENTION));
    for uid in ["torn", "whole"] {
        run(&archive, data, uid, &[("0.log", 1)]);
        archive.retain(uid, START).unwrap();
    }
    fs::write(data.join(DIRECTORY).join("torn.json"), "{").unwrap();
    open(data, RETENTION).prune(START).unwrap();
    assert_eq!(entries(&data.join(DIRECTORY)), ["whole", "whole.json"]);

    let disabled = open(data, LogRetention { keep: Duration::ZERO, ..RETENTION });
    run(&disabled, data, "new", &[("0.log", 1)]);
    disabled.retain("new", START).unwrap();
    disabled.prune(START).unwrap();
    assert!(entries(&data.join(DIRECTORY)).is_empty());
}
