//! Directories with links, pipes and depths that containers plant.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};

use super::*;

const PLAIN: Access = Access { mode: 0o755, group: None };

/// A directory with a neighbour that nothing in it may reach.
fn beds() -> (tempfile::TempDir, Directory) {
    // In memory: some disks take milliseconds for each directory that is removed.
    let at = tempfile::tempdir_in("/dev/shm").unwrap();
    fs::create_dir_all(at.path().join("in/sub")).unwrap();
    fs::write(at.path().join("outside"), "kept").unwrap();
    symlink("../outside", at.path().join("in/out")).unwrap();
    symlink("/", at.path().join("in/root")).unwrap();
    symlink("sub", at.path().join("in/sub-too")).unwrap();
    let directory = Directory::open(&at.path().join("in")).unwrap();
    (at, directory)
}

#[test]
fn no_link_is_followed_and_none_leads_outside() {
    let (at, directory) = beds();
    for name in ["out", "root", "sub-too", "../in"] {
        directory.enter(name).unwrap_err();
        assert!(directory.read(name, 10).is_err(), "{name}");
        assert!(directory.create(name, b"x", PLAIN).is_err(), "{name}");
    }
    for path in ["out", "root/etc", "..", "sub/../../outside", "/etc"] {
        assert!(directory.resolve(Path::new(path)).is_err(), "{path}");
        assert!(directory.make_all(&Path::new(path).join("made"), PLAIN).is_err(), "{path}");
    }
    directory.make_all(Path::new("sub-too/a/b"), PLAIN).unwrap();
    assert!(at.path().join("in/sub/a/b").is_dir(), "a link that stays inside is one");
    assert_eq!(fs::read_to_string(at.path().join("outside")).unwrap(), "kept");
}

#[test]
fn nobody_is_waited_for_and_reading_ends() {
    let (at, directory) = beds();
    nix::unistd::mkfifo(&at.path().join("in/pipe"), Mode::from_bits_truncate(0o600)).unwrap();
    directory.read("pipe", 10).unwrap_err();
    directory.create("long", &[b'x'; 1000], Access { mode: 0o640, group: None }).unwrap();
    assert_eq!(directory.read("long", 10).unwrap(), Some(b"xxxxxxxxxx".to_vec()));
    assert_eq!(directory.read("absent", 10).unwrap(), None);
    assert_eq!(fs::metadata(at.path().join("in/long")).unwrap().mode() & 0o7777, 0o640);
}

#[test]
fn a_tree_of_any_depth_is_removed_and_nothing_beside_it() {
    let (at, directory) = beds();
    let mut bottom = directory.make("sub", PLAIN).unwrap();
    for depth in 0..30_000 {
        if depth % 1000 == 0 {
            bottom.create("0", b"in the way", PLAIN).unwrap();
            bottom.link("away", at.path()).unwrap();
        }
        bottom = bottom.make("deeper", PLAIN).unwrap();
    }
    bottom.create("last", b"", PLAIN).unwrap();
    drop(bottom);
    // On a thread as small as those that do the node's work, or smaller.
    let removal = std::thread::Builder::new().stack_size(256 << 10).spawn(move || directory.remove("sub").unwrap());
    removal.unwrap().join().unwrap();
    assert!(!at.path().join("in/sub").exists());
    assert_eq!(fs::read_to_string(at.path().join("outside")).unwrap(), "kept");
    remove(&at.path().join("in")).unwrap();
    remove(&at.path().join("in")).unwrap();
    assert!(at.path().join("outside").exists());
}
