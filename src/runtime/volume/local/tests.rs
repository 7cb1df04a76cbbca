//! Copies, freezes and staging of local volumes, with real processes, cgroups and file systems.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::LocalDriver;
use super::contents::{CopySettings, LocalVolumes};
use super::snapshots::LocalSnapshots;
use super::trash::TrashLimits;
use super::trash_entry::{TrashEntry, TrashNote};
use crate::cgroup::{self, freezer::PodFreezer};
use crate::directory::Access;
use crate::volume::freeze::{Freeze, FreezeSet};
use crate::volume::{NodeVolume, Publication, VolumeDriver as _, VolumeRecord, program, record};
use crate::{Error, mounts};
use shoal_model::Timestamp;
use shoal_node::volume::PROVISIONER;
use shoal_transfer::{ImportMessage, ImportPacket, ImportPass, StagedImport};

const MIB: u64 = 1 << 20;
/// Appends to two files in turn, so that their lengths differ by at most one at any instant. A large file is between them
/// in the order of a copy.
const WRITER: &str = "head -c 4000000 /dev/urandom >$0m; while :; do echo >>$0a; echo >>$0z; done";

/// A node's data directory on a file system of its own.
struct Host {
    top: tempfile::TempDir,
    data: PathBuf,
    cgroup: PathBuf,
    volumes: Arc<LocalVolumes>,
    processes: Vec<Child>,
}

impl Host {
    fn new(file_system: &str) -> Self {
        let top = tempfile::tempdir().unwrap();
        let data = top.path().join("data");
        if file_system == "xfs" {
            let disk = top.path().join("disk");
            fs::File::create(&disk).unwrap().set_len(512 * MIB).unwrap();
            fs::create_dir(&data).unwrap();
            program::run("mkfs.xfs", &[&"-q", &"-m", &"reflink=1", &disk]).unwrap();
            program::run("mount", &[&"-n", &"-o", &"loop", &disk, &data]).unwrap();
        } else {
            mounts::memory(&data, Access { mode: 0o700, group: None }, Some(256 * MIB)).unwrap();
        }
        let cgroup = PathBuf::from(format!("/shoal-test{}", top.path().file_name().unwrap().display()));
        let settings = CopySettings { cgroup_root: Some(cgroup.clone()), eviction_percent: 5 };
        let volumes = Arc::new(LocalVolumes::new(data.join("volumes"), settings));
        Self { top, data, cgroup, volumes, processes: Vec::new() }
    }

    fn driver(&self) -> LocalDriver {
        LocalDriver(self.volumes.clone())
    }

    /// Mounts the volume for `pods`, as the mounter does.
    async fn mount(&self, volume: &NodeVolume, pods: &[&str]) -> PathBuf {
        let users = pods.iter().map(|uid| ((*uid).to_owned(), "data".to_owned())).collect();
        let record = VolumeRecord { volume: volume.clone(), users, ..VolumeRecord::default() };
        record::save(&self.data.join("pods"), &record).unwrap();
        let at = record::paths(&self.data.join("pods"), &record, pods[0], "data");
        let publication = Publication { at, ..Publication::default() };
        self.driver().stage(volume, &publication).await.unwrap();
        self.driver().publish(volume, &publication).await.unwrap().path
    }

    /// Runs a script in the container of `pod`, with `argument` as `$0`.
    fn run(&mut self, pod: &str, script: &str, argument: &Path) -> PodFreezer {
        let mut command = Command::new("sh");
        let mut child =
            command.args(["-c", &format!("read go; {script}")]).arg(argument).stdin(Stdio::piped()).spawn().unwrap();
        cgroup::enter(&self.cgroup.join(format!("burstable/pod{pod}/main.0")), child.id()).unwrap();
        drop(child.stdin.take());
        self.processes.push(child);
        PodFreezer::find(&self.cgroup, pod).unwrap().unwrap()
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let _ = self.volumes.thaw_all();
        let _ = cgroup::remove(&self.cgroup);
        self.processes.iter_mut().for_each(|child| drop(child.wait()));
        let _ = mounts::detach_below(&self.data);
        let _ = super::detach_images(&self.data);
        let _ = mounts::detach_below(self.top.path());
    }
}

fn volume(name: &str, enforce: &str, mebibytes: u64) -> NodeVolume {
    let volume = NodeVolume { handle: name.to_owned(), size_bytes: mebibytes * MIB, ..NodeVolume::default() };
    volume.with(PROVISIONER, &[("enforce", enforce)])
}

fn length(path: PathBuf) -> u64 {
    fs::metadata(path).map_or(0, |found| found.len())
}

async fn until(holds: impl Fn() -> bool) {
    let wait = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(90), wait).await.unwrap();
}

