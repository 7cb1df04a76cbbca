//! Files of pods, and who may write them.

use std::fs::File;
use std::os::unix::fs::symlink;

use super::*;

fn file(text: &str) -> PayloadFile {
    PayloadFile { bytes: text.into(), mode: 0o644, owner: None }
}

#[tokio::test]
async fn files_of_the_pods_own_are_what_the_node_wrote_whatever_containers_did() {
    let at = tempfile::tempdir().unwrap();
    let volumes = DiskVolumes::new(at.path().join("pods"));
    let path = volumes.write("pod", "etc-hosts", &file("one")).await.unwrap();
    let inode = fs::metadata(&path).unwrap().ino();
    // As large as a container can make it: the node must not read it into its memory.
    File::options().write(true).open(&path).unwrap().set_len(1 << 42).unwrap();
    assert_eq!(volumes.read("pod", "etc-hosts", 4).await.unwrap(), [0; 4]);
    for (text, end) in [("two", "two"), ("longer than that", "that"), ("", "")] {
        assert_eq!(volumes.write("pod", "etc-hosts", &file(text)).await.unwrap(), path);
        assert_eq!(fs::read_to_string(&path).unwrap(), text);
        assert_eq!(volumes.read("pod", "etc-hosts", 4).await.unwrap(), end.as_bytes());
    }
    assert_eq!(fs::metadata(&path).unwrap().ino(), inode, "it is mounted somewhere");
    assert!(volumes.read("pod", "absent", 4).await.unwrap().is_empty());
    assert!(volumes.read("other", "absent", 4).await.unwrap().is_empty());
    fs::write(at.path().join("secret"), "secret").unwrap();
    symlink(at.path().join("secret"), path.with_file_name("planted")).unwrap();
    volumes.read("pod", "planted", 9).await.unwrap_err();
    volumes.write("pod", "planted", &file("x")).await.unwrap_err();
    assert_eq!(fs::read_to_string(at.path().join("secret")).unwrap(), "secret");
}

#[tokio::test]
async fn a_write_that_nobody_waits_for_any_more_is_not_begun() {
    let at = tempfile::tempdir().unwrap();
    let volumes = Arc::new(DiskVolumes::new(at.path().join("pods")));
    let path = volumes.write("pod", "name", &file("first")).await.unwrap();
    let turn = Arc::clone(volumes.turns.lock().entry("pod".to_owned()).or_default());
    let held = turn.lock();
    let (older, wanted) = (file("older"), file("wanted"));
    let mut older = Box::pin(volumes.write("pod", "name", &older));
    assert!(futures::poll!(&mut older).is_pending());
    drop(older);
    let mut wanted = Box::pin(volumes.write("pod", "name", &wanted));
    assert!(futures::poll!(&mut wanted).is_pending());
    drop(held);
    wanted.await.unwrap();
    // Whoever had the lock last may have been the older one.
    let _done = turn.lock();
    assert_eq!(fs::read_to_string(path).unwrap(), "wanted");
}

#[tokio::test]
async fn a_path_of_the_node_is_made_a_directory_where_nothing_else_was_asked_for() {
    let at = tempfile::tempdir().unwrap();
    let volumes = DiskVolumes::new(at.path().join("pods"));
    let prepare = async |name: &str, check: &str| {
        let kind = VolumeKind::Host { path: at.path().join(name), check: check.into() };
        volumes.prepare("pod", &VolumeSpec { name: "v".into(), kind, group: None }).await
    };
    let path = prepare("new/directory", "").await.unwrap();
    assert_eq!(fs::metadata(path).unwrap().mode() & 0o7777, 0o755);
    fs::write(at.path().join("file"), "").unwrap();
    assert!(prepare("file", "").await.unwrap().is_file(), "what is there stays");
    let refused = prepare("absent", "Directory").await.unwrap_err().to_string();
    assert!(refused.contains("absent is not a directory"), "{refused}");
}

#[tokio::test]
async fn an_empty_directory_that_a_crash_left_half_made_gets_its_mode() {
    let at = tempfile::tempdir().unwrap();
    fs::create_dir_all(at.path().join("pod/volumes/v.new")).unwrap();
    let volume = VolumeSpec { name: "v".into(), kind: VolumeKind::Empty, group: None };
    let path = DiskVolumes::new(at.path().to_owned()).prepare("pod", &volume).await.unwrap();
    assert_eq!(fs::metadata(path).unwrap().mode() & 0o7777, 0o777);
}
