//! Image volumes beside the mounts of a pod.

use std::os::unix::fs::{MetadataExt as _, symlink};

use super::*;

/// An image of two layers, and a directory for the pod's volume.
fn fixture() -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    let at = |path: &str| root.path().join(path);
    for directory in ["upper/data", "lower/data/sub", "lower/run", "lower/var", "pod/used"] {
        fs::create_dir_all(at(directory)).unwrap();
    }
    for file in ["lower/data/sub/seed", "lower/file", "upper/data/a", "pod/used/table"] {
        fs::write(at(file), file).unwrap();
    }
    fs::hard_link(at("upper/data/a"), at("upper/data/b")).unwrap();
    symlink("/etc/passwd", at("upper/data/link")).unwrap();
    symlink("/run", at("lower/var/run")).unwrap();
    std::os::unix::fs::chown(at("upper/data"), Some(7), Some(8)).unwrap();
    fs::set_permissions(at("upper/data"), fs::Permissions::from_mode(0o2750)).unwrap();
    root
}

fn mounts(root: &Path, volumes: &[&str], pod_mount: Option<(&str, bool)>) -> Vec<Mount> {
    let mount = |(destination, empty_dir): (&str, bool)| Mount {
        source: root.join("pod"),
        destination: destination.into(),
        read_only: false,
        read_only_below: false,
        propagation: MountPropagation::Private,
        empty_dir,
        image: None,
        relabel: false,
        relabel_shared: false,
    };
    let mut mounts: Vec<_> = pod_mount.into_iter().map(mount).collect();
    let image = ImageConfig { volumes: volumes.iter().map(|path| (*path).to_owned()).collect(), ..Default::default() };
    add(&mut mounts, &image, &[root.join("upper"), root.join("lower")], &root.join("volumes")).unwrap();
    mounts
}

#[track_caller]
fn check(volumes: &[&str], pod_mount: Option<(&str, bool)>, expect: &[&str]) {
    let mounts = mounts(fixture().path(), volumes, pod_mount);
    assert_eq!(mounts.iter().map(|mount| mount.destination.to_str().unwrap()).collect::<Vec<_>>(), expect);
}

#[test]
fn a_volume_starts_as_a_copy_of_the_merged_directory() {
    let root = fixture();
    let source = mounts(root.path(), &["/data"], None).remove(0).source;
    let found = fs::metadata(&source).unwrap();
    assert_eq!((found.mode() & 0o7777, found.uid(), found.gid()), (0o2750, 7, 8));
    assert_eq!(fs::read_to_string(source.join("sub/seed")).unwrap(), "lower/data/sub/seed");
    assert_eq!(fs::read_link(source.join("link")).unwrap(), Path::new("/etc/passwd"));
    let inode = |path: PathBuf| fs::metadata(path).unwrap().ino();
    assert_eq!(inode(source.join("a")), inode(source.join("b")));
    assert_ne!(inode(source.join("a")), inode(root.path().join("upper/data/a")), "writes must not reach the image");
}

#[test]
fn volume_paths_are_resolved_inside_the_image() {
    check(&["data/", "/data", "/var/run/x", "../../new"], None, &["/data", "/new", "/run/x"]);
    check(&["/", "", "/file"], None, &[]);
}

#[test]
fn a_mount_of_the_pod_takes_precedence() {
    check(&["/data"], Some(("/data/", false)), &["/data/"]);
    check(&["/var/run"], Some(("/run", true)), &["/run"]);
    check(&["/data"], Some(("/data/sub", false)), &["/data", "/data/sub"]);
}

#[test]
fn a_volume_never_hides_persistent_or_existing_data() {
    check(&["/data/new"], Some(("/data", false)), &["/data"]);
    check(&["/data/used"], Some(("/data", true)), &["/data"]);
    check(&["/data/new"], Some(("/data", true)), &["/data", "/data/new"]);
}

#[test]
fn copy_up_fills_an_empty_volume_and_finishes_after_a_crash() {
    let partial = format!("{}/a", copy_up::PARTIAL);
    let complete = format!("{}/b", copy_up::COMPLETE);
    for (before, names, content, owner) in [
        (vec![], "a b link sub", "upper/data/a", 7),
        (vec![partial.as_str()], "a b link sub", "upper/data/a", 7),
        (vec![partial.as_str(), "a"], "a b link sub", "old", 7),
        (vec![complete.as_str(), "a"], "a b", "old", 7),
        (vec!["a"], "a", "old", 0),
    ] {
        let root = fixture();
        let at = |path: &str| root.path().join(path);
        fs::remove_dir_all(at("pod/used")).unwrap();
        for file in before.iter().map(|file| at("pod").join(file)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "old").unwrap();
        }
        let mounts = mounts(root.path(), &[], Some(("/data", false)));
        fill(&mounts, &["/data".into()], &[at("upper"), at("lower")], &at("volumes")).unwrap();
        let entries = fs::read_dir(at("pod")).unwrap();
        let mut found: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        found.sort();
        assert_eq!(found.join(" "), names, "{before:?}");
        assert_eq!(fs::read_to_string(at("pod/a")).unwrap(), content, "{before:?}");
        assert_eq!(fs::metadata(at("pod")).unwrap().uid(), owner, "{before:?}");
        assert_eq!(at("pod/sub/seed").is_file() && at("pod/link").is_symlink(), names.contains("sub"));
    }
}