#[tokio::test]
async fn trash_is_released_before_a_volume_or_a_pod_lacks_space() {
    let host = Host::new("tmpfs");
    let fill_trash = |mebibytes: usize| {
        let base = host.volumes.area(super::trash::TRASH_AREA).unwrap().join("deleted");
        let image = TrashEntry::create(base, TrashNote::default()).unwrap().data_path(true);
        fs::write(&image, vec![1; mebibytes << 20]).unwrap();
        image
    };
    let trashed = fill_trash(150);
    assert!(!host.volumes.release_trash_for(0).unwrap());
    host.driver().provision(&volume("hopeless", "loop", 1024)).await.unwrap_err();
    assert!(trashed.exists());
    let fits = volume("fits", "loop", 128);
    let first_attempt = host.driver().provision(&fits).await;
    assert!(!trashed.exists());
    if first_attempt.is_err() {
        // A process that another test has forked keeps the deleted file, and its space, until it executes or exits.
        until(|| host.volumes.spare_bytes().unwrap() > 128 * MIB).await;
        host.driver().provision(&fits).await.unwrap();
    }
    // Less than the eviction threshold and its margin are left.
    fill_trash(110);
    assert!(host.volumes.release_trash_for(0).unwrap() && !trashed.exists());
}

#[tokio::test]
async fn snapshot_has_one_instant_of_all_pods_of_a_volume() {
    for (file_system, enforce) in [("tmpfs", "none"), ("tmpfs", "loop"), ("xfs", "none"), ("xfs", "loop")] {
        let mut host = Host::new(file_system);
        let source = volume("source", enforce, 32);
        host.driver().provision(&source).await.unwrap();
        let live = host.mount(&source, &["one", "two", "unstarted"]).await;
        for pod in ["one", "two"] {
            host.run(pod, WRITER, &live.join(pod));
            until(|| length(live.join(format!("{pod}z"))) > 0).await;
        }
        let snapshots = LocalSnapshots(host.volumes.clone());
        assert_eq!(snapshots.take("s", &source, Timestamp(7)).await.unwrap().size_bytes, 32 * MIB);

        let larger = volume("restored", enforce, 48);
        let staged = snapshots.stage_restore("s", &larger).await.unwrap();
        assert_eq!(host.volumes.install(&larger, &staged).await, Ok(enforce == "loop"));
        let restored = host.mount(&larger, &["reader"]).await;
        for pod in ["one", "two"] {
            let [first, last] = ["a", "z"].map(|file| length(restored.join(format!("{pod}{file}"))));
            assert!(last > 0 && (last..=last + 1).contains(&first), "{file_system}, {enforce}: {first} and {last}");
            assert!(
                fs::read(restored.join(format!("{pod}m"))).unwrap() == fs::read(live.join(format!("{pod}m"))).unwrap()
            );
            let written = length(live.join(format!("{pod}z")));
            until(|| length(live.join(format!("{pod}z"))) > written).await;
        }
        if enforce == "loop" {
            assert!(crate::volume::file_system::usage(&restored).unwrap().capacity_bytes > 32 * MIB);
        }
        snapshots.delete("s").await.unwrap();
        assert_eq!(fs::read_dir(host.volumes.area_path("snapshots")).unwrap().count(), 0);
    }
}

#[tokio::test]
async fn freeze_that_cannot_finish_is_not_attempted() {
    let mut host = Host::new("tmpfs");
    let source = host.data.join("host-path");
    fs::create_dir(&source).unwrap();
    host.run("one", WRITER, &source.join("one"));
    until(|| length(source.join("onez")) > 0).await;
    let pairs = [(source, host.data.join("copy"))];
    let copy = host.volumes.run(move |volumes, _| {
        // The second pass takes longer than the limit, as it does for a large file that keeps changing.
        let delay = std::cell::Cell::new(Duration::ZERO);
        let delays = std::cell::RefCell::new(vec![crate::volume::FREEZE_LIMIT, Duration::from_millis(300)]);
        let is_cancelled = || {
            std::thread::sleep(delay.take());
            false
        };
        let mut passes =
            super::passes::CopyPasses::open(&pairs, &Arc::default(), &|_| Ok(()), &|| Ok(u64::MAX), &is_cancelled)?;
        passes.copy_ahead(&|| {
            delay.set(delays.borrow_mut().pop().unwrap_or_default());
            Ok(())
        })?;
        volumes.last_pass(&[], &["one".to_owned()].into(), &mut passes)
    });
    let error = copy.await.unwrap_err().to_string();
    assert!(error.contains("so the pod was not frozen"), "{error}");
    assert_eq!(host.volumes.frozen_for(), Duration::ZERO);
}

