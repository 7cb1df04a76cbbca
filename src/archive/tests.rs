//! Backups and restores through real jobs, with faults. `peers` has the tests against restic and SeaweedFS.

mod exactness;
mod held;
mod late_threads;
mod peers;
mod resume;
mod rig;
mod versions;

use std::fs::{self, File};
use std::io::{self, Cursor};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use nix::libc;
use rustic_core::repofile::{Metadata, Node, NodeType};
use rustic_core::{BackupOptions, ReadSource, ReadSourceEntry, RusticResult};

use self::rig::{FillingStore, OBJECTS, PASSPHRASE, Rig, digest, fill, noise};
use crate::directory::DirectoryStore;
use crate::error::Error;
use crate::manifest::BackupManifest;
use crate::repository::BackupRepository;
use crate::retention::{expired_forgetting, expired_overall};
use crate::volume::{VolumeRepository, chunk_bytes, new_snapshot};

fn filling() -> (Rig, Arc<FillingStore>) {
    let mut kept = None;
    let rig = Rig::with_store(|path| {
        let store = FillingStore { directory: DirectoryStore(path), writes_left: isize::MAX.into() };
        kept.insert(Arc::new(store)).clone()
    });
    (rig, kept.unwrap())
}

#[test]
fn restore_reproduces_directories_and_images() {
    let rig = Rig::new();
    fill(&rig.path("data"));
    fs::write(rig.path("image"), [noise(1, 300_000), vec![0; 1 << 20]].concat()).unwrap();
    for name in ["data", "image"] {
        let backup = rig.back_up(&[name]).unwrap();
        let restored = rig.restore(&backup, &format!("{name}-restored")).unwrap();
        assert_eq!(digest(&restored), digest(&rig.path(name)), "{name}");
        assert_eq!(rig.repository.objects(&rig.repository.list().unwrap(), &backup.id).unwrap(), OBJECTS);
    }
    let allocated = |path: &str| fs::metadata(rig.path(path)).unwrap().blocks() * 512;
    assert!(allocated("data-restored/sparse") < 100_000 && allocated("image-restored") > 1 << 20);
    assert_eq!(rig.problems(), [""; 0]);
    for (path, _) in [rig.files("cluster"), rig.files("volumes")].concat() {
        let content = fs::read(rig.path("repo").join(&path)).unwrap();
        assert!(!content.windows(7).any(|text| text == b"content" || text == b"objects"), "{path} is not encrypted");
    }
}

#[test]
fn incremental_backup_reads_and_stores_only_changes() {
    let mut rig = Rig::new();
    fs::create_dir(rig.path("data")).unwrap();
    fs::write(rig.path("data/changed"), noise(1, 4 << 20)).unwrap();
    fs::write(rig.path("data/same"), noise(2, 1 << 20)).unwrap();
    let read_by_backup = |rig: &Rig| {
        let backup = rig.back_up(&["data"]).unwrap();
        (rig.read_bytes.swap(0, Ordering::Relaxed), backup)
    };
    read_by_backup(&rig);
    // The size and the modification time stay the same.
    let file = File::options().write(true).open(rig.path("data/changed")).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(b"new", 1 << 20).unwrap();
    file.set_modified(modified).unwrap();
    let (read, second) = read_by_backup(&rig);
    assert_eq!(read, 4 << 20);
    assert!(second.added_bytes() < 40_000, "{second:?}");
    assert_eq!(digest(&rig.restore(&second, "restored").unwrap()), digest(&rig.path("data")));

    // Recently modified files may still change through mmap, so the backup after such a one reads them too.
    rig.clock_offset = jiff::SignedDuration::ZERO;
    assert_eq!(read_by_backup(&rig).0, 5 << 20);
    rig.clock_offset = jiff::SignedDuration::from_hours(1);
    assert_eq!(read_by_backup(&rig).0, 5 << 20);
    assert_eq!(read_by_backup(&rig).0, 0);
}

