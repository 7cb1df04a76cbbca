//! Copies on a real file system, compared by `tar` and by digest.

use std::fs::{self, File};
use std::io;
use std::num::NonZeroUsize;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use nix::libc;
use nix::sys::mman::{MapFlags, ProtFlags, mmap, munmap};

use super::attributes::Attributes;
use super::frame::Edit;
use super::manifest::{BLOCK_BYTES, Sent, SentContent};
use super::*;

/// A target behind the encoding, as on another node.
struct Remote(CopyTarget, FrameCodec);

impl FrameSink for Remote {
    fn send(&mut self, frame: CopyFrame) -> io::Result<()> {
        let encoded = self.1.encode(&frame)?;
        assert!(encoded.len() <= MAX_FRAME_BYTES);
        self.0.send(self.1.decode(&encoded)?)
    }
}

struct Rig {
    _directory: tempfile::TempDir,
    from: PathBuf,
    to: PathBuf,
    source: CopySource,
    target: Remote,
}

impl Rig {
    fn new(create: impl FnOnce(&Path)) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let (from, to) = (directory.path().join("from"), directory.path().join("to"));
        create(&from);
        let source = CopySource::open(&from).unwrap();
        let target = Remote(CopyTarget::create(&to).unwrap().with_early_writeback(), FrameCodec::new().unwrap());
        Self { _directory: directory, from, to, source, target }
    }

    fn directory() -> Self {
        Self::new(|from| fs::create_dir(from).unwrap())
    }

    fn pass(&mut self) -> PassReport {
        self.source.pass(&mut self.target, &|| false).unwrap()
    }

    fn exact_pass(&mut self) -> PassReport {
        let report = self.pass();
        self.target.0.sync().unwrap();
        assert!(archive(&self.from) == archive(&self.to), "the copy differs");
        assert_eq!(digest(&self.to, &|| false).unwrap(), self.source.digest());
        report
    }
}

fn archive(root: &Path) -> Vec<u8> {
    if root.is_file() {
        return fs::read(root).unwrap();
    }
    let options = "--pax-option=exthdr.name=%d/%f,delete=atime,delete=ctime";
    let arguments = ["-c", "--sort=name", "--format=posix", "--xattrs", "--numeric-owner", options, "."];
    let output = Command::new("tar").current_dir(root).args(arguments).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

fn next(state: &mut u64, below: u64) -> u64 {
    *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    (*state >> 33) % below
}

/// One random change among a few names, so that they often change their type. Most errors are expected.
fn scramble(root: &Path, state: &mut u64) -> io::Result<()> {
    let names = ["a", "b", "c", "a/a", "a/b", "b/a", "a/a/a"];
    let [one, other] = [(); 2].map(|()| root.join(names[next(state, 7) as usize]));
    let file = || File::options().create(true).truncate(false).write(true).open(&one);
    match next(state, 12) {
        0 => fs::create_dir(&one),
        1 => fs::remove_file(&one).or_else(|_| fs::remove_dir_all(&one)),
        2 => fs::rename(&one, &other),
        3 => fs::hard_link(&one, &other),
        4 => symlink(format!("missing/{}", next(state, 3)), &one),
        5 => file()?.set_len(next(state, 600_000)),
        6 => fs::set_permissions(&one, fs::Permissions::from_mode(0o700 | next(state, 0o7777) as u32)),
        7 => xattr::set(&one, "user.note", &next(state, 9).to_le_bytes()),
        8 => xattr::remove(&one, "user.note"),
        _ => file()?.write_all_at(&vec![next(state, 3) as u8; next(state, 90_000) as usize], next(state, 600_000)),
    }
}

#[test]
fn copy_is_exact_after_random_changes() {
    for mut state in 0..6 {
        let mut rig = Rig::directory();
        for _ in 0..25 {
            (0..6).for_each(|_| drop(scramble(&rig.from, &mut state)));
            rig.exact_pass();
        }
    }
}

#[test]
fn copy_is_exact_after_passes_over_live_data() {
    let (mut rig, is_done) = (Rig::directory(), AtomicBool::new(false));
    let from = rig.from.clone();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut state = 1;
            (0..5000).for_each(|_| drop(scramble(&from, &mut state)));
            is_done.store(true, Ordering::Relaxed);
        });
        while !is_done.load(Ordering::Relaxed) {
            rig.pass();
        }
    });
    rig.exact_pass();
}