#[tokio::test]
async fn idle_volume_is_copied_without_a_freeze() {
    for enforce in ["none", "loop"] {
        let mut host = Host::new("xfs");
        let source = volume("source", enforce, 32);
        host.driver().provision(&source).await.unwrap();
        let live = host.mount(&source, &["one"]).await;
        fs::write(live.join("rows"), "idle").unwrap();
        nix::unistd::syncfs(fs::File::open(&live).unwrap()).unwrap();
        host.run("one", "exec sleep 600", &live);
        until(|| shoal_transfer::quiet_stamp(&host.volumes.path(&source).unwrap()).unwrap().is_some()).await;
        for rows in ["idle", "cached"] {
            if rows == "cached" {
                fs::write(live.join("rows"), rows).unwrap();
            }
            let clone = volume(rows, enforce, 48);
            let staged = host.volumes.stage(&clone).await.unwrap();
            let copy = host.volumes.copy_consistently(vec![(source.clone(), staged.clone())]).await.unwrap();
            assert!(rows == "cached" || copy.frozen_for.is_zero(), "{enforce}");
            host.volumes.install(&clone, &staged).await.unwrap();
            assert_eq!(fs::read_to_string(host.mount(&clone, &["reader"]).await.join("rows")).unwrap(), rows);
        }
    }
}

#[test]
fn import_on_xfs_shares_blocks_and_keeps_the_original() {
    let host = Host::new("xfs");
    let [original, copy] = ["original", "copy"].map(|name| host.data.join(name));
    fs::create_dir(&original).unwrap();
    fs::create_dir(&copy).unwrap();
    let mut staged =
        StagedImport::create(&copy, Some(original.as_path()), Box::new(|| Ok(u64::MAX)), Arc::default()).unwrap();
    for (pass, rows) in [(ImportPass::Copy, "one"), (ImportPass::Verify, "two"), (ImportPass::Last, "six")] {
        fs::write(original.join("rows"), rows).unwrap();
        let summary = staged.apply(&ImportPacket::of(&ImportMessage::Start(pass)).unwrap()).unwrap().unwrap();
        assert_eq!((summary.total_bytes, summary.sent_bytes), (3, 0));
        assert_eq!(fs::read_to_string(copy.join("rows")).unwrap(), rows);
    }
    assert!(staged.is_finished());
    fs::write(copy.join("rows"), "ten").unwrap();
    assert_eq!(fs::read_to_string(original.join("rows")).unwrap(), "six");
}

#[tokio::test]
async fn snapshot_on_xfs_shares_blocks_with_its_source() {
    let host = Host::new("xfs");
    let source = volume("source", "none", 64);
    host.driver().provision(&source).await.unwrap();
    fs::write(host.volumes.path(&source).unwrap().join("file"), vec![1; 32 << 20]).unwrap();
    for (name, size) in [("large-log", "24M"), ("log", "2M")] {
        program::run("fallocate", &[&"-l", &size, &host.volumes.path(&source).unwrap().join(name)]).unwrap();
    }
    nix::unistd::syncfs(fs::File::open(&host.data).unwrap()).unwrap();
    // A full copy would not fit.
    let filler_bytes = host.volumes.spare_bytes().unwrap() - 16 * MIB;
    program::run("fallocate", &[&"-l", &filler_bytes.to_string(), &host.data.join("filler")]).unwrap();
    let spare = host.volumes.spare_bytes().unwrap();
    LocalSnapshots(host.volumes.clone()).take("s", &source, Timestamp(0)).await.unwrap();
    assert_eq!(length(host.volumes.area_path("snapshots").join("s/data/file")), 32 * MIB);
    assert_eq!(shoal_transfer::used_bytes(&host.volumes.area_path("snapshots").join("s/data/log")).unwrap(), 2 * MIB);
    assert!(host.volumes.spare_bytes().unwrap() + 8 * MIB > spare);
}

#[tokio::test]
async fn clone_of_a_block_volume_has_its_cached_writes() {
    let mut host = Host::new("tmpfs");
    let [source, clone] = ["source", "clone"].map(|name| NodeVolume { block: true, ..volume(name, "auto", 4) });
    host.driver().provision(&source).await.unwrap();
    let device = host.mount(&source, &["one"]).await;
    host.run("one", "exec 3<>$0; printf cached >&3; exec sleep 600", &device);
    // The last close of a device would flush it.
    until(|| fs::read(&device).unwrap().starts_with(b"cached")).await;
    let snapshots = LocalSnapshots(host.volumes.clone());
    let staged = snapshots.stage_clone(&source, &clone).await.unwrap();
    assert!(fs::read(staged).unwrap().starts_with(b"cached"));
    let refused = snapshots.stage_clone(&source, &volume("directory", "none", 4)).await;
    assert!(matches!(refused, Err(Error::Config(why)) if why.contains("disk image")));
}

