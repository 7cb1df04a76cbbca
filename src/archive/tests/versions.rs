//! Retention and retries for single volumes, in a real repository.

use std::fs;
use std::sync::atomic::Ordering;

use rustic_core::Credentials;

use super::filling;
use super::rig::{PASSPHRASE, Rig, noise};
use crate::backend::ResticBackend;
use crate::coordinator::{BackupCoordinator, BackupOrder, HostedVolume};
use crate::manifest::{BackupManifest, newest_versions};
use crate::retention::{expired_forgetting, expired_overall};
use shoal_model::Timestamp;

/// Backs up `groups`, as a retry if the last backup is partial.
fn retry(rig: &Rig, groups: &[&[&str]]) -> BackupManifest {
    let volume = |name: &&str| {
        let object = rig.path(name).display().to_string().into();
        HostedVolume { name: (*name).into(), claim: String::new(), node: "node".into(), object }
    };
    let groups = groups.iter().map(|group| group.iter().map(volume).collect()).collect();
    let manifest = BackupManifest { time: format!("{:.6}", jiff::Timestamp::now()), ..Default::default() };
    let coordinator = BackupCoordinator::new(rig, rig.repository.clone(), rig.repository.lease().unwrap());
    let order = BackupOrder { objects: "objects".into(), groups, manifest };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(coordinator.retry(order, Timestamp(0))).unwrap()
}

#[test]
fn last_version_of_a_volume_survives_interrupted_pruning_until_it_is_forgotten() {
    let (rig, store) = filling();
    fs::write(rig.path("lost-image"), "precious").unwrap();
    fs::write(rig.path("image"), noise(1, 1 << 20)).unwrap();
    let first = rig.back_up(&["lost-image", "image"]).unwrap();
    fs::write(rig.path("image"), "small").unwrap();
    let second = rig.back_up(&["image"]).unwrap();
    for allowed in 0.. {
        store.writes_left.store(allowed, Ordering::Relaxed);
        let result = rig.repository.prune(|backups| expired_overall(backups, 1));
        assert_eq!(rig.problems(), [""; 0], "after {allowed} changes");
        assert_eq!(rig.ids(), [&*first.id, &*second.id]);
        if result.is_ok() {
            break;
        }
        assert!(allowed < 100, "{result:?}");
    }
    store.writes_left.store(isize::MAX, Ordering::Relaxed);
    assert!(rig.files("volumes").iter().map(|(_, size)| size).sum::<u64>() < 100_000);
    assert_eq!(rig.files("cluster/snapshots").len(), 2);
    let catalog = ResticBackend::new(store, "cluster".into()).repository().unwrap();
    let snapshots = catalog.open(&Credentials::password(PASSPHRASE)).unwrap().get_all_snapshots().unwrap();
    assert!(snapshots.iter().max_by_key(|snapshot| snapshot.time.timestamp()).unwrap().tags.contains(&second.id));
    let backups = rig.repository.list().unwrap().backups;
    let (holder, _) = newest_versions(&backups, "")["lost-image"];
    assert_eq!(fs::read(rig.restore(holder, "restored").unwrap()).unwrap(), b"precious");

    rig.repository.prune(|backups| expired_forgetting(backups, 1, &["lost-image".into()])).unwrap();
    assert_eq!((rig.ids(), rig.files("volumes/lost-image")), (vec![second.id], vec![]));
}

#[test]
fn retry_saves_only_the_missing_volumes() {
    let rig = Rig::new();
    fs::write(rig.path("image"), "first").unwrap();
    let first = retry(&rig, &[&["image", "late-image"]]);
    assert_eq!((&*first.volumes[0].name, &*first.missing[0].name), ("image", "late-image"));
    fs::write(rig.path("image"), "second").unwrap();
    fs::write(rig.path("late-image"), "late").unwrap();
    let second = retry(&rig, &[&["image"], &["late-image"]]);
    assert!(second.is_complete() && second.began() == first.time, "{second:?}");
    assert_eq!([&second.volumes[0].time, &second.volumes[1].time], [&first.time, &second.time]);
    assert_eq!(rig.repository.prune(|backups| expired_overall(backups, 5)).unwrap(), [first.id].into());
    assert_eq!(fs::read(rig.restore(&second, "restored").unwrap()).unwrap(), b"first");

    // A complete backup is not retried, and a damaged repository of one volume fails only that volume.
    fs::remove_dir_all(rig.path("repo/volumes/late-image/keys")).unwrap();
    fs::write(rig.path("repo/volumes/late-image/config"), noise(1, 100)).unwrap();
    let third = retry(&rig, &[&["image"], &["late-image"]]);
    assert_eq!((third.size_bytes(), third.missing.len()), (6, 1));
}

#[test]
fn volumes_that_fail_together_are_saved_alone_in_a_partial_backup() {
    let rig = Rig::new();
    fs::write(rig.path("log-image"), "log").unwrap();
    for content in ["first", "retried"] {
        fs::write(rig.path("image"), content).unwrap();
        // The node of the rig saves only one volume of a job.
        let backup = retry(&rig, &[&["image", "log-image"]]);
        assert!(!backup.is_complete() && backup.is_saved_alone("image") && backup.is_saved_alone("log-image"));
        assert_eq!(fs::read_to_string(rig.restore(&backup, content).unwrap()).unwrap(), content);
    }
}
