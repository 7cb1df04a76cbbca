//! Containers whose control group is frozen, as a process leaves it that dies while it kills the group.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use shoal::runtime::{ContainerSpec, cgroup};
use tokio::time::{sleep, timeout};

use super::Bed;
use super::scenarios::{PATIENCE, log, shell, started, waited};

fn group(bed: &Bed, spec: &ContainerSpec) -> PathBuf {
    bed.cgroup_of(spec)
}

pub fn freeze(group: &Path) {
    let (root, file, value) =
        if cgroup::is_v2() { ("", "cgroup.freeze", "1") } else { ("freezer", "freezer.state", "FROZEN") };
    let directory = Path::new("/sys/fs/cgroup").join(root).join(group);
    fs::create_dir_all(&directory).unwrap();
    fs::write(directory.join(file), value).unwrap();
}

async fn until_populated(group: &Path, populated: bool) {
    let reached = async {
        while cgroup::processes(group).is_empty() == populated {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(PATIENCE, reached).await.unwrap();
}

pub async fn end_and_are_removed(bed: &Bed) {
    let ended = shell(bed, "frozen-ended", "exit 3");
    started(bed, &ended).await;
    until_populated(&group(bed, &ended), false).await;
    freeze(&group(bed, &ended));
    assert_eq!(waited(bed, &ended).await.code, 3);

    let [killed, removed] = ["frozen-killed", "frozen-removed"].map(|uid| shell(bed, uid, "exec sleep 1000"));
    for spec in [&killed, &removed] {
        started(bed, spec).await;
        freeze(&group(bed, spec));
    }
    timeout(PATIENCE, bed.runtime.signal(&killed.id, 9)).await.unwrap().unwrap();
    assert_eq!(waited(bed, &killed).await.signal, Some(9));
    for spec in [ended, killed, removed] {
        let group = group(bed, &spec);
        timeout(PATIENCE, bed.runtime.remove_sandbox(&spec.id.pod_uid)).await.unwrap().unwrap();
        assert!(!cgroup::directories(&group).iter().any(|directory| directory.exists()));
    }
}

/// A start returns before the program's `execve` does. Frozen in the middle of that, a group never gets to "frozen"; about one
/// round in forty meets that moment.
pub async fn just_started_are_removed(bed: &Bed) {
    // The test on containerd has all rounds with the same runc, and a CRI sandbox is slow to create.
    let rounds = if bed.runtime.name() == "cri" { 2 } else { 30 };
    for round in 0..rounds {
        let spec = shell(bed, &format!("freezing-{round}"), "exec sleep 1000");
        started(bed, &spec).await;
        freeze(&group(bed, &spec));
        timeout(PATIENCE, bed.runtime.remove_sandbox(&spec.id.pod_uid)).await.unwrap().unwrap();
    }
}

/// runc refuses a frozen group at once; the embedded runtime's start hangs in it.
pub async fn a_start_that_hangs_ends_with_its_pod(bed: &Bed) {
    if bed.runtime.name() != "embedded" {
        return;
    }
    let spec = shell(bed, "hung", "echo ran");
    bed.runtime.create_sandbox(&spec.sandbox).await.unwrap();
    bed.runtime.create(&spec).await.unwrap();
    freeze(&group(bed, &spec));
    let remove = async {
        until_populated(&group(bed, &spec), true).await;
        timeout(PATIENCE, bed.runtime.remove_sandbox("hung")).await.unwrap().unwrap();
    };
    let (start, ()) = tokio::join!(bed.runtime.start(&spec.id), remove);
    assert_eq!((start.is_ok(), log(&spec).await.as_str()), (false, ""));
}