#[test]
fn copy_sends_only_changed_blocks_and_keeps_holes() {
    let mut rig = Rig::directory();
    let file = File::create(rig.from.join("data")).unwrap();
    file.write_all_at(&vec![7; 1 << 20], 0).unwrap();
    file.write_all_at(b"end", 1 << 40).unwrap();
    assert_eq!(rig.pass().sent_bytes, (1 << 20) + 3);
    assert_eq!(rig.pass().sent_bytes, 0);
    file.write_all_at(b"x", 500_000).unwrap();
    assert_eq!(rig.pass().sent_bytes, BLOCK_BYTES as u64);
    assert_eq!(digest(&rig.to, &|| false).unwrap(), digest(&rig.from, &|| false).unwrap());
    assert!(used_bytes(&rig.to).unwrap() < 2 << 20);
}

#[test]
fn large_file_is_exact_after_scattered_writes_and_a_rename() {
    let mut rig = Rig::directory();
    let file = File::create(rig.from.join("old")).unwrap();
    let size = (21 << 20) + 5;
    file.write_all_at(&vec![7; size], 0).unwrap();
    assert_eq!(rig.pass().sent_bytes, size as u64);
    for mebibyte in 0..21_u8 {
        file.write_all_at(&[100 + mebibyte], (u64::from(mebibyte) << 20) + 9000).unwrap();
    }
    fs::rename(rig.from.join("old"), rig.from.join("new")).unwrap();
    assert_eq!(rig.exact_pass().sent_bytes, 21 * BLOCK_BYTES as u64);
}

#[test]
fn cancelled_pass_stops_within_a_large_file() {
    let mut rig = Rig::new(|from| fs::write(from, vec![7; 40 << 20]).unwrap());
    let is_cancelled = || {
        let mut first = [0];
        File::open(&rig.to).and_then(|file| file.read_at(&mut first, 0)).is_ok() && first == [7]
    };
    assert_eq!(rig.source.pass(&mut rig.target, &is_cancelled).unwrap_err().kind(), io::ErrorKind::TimedOut);
    assert_eq!(fs::read(&rig.to).unwrap().last(), Some(&0));
}

#[test]
fn frame_that_expands_beyond_the_limit_is_rejected() {
    let edit = Edit::Data { offset: 0, bytes: vec![1; 2 * MAX_FRAME_BYTES].into(), checksum: 0 };
    let encoded = FrameCodec::new().unwrap().encode(&CopyFrame { path: Bytes::new(), edit }).unwrap();
    assert!(encoded.len() < 4096 && FrameCodec::new().unwrap().decode(&encoded).is_err());
}

