//! What a backup may skip, and the metadata that restic's format has no field for.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, UNIX_EPOCH};

use rustic_core::repofile::BlobType;
use rustic_core::{BackupOptions, BlobId, PathList};

use super::rig::{Rig, digest, fill, noise};
use crate::directory::DirectoryStore;
use crate::packs::PackWriter;
use crate::source::VolumeCapture;
use crate::volume::{VolumeRepository, new_snapshot};
use shoal_model::Timestamp;
use shoal_transfer::{CopySource, CopyTarget};

fn volume(rig: &Rig) -> VolumeRepository {
    VolumeRepository::new(Arc::new(DirectoryStore(rig.path("repo"))), "data", &rig.repository.volume_key("data"))
        .unwrap()
}

fn bytes_read_by_backup(rig: &Rig) -> u64 {
    assert!(rig.back_up(&["data"]).unwrap().is_complete());
    rig.read_bytes.swap(0, Ordering::Relaxed)
}

fn assert_restored_exactly(rig: &Rig) {
    let backup = rig.back_up(&["data"]).unwrap();
    assert_eq!(digest(&rig.restore(&backup, "restored").unwrap()), digest(&rig.path("data")));
    assert_eq!(rig.problems(), [""; 0]);
}

#[test]
fn files_with_equal_times_are_told_apart_after_a_rename() {
    let rig = Rig::new();
    let files = ["data/old", "data/new"].map(|directory| {
        fs::create_dir_all(rig.path(directory)).unwrap();
        fs::write(rig.path(directory).join("version"), directory).unwrap();
        File::open(rig.path(directory).join("version")).unwrap()
    });
    let has_equal_times = (0..1000).any(|_| {
        files.iter().cycle().take(6).for_each(|file| file.set_modified(UNIX_EPOCH).unwrap());
        files[0].metadata().unwrap().ctime_nsec() == files[1].metadata().unwrap().ctime_nsec()
    });
    assert!(has_equal_times);
    bytes_read_by_backup(&rig);
    fs::rename(rig.path("data/old"), rig.path("data/older")).unwrap();
    fs::rename(rig.path("data/new"), rig.path("data/old")).unwrap();
    assert_restored_exactly(&rig);
}

#[test]
fn nothing_is_inherited_from_the_archiver_of_older_releases() {
    let rig = Rig::new();
    fs::create_dir(rig.path("data")).unwrap();
    fs::write(rig.path("data/file"), "text").unwrap();
    assert_eq!([(); 2].map(|()| bytes_read_by_backup(&rig)), [4, 0]);
    let mut options = BackupOptions::default();
    options.as_path = Some("/volume".into());
    let paths = PathList::from_string(rig.path("data").to_str().unwrap()).unwrap();
    let old = volume(&rig);
    old.open().unwrap().to_indexed_ids().unwrap().backup(&options, &paths, new_snapshot("old")).unwrap();
    old.backend.commit_snapshot().unwrap();
    assert_eq!([(); 2].map(|()| bytes_read_by_backup(&rig)), [4, 0]);
}

#[test]
fn wide_trees_attribute_names_and_reserved_space_are_restored() {
    let rig = Rig::new();
    fs::create_dir(rig.path("data")).unwrap();
    // The tree has several compressed parts.
    (0..2500).for_each(|nth| fs::write(rig.path(&format!("data/{nth:0250}")), "x").unwrap());
    let log = File::create(rig.path("data/log")).unwrap();
    log.set_len(1 << 20).unwrap();
    shoal_transfer::reserve(&log, 0..1 << 20).unwrap();
    for name in [b"user.\xff".as_slice(), "user.\u{efff}".as_bytes(), "user.\u{e9}".as_bytes()] {
        xattr::set(rig.path("data/log"), OsStr::from_bytes(name), name).unwrap();
    }
    bytes_read_by_backup(&rig);
    assert_restored_exactly(&rig);
    assert_eq!(rig.read_bytes.load(Ordering::Relaxed), 0);
    assert!(fs::metadata(rig.path("restored/log")).unwrap().blocks() * 512 >= 1 << 20);
}

#[test]
fn interrupted_backup_leaves_an_index_of_its_written_packs_only() {
    let rig = Rig::new();
    fs::create_dir(rig.path("data")).unwrap();
    bytes_read_by_backup(&rig);
    let volume = volume(&rig);
    let open = || PackWriter::open(volume.backend.clone(), &volume.key).unwrap();
    let interrupted = open();
    // Two full packs and one more chunk.
    let ids: Vec<_> = (0..=20_000_usize).map(|nth| interrupted.add_chunk(&nth.to_le_bytes()).unwrap()).collect();
    let next = open();
    assert_eq!(ids.iter().position(|id| !next.has(BlobType::Data, id)), Some(20_000));
    let rustic = volume.open().unwrap().to_indexed().unwrap();
    for nth in [0_usize, 9_999, 10_000, 19_999] {
        let chunk = rustic.get_blob_cached(&BlobId::from(ids[nth]), BlobType::Data).unwrap();
        assert_eq!(chunk.to_vec(), nth.to_le_bytes());
    }
    assert_eq!(rig.problems(), [""; 0]);
}

#[test]
fn copy_of_a_busy_volume_omits_the_files_that_were_stored_ahead() {
    let rig = Rig::new();
    fill(&rig.path("data"));
    let mut backup = rig.back_up(&["data"]).unwrap();
    fs::write(rig.path("data/resting"), noise(1, 600_000)).unwrap();
    fs::write(rig.path("data/written"), noise(2, 600_000)).unwrap();
    // Files get their stamps only after this time.
    std::thread::sleep(Duration::from_millis(3100));
    // On tmpfs they never do.
    let has_stamps = shoal_transfer::quiet_stamp(&rig.path("data")).unwrap().is_some();
    let capture = |name: &str| VolumeCapture {
        path: rig.path(name),
        is_copy: name == "copy",
        began: Timestamp(0),
        max_excess_bytes: 1 << 30,
        meter: Arc::new(|_| Ok(())),
    };
    let started = volume(&rig).save_ahead(&capture("data")).unwrap();
    let mut source = CopySource::open(&rig.path("data")).unwrap().omitting(Arc::new(started.stamps().collect()));
    let mut target = CopyTarget::create(&rig.path("copy")).unwrap();
    assert_eq!(source.pass(&mut target, &|| false).unwrap().read_bytes == 0, has_stamps);
    File::options().write(true).open(rig.path("data/written")).unwrap().write_all_at(b"row", 9).unwrap();
    source.pass(&mut target, &|| false).unwrap();
    let snapshot = started.finish("busy", &capture("copy"), &source.omitted_files()).unwrap();
    backup.volumes[0].content = snapshot.commit().unwrap();
    assert_eq!(digest(&rig.restore(&backup, "restored").unwrap()), digest(&rig.path("data")));
    rig.read_bytes.store(0, Ordering::Relaxed);
    assert_eq!(bytes_read_by_backup(&rig) == 600_000, has_stamps);
}