#[test]
fn scattered_pages_store_at_most_three_times_their_size_and_are_restored() {
    let rig = Rig::new();
    fs::write(rig.path("image"), noise(1, 800 * 8192)).unwrap();
    let mut backup = rig.back_up(&["image"]).unwrap();
    let config = fs::read(rig.path("repo/volumes/image/config")).unwrap();
    let file = File::options().write(true).open(rig.path("image")).unwrap();
    for round in 0..3 {
        for page in (round * 7..800).step_by(100) {
            file.write_all_at(&noise(page + 2, 8192), page * 8192).unwrap();
        }
        backup = rig.back_up(&["image"]).unwrap();
        assert!(backup.added_bytes() <= 3 * 8 * 8192, "{backup:?}");
    }
    assert_eq!(digest(&rig.restore(&backup, "restored").unwrap()), digest(&rig.path("image")));
    assert_eq!(fs::read(rig.path("repo/volumes/image/config")).unwrap(), config);
}

#[test]
fn chunks_grow_with_the_volume() {
    for (gibibytes, kibibytes) in [(0, 16), (8, 16), (9, 64), (32, 64), (33, 256), (u64::MAX, 256)] {
        assert_eq!(chunk_bytes(gibibytes << 30), kibibytes << 10, "{gibibytes} GiB");
    }
}

/// A node does the same at its start. A walk holds a descriptor for each level.
fn raise_open_files() {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the kernel keeps no pointer to the structure.
    unsafe {
        libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit);
        limit.rlim_cur = limit.rlim_max;
        libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit);
    }
}

#[test]
fn deepest_tree_is_restored_and_a_failed_volume_makes_the_backup_partial() {
    raise_open_files();
    let rig = Rig::new();
    let add_level = || {
        fs::create_dir(rig.path("outer")).unwrap();
        fs::rename(rig.path("deep"), rig.path("outer/d")).unwrap();
        fs::rename(rig.path("outer"), rig.path("deep")).unwrap();
    };
    fs::write(rig.path("deep"), "text").unwrap();
    (0..shoal_transfer::MAX_DEPTH).for_each(|_| add_level());
    let [_, second] = [(); 2].map(|()| rig.back_up(&["deep"]).unwrap());
    assert_eq!(rig.read_bytes.load(Ordering::Relaxed), 4);
    rig.repository.prune(|backups| expired_overall(backups, 1)).unwrap();
    assert_eq!(rig.problems(), [""; 0]);
    assert_eq!(digest(&rig.restore(&second, "restored").unwrap()), digest(&rig.path("deep")));

    add_level();
    let backup = rig.back_up(&["deep", "unreachable", "deleted"]).unwrap();
    for name in ["deep", "restored"] {
        shoal_world::directory::remove(&rig.path(name)).unwrap();
    }
    let mut reasons: Vec<_> = backup.missing.iter().map(|volume| &volume.reason).collect();
    reasons.sort();
    assert!(reasons[0].contains("nested") && reasons[1] == "node unreachable: no route", "{reasons:?}");
    assert_eq!((backup.is_complete(), backup.volumes.len(), &*backup.skipped[0].name), (false, 0, "deleted"));
    assert_eq!(rig.files("volumes/deep/snapshots").len(), 1, "an incomplete snapshot is not written");
}

#[test]
fn huge_sparse_file_fails_its_volume_without_being_read() {
    let rig = Rig::new();
    fs::create_dir(rig.path("data")).unwrap();
    File::create(rig.path("data/sparse")).unwrap().set_len(2 << 30).unwrap();
    let backup = rig.back_up(&["data"]).unwrap();
    assert!(backup.missing[0].reason.contains("more than 1 GiB of holes"), "{backup:?}");
    assert_eq!(rig.read_bytes.load(Ordering::Relaxed), 0);
}