#[tokio::test]
async fn snapshot_fails_before_the_disk_is_full() {
    let host = Host::new("tmpfs");
    let source = volume("source", "none", 200);
    host.driver().provision(&source).await.unwrap();
    // The copy would fit, but only into the reserve.
    fs::write(host.volumes.path(&source).unwrap().join("file"), vec![1; 120 << 20]).unwrap();
    let snapshots = LocalSnapshots(host.volumes.clone());
    let refused = snapshots.take("s", &source, Timestamp(0)).await.unwrap_err();
    assert!(refused.to_string().contains("no space"), "{refused}");
    assert_eq!(snapshots.find("s").await, Ok(None));
    assert!(!host.volumes.area_path("snapshots").join("s/data").exists());
}

#[tokio::test]
async fn snapshot_manifest_of_version_1_opens() {
    let host = Host::new("tmpfs");
    let directory = host.volumes.area("snapshots").unwrap().join("s");
    fs::create_dir(&directory).unwrap();
    let snapshots = LocalSnapshots(host.volumes.clone());
    let fixture = r#"{"version":1,"created":1795132800000000,"size_bytes":1024,"is_image":true,"frozen_ms":12}"#;
    fs::write(directory.join("snapshot.json"), fixture).unwrap();
    let found = snapshots.find("s").await.unwrap().unwrap();
    assert_eq!((found.created, found.size_bytes, found.is_image), (Timestamp(1_795_132_800_000_000), 1024, true));
    fs::write(directory.join("snapshot.json"), fixture.replace(":1,", ":2,")).unwrap();
    assert!(snapshots.find("s").await.is_err());
    assert!(snapshots.delete("../..").await.is_err());
}

#[tokio::test]
async fn install_never_replaces_data_and_data_in_use_stays() {
    let host = Host::new("tmpfs");
    let (volumes, one) = (&host.volumes, volume("one", "none", 1));
    let path = volumes.path(&one).unwrap();
    let staged = volumes.stage(&one).await.unwrap();
    fs::write(staged.join("row"), "first").unwrap();
    assert!(!path.exists());
    for _ in 0..2 {
        assert_eq!(volumes.install(&one, &staged).await, Ok(false));
    }
    volumes.stage(&one).await.unwrap();
    assert!(matches!(volumes.install(&one, &staged).await, Err(Error::Config(_))));
    assert!(volumes.remove(&path).await.is_err());

    volumes.trash().set_limits(TrashLimits { keep: Duration::from_hours(1), max_bytes: MIB });
    host.mount(&one, &["user"]).await;
    assert!(matches!(volumes.move_to_trash(&one, 1, true, Default::default()).await, Err(Error::Busy(_))));
    assert!(matches!(volumes.replace(&one, &staged, Default::default()).await, Err(Error::Busy(_))));
    assert_eq!(fs::read_to_string(path.join("row")).unwrap(), "first");
}

#[tokio::test]
async fn freeze_ends_at_its_limit_without_the_node() {
    let mut host = Host::new("tmpfs");
    let pod = host.run("one", "exec sleep 600", Path::new("sh"));
    let freeze = Freeze::begin(FreezeSet { pods: vec![pod.clone()], file_systems: Vec::new() }).unwrap();
    assert!(pod.is_frozen());
    // This process does nothing, like a node that is stopped.
    until(|| !pod.is_frozen()).await;
    assert_eq!(freeze.end().unwrap_err().kind(), std::io::ErrorKind::TimedOut);
}

#[tokio::test]
async fn freeze_fails_and_thaws_if_it_is_disturbed() {
    let mut host = Host::new("tmpfs");
    let pod = host.run("one", "exec sleep 600", Path::new("sh"));
    let set = FreezeSet { pods: vec![pod.clone()], file_systems: Vec::new() };

    let freeze = Freeze::begin(set.clone()).unwrap();
    kill(Pid::from_raw(freeze.guard_pid().cast_signed()), Signal::SIGKILL).unwrap();
    assert!(freeze.end().is_err() && !pod.is_frozen());

    let freeze = Freeze::begin(set).unwrap();
    cgroup::remove(&host.cgroup.join("burstable/podone")).unwrap();
    assert_eq!(freeze.end().unwrap_err().kind(), std::io::ErrorKind::ResourceBusy);
}

#[tokio::test]
async fn freeze_is_undone_at_the_start_of_a_node() {
    let mut host = Host::new("tmpfs");
    let source = volume("source", "loop", 16);
    host.driver().provision(&source).await.unwrap();
    let live = host.mount(&source, &["one"]).await;
    let pod = host.run("one", "while :; do echo >>$0; done", &live.join("file"));
    pod.freeze().unwrap();
    until(|| pod.is_frozen()).await;
    program::run("fsfreeze", &[&"--freeze", &live.parent().unwrap()]).unwrap();
    let written = length(live.join("file"));
    host.volumes.thaw_all().unwrap();
    until(|| length(live.join("file")) > written).await;
}