#[test]
fn copy_keeps_owners_set_id_bits_and_fifos() {
    let mut rig = Rig::directory();
    let program = rig.from.join("program");
    fs::write(&program, "text").unwrap();
    if nix::unistd::geteuid().is_root() {
        std::os::unix::fs::chown(&program, Some(70), Some(71)).unwrap();
    }
    fs::set_permissions(&program, fs::Permissions::from_mode(0o6755)).unwrap();
    nix::unistd::mkfifo(&rig.from.join("fifo"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    rig.exact_pass();
    assert_eq!(fs::metadata(rig.to.join("program")).unwrap().mode() & 0o7777, 0o6755);
}

#[test]
fn image_is_allocated_in_full() {
    let mut rig = Rig::new(|from| File::create(from).unwrap().set_len(4 << 20).unwrap());
    assert_eq!(rig.exact_pass().sent_bytes, 0);
    assert!(used_bytes(&rig.to).unwrap() >= 4 << 20);
    File::options().write(true).open(&rig.from).unwrap().write_all_at(b"data", 3 << 20).unwrap();
    rig.exact_pass();
}

#[test]
fn write_through_a_dirty_mapping_is_noticed() {
    let mut rig = Rig::directory();
    let file = File::options().create_new(true).read(true).write(true).open(rig.from.join("mapped")).unwrap();
    file.set_len(4096).unwrap();
    let (length, access) = (NonZeroUsize::new(4096).unwrap(), ProtFlags::PROT_READ | ProtFlags::PROT_WRITE);
    // SAFETY: the mapping is one page of a file that only this test uses, and is removed at the end.
    let page = unsafe { mmap(None, length, access, MapFlags::MAP_SHARED, &file, 0) }.unwrap();
    // SAFETY: as above.
    let store = |value: u8| unsafe { page.cast::<u8>().write_volatile(value) };
    store(1);
    std::thread::sleep(Duration::from_millis(3100));
    rig.pass();
    let before = quiet_stamp(&rig.from).unwrap();
    // A file on tmpfs never has a reliable stamp.
    if before.is_some() {
        assert_eq!((rig.pass().read_bytes, quiet_stamp(&rig.from).unwrap()), (0, before));
        assert!(!rig.pass().has_changes);
    }
    store(2);
    assert!(before.is_none() || quiet_stamp(&rig.from).unwrap() != before);
    assert!(rig.exact_pass().has_changes);
    // SAFETY: as above.
    unsafe { munmap(page, 4096) }.unwrap();
}

#[test]
fn digest_notices_one_changed_byte() {
    let mut rig = Rig::directory();
    fs::write(rig.from.join("data"), vec![1; 50_000]).unwrap();
    rig.exact_pass();
    let file = File::options().write(true).open(rig.to.join("data")).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(&[2], 40_000).unwrap();
    file.set_modified(modified).unwrap();
    assert_ne!(digest(&rig.to, &|| false).unwrap(), rig.source.digest());
    let mut copy = CopySource::open(&rig.to).unwrap();
    copy.pass(&mut Discard, &|| false).unwrap();
    assert_eq!(copy.first_difference(&mut rig.source.checksums().into_iter()).unwrap(), "data");
    assert_eq!(copy.first_difference(&mut copy.checksums().into_iter()), None);
}

#[test]
fn cancelled_pass_ends_the_copy() {
    let mut rig = Rig::directory();
    assert_eq!(rig.source.pass(&mut rig.target, &|| true).unwrap_err().kind(), io::ErrorKind::TimedOut);
    assert!(rig.source.pass(&mut rig.target, &|| false).is_err());
}

#[test]
fn target_rejects_existing_data_bad_paths_and_bad_checksums() {
    let mut rig = Rig::directory();
    fs::write(rig.from.join("kept"), "text").unwrap();
    symlink(&rig.from, rig.from.join("directory")).unwrap();
    symlink(rig.from.join("kept"), rig.from.join("file")).unwrap();
    rig.exact_pass();
    assert_eq!(CopyTarget::create(&rig.to).err().map(|error| error.kind()), Some(io::ErrorKind::AlreadyExists));
    let data = Edit::Data { offset: 0, bytes: Bytes::from_static(b"more"), checksum: 1 };
    for (path, edit) in [
        ("../from/kept", Edit::Remove),
        ("/kept", Edit::Remove),
        ("directory/kept", Edit::Remove),
        ("file", Edit::File { size: 0 }),
        ("file", data.clone()),
        ("file", Edit::Reserve { start: 0, end: 1 }),
        ("link", Edit::HardLink(Bytes::from_static(b"directory/kept"))),
        ("moved", Edit::Rename(Bytes::from_static(b"directory/kept"))),
        ("directory/kept", Edit::Rename(Bytes::from_static(b"kept"))),
        ("", Edit::Symlink(Bytes::from_static(b"from"))),
        ("kept", data),
    ] {
        assert!(rig.target.send(CopyFrame { path: Bytes::from_static(path.as_bytes()), edit }).is_err(), "{path}");
    }
    assert_eq!(fs::read_to_string(rig.from.join("kept")).unwrap(), "text");
}

#[test]
fn target_removes_a_deep_tree_on_a_small_stack() {
    let mut rig = Rig::directory();
    rig.pass();
    let deep = rig.to.join("deep");
    let outer = rig.to.join("outer");
    fs::create_dir(&deep).unwrap();
    for _ in 0..3000 {
        fs::create_dir(&outer).unwrap();
        fs::rename(&deep, outer.join("inner")).unwrap();
        fs::rename(&outer, &deep).unwrap();
    }
    let mut target = rig.target.0;
    let remove = move || target.send(CopyFrame { path: Bytes::from_static(b"deep"), edit: Edit::Remove });
    std::thread::Builder::new().stack_size(128 << 10).spawn(remove).unwrap().join().unwrap().unwrap();
    assert!(!deep.exists());
}

#[test]
fn deep_tree_is_copied_up_to_the_limit() {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the calls write and read the structure. A node raises its limit in the same way.
    unsafe {
        libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit);
        limit.rlim_cur = limit.rlim_max;
        libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit);
    }
    let mut rig = Rig::directory();
    let mut deepest = OpenEntry::root(&rig.from).unwrap();
    for _ in 0..MAX_DEPTH {
        fs::create_dir(deepest.path().join("d")).unwrap();
        deepest = deepest.child("d".as_ref()).unwrap().unwrap();
    }
    assert_eq!(rig.pass().entries, MAX_DEPTH as u64 + 1);
    assert_eq!(digest(&rig.to, &|| false).unwrap(), rig.source.digest());
    used_bytes(&rig.to).unwrap();
    fs::create_dir(deepest.path().join("d")).unwrap();
    let refused = rig.source.pass(&mut rig.target, &|| false).unwrap_err().to_string();
    assert!(refused.contains("2048 levels") && refused.len() < 300, "{refused}");
    for root in [&rig.from, &rig.to] {
        shoal_world::directory::remove(root).unwrap();
    }
}