#[test]
fn full_disk_at_any_write_records_no_backup() {
    let (rig, store) = filling();
    fill(&rig.path("data"));
    let first = rig.back_up(&["data"]).unwrap();
    for allowed in 0.. {
        fs::write(rig.path("data/new"), noise(allowed as u64, 1000)).unwrap();
        store.writes_left.store(allowed, Ordering::Relaxed);
        match rig.back_up(&["data"]) {
            Err(Error::Io(error)) => assert_eq!(error.kind(), io::ErrorKind::StorageFull),
            result => {
                assert!(allowed > 8, "{allowed}");
                assert_eq!(digest(&rig.restore(&result.unwrap(), "restored").unwrap()), digest(&rig.path("data")));
                break;
            }
        }
        assert_eq!(rig.ids(), [&*first.id], "after {allowed} writes");
    }
    assert_eq!(rig.problems(), [""; 0]);
}

#[test]
fn pruning_interrupted_at_any_step_keeps_the_retained_backup() {
    let (rig, store) = filling();
    for name in ["data", "gone"] {
        fill(&rig.path(name));
        fs::write(rig.path(name).join("large"), noise(1, 1 << 20)).unwrap();
    }
    rig.back_up(&["data", "gone"]).unwrap();
    fs::write(rig.path("data/large"), noise(1, 200_000)).unwrap();
    let last = rig.back_up(&["data"]).unwrap();
    let draft = rig.path("repo/volumes/data/index/x.part");
    fs::write(&draft, "left by a killed process").unwrap();
    for allowed in 0.. {
        store.writes_left.store(allowed, Ordering::Relaxed);
        let result = rig.repository.prune(|backups| expired_forgetting(backups, 1, &["gone".into()]));
        assert_eq!(rig.problems(), [""; 0], "after {allowed} changes");
        if result.is_ok() {
            break;
        }
        assert!(allowed < 100, "{result:?}");
    }
    assert_eq!(rig.ids(), [&*last.id]);
    assert!(!rig.path("repo/volumes/gone").exists() && !draft.exists());
    assert!(rig.files("volumes").iter().map(|(_, size)| size).sum::<u64>() < 300_000);
    assert_eq!(digest(&rig.restore(&last, "restored").unwrap()), digest(&rig.path("data")));
}

#[test]
fn pruning_excludes_a_running_backup_until_its_lock_is_stale() {
    let rig = Rig::new();
    let prune = || rig.repository.prune(|backups| expired_overall(backups, 1));
    let lease = rig.repository.lease().unwrap();
    assert!(matches!(prune(), Err(Error::Locked(_))));
    let [(lock, _)] = &rig.files("locks")[..] else { panic!("one lock") };
    fs::write(rig.path("repo").join(lock), "2020-01-01T00:00:00Z").unwrap();
    prune().unwrap();
    let refusal = rig.repository.commit(&lease, &BackupManifest::default(), OBJECTS.into()).unwrap_err();
    assert!(refusal.to_string().contains("lock on the repository was lost"), "{refusal}");
    assert_eq!(rig.ids(), [""; 0]);
}

#[test]
fn verify_and_restore_find_a_damaged_pack() {
    let rig = Rig::new();
    fs::write(rig.path("image"), noise(1, 1 << 20)).unwrap();
    let backup = rig.back_up(&["image"]).unwrap();
    let (pack, _) = rig.files("volumes/image/data").into_iter().max_by_key(|(_, size)| *size).unwrap();
    let pack = rig.path("repo").join(pack);
    File::options().write(true).open(&pack).unwrap().write_all_at(b"rot", 500_000).unwrap();
    assert!(rig.problems()[0].starts_with("volumes/image: "), "{:?}", rig.problems());
    assert!(rig.restore(&backup, "restored").is_err());
    fs::remove_file(pack).unwrap();
    assert!(rig.problems()[0].starts_with("volumes/image: "));
    fs::remove_dir_all(rig.path("repo/volumes/image")).unwrap();
    assert!(rig.problems()[0].contains("is missing"));
}

