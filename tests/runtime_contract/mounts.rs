//! What containers mount and what the node mounts for them, on a machine whose mounts are shared.

use std::path::{Path, PathBuf};
use std::process::Command;

use nix::mount::{MntFlags, umount2};
use shoal::runtime::ContainerSpec;
use shoal::runtime::container::{Mount, MountPropagation, Security};

use super::Bed;
use super::scenarios::{shell, started, waited};

/// Mounts of the runtime's, and of its pods.
fn table(bed: &Bed) -> Vec<String> {
    let text = std::fs::read_to_string("/proc/self/mountinfo").unwrap();
    let root = text.lines().find(|line| line.split(' ').nth(4) == Some("/")).unwrap();
    assert!(root.contains(" shared:"), "these tests are to be run by cargo, which gives them a shared root: {root}");
    let places = bed.daemon.iter().map(PathBuf::as_path).chain([bed.directory.path()]);
    let places: Vec<_> = places.map(|place| place.display().to_string()).collect();
    text.lines().filter(|line| places.iter().any(|place| line.contains(place))).map(str::to_owned).collect()
}

/// Starts, restarts and removals leave the node's mounts as they were.
pub async fn none_is_left(bed: &Bed) {
    let before = table(bed);
    for attempt in 0..3 {
        let mut spec = shell(bed, "restarted", "exit 1");
        spec.id.attempt = attempt;
        started(bed, &spec).await;
        // A daemon mounts roots where it is; they go with the containers.
        assert!(bed.daemon.is_some() || table(bed) == before, "a container's mounts are its own");
        waited(bed, &spec).await;
        if attempt == 1 {
            bed.runtime.remove(&spec.id).await.unwrap();
        }
    }
    bed.runtime.remove_sandbox("restarted").await.unwrap();
    assert_eq!(table(bed), before);
}

/// Where the container sees one directory of the node, each time in another way.
const WAYS: [(&str, MountPropagation); 3] = [
    ("/private", MountPropagation::Private),
    ("/slave", MountPropagation::Slave),
    ("/shared", MountPropagation::Shared),
];

/// Mounts are passed on as the volumes' `mountPropagation` says.
pub async fn they_are_passed_on_as_asked(bed: &Bed) {
    for way in 0..WAYS.len() {
        one_way(bed, &WAYS[way..=way]).await;
    }
    one_way(bed, &WAYS).await;
}

async fn one_way(bed: &Bed, ways: &[(&str, MountPropagation)]) {
    let before = table(bed);
    let mut spec = shell(bed, "passing", "");
    let mounts = ways.iter().map(|(destination, propagation)| {
        let source = bed.path(&destination[1..]);
        for directory in ["from-node", "from-container"] {
            std::fs::create_dir_all(source.join(directory)).unwrap();
        }
        let propagation = *propagation;
        Mount {
            source,
            destination: destination.into(),
            read_only: false,
            read_only_below: false,
            propagation,
            empty_dir: false,
            image: None,
            relabel: false,
            relabel_shared: false,
        }
    });
    spec.mounts = mounts.collect();
    spec.security = Security { privileged: true, ..Security::default() };
    spec.command = ["sh", "-c", &script(ways)].map(str::to_owned).to_vec();
    started(bed, &spec).await;
    for (name, propagation) in ways {
        let source = bed.path(&name[1..]);
        until(&source.join("ready")).await;
        assert_eq!(source.join("from-container/made").exists(), *propagation == MountPropagation::Shared, "{name}");
        let mounted = Command::new("mount").args(["-t", "tmpfs", "node"]).arg(source.join("from-node")).status();
        assert!(mounted.unwrap().success());
        std::fs::write(source.join("from-node/made"), "").unwrap();
        std::fs::write(source.join("go"), "").unwrap();
        until(&source.join("seen")).await;
        let seen = std::fs::read_to_string(source.join("seen")).unwrap();
        assert_eq!(seen.trim(), if *propagation == MountPropagation::Private { "no" } else { "yes" }, "{name}");
    }
    end(bed, &spec, ways).await;
    assert_eq!(table(bed), before, "{ways:?}");
}

fn script(ways: &[(&str, MountPropagation)]) -> String {
    let each = ways.iter().map(|(way, _)| {
        format!(
            "busybox mount -t tmpfs container {way}/from-container && touch {way}/from-container/made {way}/ready
             while [ ! -e {way}/go ]; do sleep 0.02; done
             if [ -e {way}/from-node/made ]; then echo yes; else echo no; fi > {way}/seen.new
             busybox mv {way}/seen.new {way}/seen; busybox umount {way}/from-container\n"
        )
    });
    each.collect::<String>() + "touch /tmp/done; sleep 1000"
}

async fn until(path: &Path) {
    let there = async {
        while !path.exists() {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(super::scenarios::PATIENCE, there).await.unwrap_or_else(|_| panic!("no {}", path.display()));
}

async fn end(bed: &Bed, spec: &ContainerSpec, ways: &[(&str, MountPropagation)]) {
    bed.runtime.remove_sandbox(&spec.id.pod_uid).await.unwrap();
    for (name, _) in ways {
        let source = bed.path(&name[1..]);
        assert!(source.join("from-node/made").exists(), "the end of a container ends no mount of the node");
        // A child process of another test may have a copy of the descriptor of `made` until it calls exec.
        umount2(&source.join("from-node"), MntFlags::MNT_DETACH).unwrap();
        // It may have ended before it unmounted its own.
        let _ = umount2(&source.join("from-container"), MntFlags::empty());
        std::fs::remove_dir_all(source).unwrap();
    }
}