#[test]
fn pass_over_settled_files_notices_every_kind_of_change() {
    let changes = [
        "mv a t; mv b a; mv t b",
        "mv a/file b/file",
        "printf 3 >a/file; touch -r b/file a/file",
        "ln -f b/file hard",
        "ln -sfn b soft",
        "printf 3 >empty",
        "chmod 700 a",
        "rm b/file",
        "touch -r a ../time; touch a/brief; rm a/brief; touch -r ../time a",
    ];
    let run = |rig: &Rig, script: &str| {
        assert!(Command::new("sh").current_dir(&rig.from).args(["-ec", script]).status().unwrap().success());
    };
    let rigs = changes.map(|_| Rig::directory());
    for rig in &rigs {
        run(rig, "mkdir a b; printf 1 >a/file; printf 2 >b/file; ln a/file hard; ln -s a soft");
        run(rig, "touch -d @1 a/file b/file empty");
    }
    std::thread::sleep(Duration::from_millis(3100));
    for (mut rig, change) in rigs.into_iter().zip(changes) {
        assert!(rig.pass().has_changes);
        // A file on tmpfs never has a reliable stamp.
        assert_eq!(rig.pass().has_changes, quiet_stamp(&rig.from).unwrap().is_none());
        run(&rig, change);
        assert!(rig.exact_pass().has_changes, "{change}");
    }
}