#[test]
fn unreadable_manifest_stops_pruning() {
    let rig = Rig::new();
    fill(&rig.path("data"));
    rig.back_up(&["data"]).unwrap();
    fs::write(rig.path("repo").join(&rig.files("cluster/snapshots")[0].0), noise(1, 100)).unwrap();
    let before = rig.files("volumes");
    assert!(matches!(rig.repository.prune(|backups| expired_overall(backups, 1)), Err(Error::Damaged(_))));
    assert_eq!((rig.files("volumes"), rig.problems().len()), (before, 1));
}

#[test]
fn opening_rejects_a_wrong_passphrase_and_foreign_data() {
    let rig = Rig::new();
    let open = |path: &str, passphrase, may_create| {
        BackupRepository::open_in(Arc::new(DirectoryStore(rig.path(path))), path, passphrase, may_create).map(drop)
    };
    assert!(matches!(open("repo", "wrong", true), Err(Error::WrongPassphrase(_))));
    assert!(matches!(open("nowhere", PASSPHRASE, false), Err(Error::Absent(_))));
    fs::create_dir_all(rig.path("node/volumes/pvc-1")).unwrap();
    assert!(matches!(open("node", PASSPHRASE, true), Err(Error::Invalid(_))));
}

/// Entries of `/volume`, whatever their names.
struct ForgedSource(Vec<Node>);

impl ReadSource for ForgedSource {
    type Open = Cursor<&'static [u8]>;
    type Iter = std::vec::IntoIter<RusticResult<ReadSourceEntry<Self::Open>>>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self::Iter {
        let entry = |node: &Node| ReadSourceEntry {
            path: "/volume/x".into(),
            node: node.clone(),
            open: Some(Cursor::new(&b""[..])),
        };
        self.0.iter().map(entry).map(Ok).collect::<Vec<_>>().into_iter()
    }
}

#[test]
fn restore_writes_nothing_outside_the_volume() {
    let rig = Rig::new();
    fill(&rig.path("data"));
    let mut backup = rig.back_up(&["data"]).unwrap();
    let store = Arc::new(DirectoryStore(rig.path("repo")));
    let volume = VolumeRepository::new(store, "data", &rig.repository.volume_key("data")).unwrap();
    let outside = rig.path("outside");
    let node = |name: &Path, kind| Node::new_node(name.as_os_str(), kind, Metadata::default());
    let forgeries = [
        vec![node("../outside".as_ref(), NodeType::File)],
        vec![node(&outside, NodeType::File)],
        vec![node("x".as_ref(), NodeType::from_link(&outside)), node("x".as_ref(), NodeType::File)],
    ];
    for (index, nodes) in forgeries.into_iter().enumerate() {
        let repository = volume.open().unwrap().to_indexed_ids().unwrap();
        let paths = [PathBuf::from("/volume")];
        let snapshot = repository.archive(&BackupOptions::default(), &ForgedSource(nodes), new_snapshot("x"), &paths);
        backup.volumes[0].content.tree = snapshot.unwrap().tree.to_hex().to_string();
        let error = rig.restore(&backup, &format!("restored-{index}")).unwrap_err();
        assert!(error.contains("invalid file name") || error.contains("File exists"), "{error}");
        assert!(!outside.exists());
    }
}

/// Never regenerate the fixture: a change of the format needs a new one beside it.
#[test]
fn repository_of_format_1_is_restored() {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/format-1");
    let rig = Rig::with_store(|path| {
        shoal_transfer::copy(&fixture, &path, &|| false).unwrap();
        Arc::new(DirectoryStore(path))
    });
    let listing = rig.repository.list().unwrap();
    let backup = &listing.backups[0];
    assert_eq!(backup.volumes[0].time, backup.time);
    assert_eq!(rig.repository.objects(&listing, &backup.id).unwrap(), OBJECTS);
    assert_eq!((&*backup.volumes[0].claim, rig.problems().len()), ("default/data", 0));
    let restored = rig.restore(backup, "restored").unwrap();
    let link = fs::metadata(restored.join("link")).unwrap();
    assert_eq!((link.nlink(), link.mode() & 0o7777), (2, 0o4750));
    assert_eq!(fs::read_to_string(restored.join("dir/file")).unwrap(), "content");
}