#[test]
fn digest_is_the_same_in_every_release() {
    let attributes: Attributes = shoal_model::message_pack::decode(b"\x95\x01\x02\x03\x92\x04\x05\x80").unwrap();
    let entry = |content| Sent { content, attributes: Some(attributes.clone()), stamp: None };
    let directory = |children: Vec<(&str, Sent)>| {
        entry(SentContent::Directory(children.into_iter().map(|(name, sent)| (name.into(), sent)).collect()))
    };
    let file = entry(SentContent::File { size: 9, inode: 1, chunks: [(0, [7; 32])].into() });
    let link = entry(SentContent::Symlink(Bytes::from_static(b"a/b")));
    let root = directory(vec![("a", directory(vec![("b", file)])), ("c", link)]);
    let mut hasher = xxhash_rust::xxh3::Xxh3::new();
    root.visit(&mut |path, sent| sent.hash_into(path, &mut hasher));
    assert_eq!(TreeDigest::of(&hasher).to_string(), "5a6329b365f671d87eb7c175c06e279a");
}

#[test]
fn reservation_takes_only_spare_space() {
    let mut rig = Rig::directory();
    fs::write(rig.from.join("log"), vec![1; 2 << 20]).unwrap();
    rig.pass();
    let mut target = LimitedTarget { target: &mut rig.target.0, spare_bytes: &|| Ok(1 << 20) };
    let frame = |end| CopyFrame { path: Bytes::from_static(b"log"), edit: Edit::Reserve { start: 0, end } };
    for end in [4 << 20, u64::MAX] {
        assert_eq!(target.send(frame(end)).unwrap_err().kind(), io::ErrorKind::StorageFull);
    }
    target.send(frame(3 << 20)).unwrap();
    assert_eq!(used_bytes(&rig.to).unwrap() >> 20, 3);
}

#[test]
fn reserved_space_is_kept_unless_the_peer_is_older() {
    for is_legacy in [false, true] {
        let mut rig = Rig::directory();
        rig.source = rig.source.with_legacy_peer(is_legacy);
        let file = File::create(rig.from.join("log")).unwrap();
        file.set_len(1 << 20).unwrap();
        reserve(&file, 0..1 << 20).unwrap();
        file.write_all_at(b"row", 0).unwrap();
        rig.exact_pass();
        assert_eq!(used_bytes(&rig.to).unwrap() < 1 << 20, is_legacy);
    }
}

#[test]
fn aliases_of_acls_are_not_portable() {
    let names = ["trusted.SGI_ACL_FILE", "trusted.SGI_ACL_DEFAULT", "system.posix_acl_access", "trusted.other"];
    assert_eq!(names.map(|name| is_portable_attribute(name.as_ref())), [false, false, true, true]);
}

#[test]
fn pass_waits_for_a_lease_unless_its_holder_is_frozen() {
    let mut rig = Rig::directory();
    let file = File::create(rig.from.join("leased")).unwrap();
    // SAFETY: the calls take an open descriptor and integers.
    let control = |command: i32, value: i32| unsafe { libc::fcntl(file.as_raw_fd(), command, value) };
    // Without an owner, no process gets SIGIO when the lease is broken.
    let lease = || control(libc::F_SETLEASE, libc::F_WRLCK) == 0 && control(libc::F_SETOWN, 0) == 0;
    assert!(lease());
    let mut frozen = CopySource::open(&rig.from).unwrap();
    frozen.expect_frozen_writers();
    assert_eq!(frozen.pass(&mut Discard, &|| false).unwrap_err().kind(), io::ErrorKind::ResourceBusy);
    control(libc::F_SETLEASE, libc::F_UNLCK);
    assert!(lease());
    std::thread::scope(|scope| {
        let pass = scope.spawn(|| rig.pass());
        while control(libc::F_GETLEASE, 0) == libc::F_WRLCK && !pass.is_finished() {
            std::thread::sleep(Duration::from_millis(5));
        }
        control(libc::F_SETLEASE, libc::F_UNLCK);
    });
    assert!(!lease(), "the source keeps the file open");
    rig.source.expect_frozen_writers();
    rig.exact_pass();
}
