//! One contract for all volume drivers of the node, and what a crash, a full disk or a busy mount does to each.
//!
//! The ignored ones need what `tests/vm/guest` sets up.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Instant;

use shoal::plan::storage::local::PROVISIONER;
use shoal::plan::storage::node_volume::{HOST_PATH, NFS, STATIC_LOCAL};
use shoal::runtime::directory::Access;
use shoal::runtime::volume::{
    self, DiskVolumes, EphemeralDriver, Growth, NodeVolume, Publication, VolumeDriver, VolumeKind, VolumeRecord,
    Volumes,
};
use shoal::runtime::{Error, mounts};

use super::node::{PATIENCE, run, text};

const MIB: u64 = 1 << 20;

/// A node's data directory with one volume.
struct Machine {
    top: tempfile::TempDir,
    data: PathBuf,
    volume: NodeVolume,
    content: Option<VolumeKind>,
    device: Option<String>,
}

impl Machine {
    fn on(disk: &Path, driver: &str, attributes: &[(&str, &str)]) -> Self {
        let top = tempfile::tempdir_in(disk).unwrap();
        let volume = NodeVolume { handle: "v".into(), size_bytes: 16 * MIB, ..NodeVolume::default() };
        Self {
            data: top.path().join("node"),
            top,
            volume: volume.with(driver, attributes),
            content: None,
            device: None,
        }
    }

    /// With a small disk of its own.
    fn new(driver: &str, attributes: &[(&str, &str)]) -> Self {
        let machine = Self::on(&std::env::temp_dir(), driver, attributes);
        mounts::memory(&machine.data, Access { mode: 0o700, group: None }, Some(128 * MIB)).unwrap();
        machine
    }

    fn with_device(mebibytes: u64) -> Self {
        let mut machine = Self::new(STATIC_LOCAL, &[]);
        let file = machine.data.join("disk");
        File::create(&file).unwrap().set_len(mebibytes * MIB).unwrap();
        let device = run(Command::new("losetup").args(["--find", "--show"]).arg(file)).trim().to_owned();
        machine.volume.attributes.insert("path".into(), device.clone());
        machine.device = Some(device);
        machine
    }

    /// Made anew for every call, as if the process had crashed between them.
    fn volumes(&self) -> Arc<dyn Volumes> {
        Arc::new(DiskVolumes::new(self.data.join("pods")))
    }

    fn driver(&self) -> Arc<dyn VolumeDriver> {
        self.volumes().driver(&self.volume.driver).unwrap_or_else(|| Arc::new(EphemeralDriver(self.volumes())))
    }

    fn of(&self, pod: &str) -> Publication {
        let record = VolumeRecord { volume: self.volume.clone(), ..VolumeRecord::default() };
        Publication {
            at: self.volumes().paths(&record, pod, "data"),
            content: self.content.clone(),
            ..Publication::default()
        }
    }

    /// The file that the pod keeps its data in.
    async fn up(&self, pod: &str) -> Result<PathBuf, Error> {
        let record = VolumeRecord {
            volume: self.volume.clone(),
            users: [self.of(pod).at.user()].into(),
            ..VolumeRecord::default()
        };
        self.volumes().save(&record).await?;
        assert_eq!(self.volumes().records().await?, [record]);
        self.driver().stage(&self.volume, &self.of(pod)).await?;
        let path = self.driver().publish(&self.volume, &self.of(pod)).await?.path;
        Ok(if self.volume.block { path } else { path.join("row") })
    }

    async fn down(&self, pod: &str) {
        let (at, deadline) = (self.of(pod).at, Instant::now() + PATIENCE);
        self.driver().unpublish(&self.volume, &at).await.unwrap();
        // What another test forks has this one's files open for a moment.
        while let Err(error) = self.driver().unstage(&self.volume, &at.staging).await {
            assert!(error.to_string().contains("busy") && Instant::now() < deadline, "{error}");
        }
        assert_eq!(mounts::below(&self.data).unwrap(), [""; 0].map(PathBuf::from));
        self.volumes().clean(pod).await.unwrap();
    }

    /// Every call can be repeated, and undone before it was made. Data outlives pods unless it is theirs. A size that is said to be
    /// enforced is, and grows. Nothing stays.
    async fn keeps_the_contract(mut self, enforced: Option<bool>) {
        self.down("a").await;
        assert_eq!(self.driver().provision(&self.volume).await.ok(), enforced);
        let row = self.up("a").await.unwrap();
        fs::write(&row, "kept").unwrap();
        assert_eq!(self.driver().provision(&self.volume).await.ok(), enforced);
        assert!(self.up("a").await.unwrap() == row && is_kept(&row));
        assert_eq!(takes_20_mib(&row), enforced != Some(true));
        self.volume.size_bytes = 48 * MIB;
        let growth = self.driver().grow(&self.volume, &self.of("a").at).await.unwrap();
        println!("{}, {:?}: {growth:?}", self.volume.driver, self.volume.attributes);
        assert_eq!(takes_20_mib(&row), growth == Growth::Done);
        self.down("a").await;
        self.down("a").await;

        let (row, at) = (self.up("b").await.unwrap(), self.of("b").at);
        assert_eq!(self.driver().grow(&self.volume, &at).await, Ok(Growth::Done));
        assert_eq!((is_kept(&row), takes_20_mib(&row)), (self.content.is_none(), true));
        match self.driver().usage(&self.volume, &at).await.unwrap() {
            None => assert!(self.content.is_some() || self.volume.driver == HOST_PATH),
            Some(usage) => {
                assert!(self.volume.block || usage.used_bytes >= 20 * MIB, "{usage:?}");
                assert!(enforced.is_none() || (32 * MIB..=48 * MIB).contains(&usage.capacity_bytes), "{usage:?}");
            }
        }
        self.down("b").await;
        for _ in 0..2 {
            assert_eq!(self.driver().delete(&self.volume).await.is_ok(), enforced.is_some());
        }
        if enforced.is_some() {
            assert!(self.up("c").await.is_err(), "what has vanished is not made anew");
            assert_eq!(fs::read_dir(self.data.join("volumes")).unwrap().count(), 0);
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let _ = mounts::detach_below(&self.data).and_then(|()| volume::detach_images(&self.data));
        let _ = self.device.as_ref().map(|device| Command::new("losetup").args(["-d", device]).status());
        let _ = mounts::detach_below(self.top.path());
    }
}

fn is_kept(row: &Path) -> bool {
    fs::read(row).is_ok_and(|bytes| bytes.starts_with(b"kept"))
}

/// As a user: ext4 lets root exceed a quota.
fn takes_20_mib(row: &Path) -> bool {
    let file = File::options().write(true).create(true).truncate(false).open(row).unwrap();
    let mut write = Command::new("dd");
    write.args(["if=/dev/zero", "bs=1M", "seek=1", "count=20", "conv=notrunc,fsync"]).uid(7).stdout(file);
    write.output().unwrap().status.success()
}

#[tokio::test]
async fn local_volumes_keep_the_contract() {
    for (enforce, block, enforced) in [("none", false, false), ("loop", false, true), ("auto", true, true)] {
        let mut machine = Machine::new(PROVISIONER, &[("enforce", enforce)]);
        machine.volume.block = block;
        machine.keeps_the_contract(Some(enforced)).await;
    }
}

#[tokio::test]
async fn paths_and_devices_of_the_node_and_volumes_of_pods_keep_the_contract() {
    for (driver, options) in [(HOST_PATH, vec![]), (STATIC_LOCAL, vec![]), (STATIC_LOCAL, vec!["noexec".to_owned()])] {
        let host = tempfile::tempdir().unwrap();
        let mut machine = Machine::new(driver, &[("path", text(host.path())), ("type", "Directory")]);
        machine.volume.mount_options = options;
        machine.keeps_the_contract(None).await;
    }
    for block in [false, true] {
        let mut machine = Machine::with_device(48);
        machine.volume.block = block;
        machine.keeps_the_contract(None).await;
    }
    for content in [VolumeKind::Empty, VolumeKind::Memory { limit_bytes: None, mode: 0o777 }] {
        let mut machine = Machine::new("", &[]);
        machine.content = Some(content);
        machine.keeps_the_contract(None).await;
    }
}

#[tokio::test]
#[ignore = "needs project quotas: scripts/soak vm-storage"]
async fn project_quota_follows_data_that_is_staged_or_set_aside() {
    for disk in ["/srv/ext4", "/srv/xfs"] {
        let machine = Machine::on(Path::new(disk), PROVISIONER, &[("enforce", "quota")]);
        let (volumes, volume) = (machine.volumes().local().unwrap(), &machine.volume);
        let staged = volumes.stage(volume).await.unwrap();
        fs::write(staged.join("row"), "kept").unwrap();
        assert_eq!(volumes.install(volume, &staged).await, Ok(true));
        let keep = std::time::Duration::from_hours(1);
        volumes.trash().set_limits(shoal_runtime::volume::TrashLimits { keep, max_bytes: MIB });
        volumes.move_to_trash(volume, 1, true, Default::default()).await.unwrap();
        machine.driver().delete(volume).await.unwrap();
        let last = shoal_procedure::copies::TrashSelector::Last;
        assert!(volumes.recover(volume, last, Default::default()).await.unwrap().is_some());
        let row = machine.up("a").await.unwrap();
        assert!(is_kept(&row) && !takes_20_mib(&row));
    }
}

#[tokio::test]
#[ignore = "needs project quotas and xfsprogs: scripts/soak vm-storage"]
async fn project_quotas_and_xfs_keep_the_contract() {
    for (disk, enforce) in [("/srv/ext4", "quota"), ("/srv/xfs", "auto"), ("/srv/xfs", "none")] {
        // A full neighbour takes nothing from it.
        let [neighbour, machine] = [(); 2].map(|()| Machine::on(Path::new(disk), PROVISIONER, &[("enforce", enforce)]));
        neighbour.driver().provision(&neighbour.volume).await.unwrap();
        takes_20_mib(&neighbour.up("a").await.unwrap());
        machine.keeps_the_contract(Some(enforce != "none")).await;
    }
    let mut machine = Machine::with_device(320);
    machine.volume.fs_type = "xfs".into();
    machine.keeps_the_contract(None).await;
}

#[tokio::test]
#[ignore = "needs an NFS server: scripts/soak vm-storage"]
async fn nfs_keeps_the_contract() {
    for options in ["hard,vers=4.2", "soft,vers=3,nolock"] {
        let export = tempfile::tempdir_in("/srv/nfs").unwrap();
        let mut machine = Machine::new(NFS, &[("server", "127.0.0.1"), ("path", text(export.path()))]);
        machine.volume.mount_options = vec![options.into()];
        machine.keeps_the_contract(None).await;
        assert!(is_kept(&export.path().join("row")));
    }
}

#[tokio::test]
async fn a_host_path_must_be_of_its_type() {
    let mut machine = Machine::with_device(1);
    let _socket = std::os::unix::net::UnixListener::bind(machine.data.join("socket")).unwrap();
    let device = machine.device.clone().unwrap();
    let paths = [
        ("Directory", "."),
        ("File", "disk"),
        ("Socket", "socket"),
        ("CharDevice", "/dev/null"),
        ("BlockDevice", &device),
    ];
    for asked in paths.map(|(kind, _)| kind).into_iter().chain(["DirectoryOrCreate", "FileOrCreate"]) {
        for (kind, path) in paths.into_iter().chain([("OrCreate", asked)]) {
            machine.volume =
                NodeVolume::default().with(HOST_PATH, &[("path", text(&machine.data.join(path))), ("type", asked)]);
            assert_eq!(machine.up("a").await.is_ok(), asked.contains(kind), "{path} as {asked}");
        }
    }
}

#[tokio::test]
async fn an_image_outlasts_a_crashed_format_a_full_disk_and_a_busy_unmount() {
    let machine = Machine::new(PROVISIONER, &[("enforce", "loop")]);
    let (driver, volume, at) = (machine.driver(), &machine.volume, machine.of("a").at);
    let huge = NodeVolume { size_bytes: 120 * MIB, ..volume.clone() };
    assert!(driver.provision(&huge).await.unwrap_err().to_string().contains("no space"));
    let quota = volume.clone().with(PROVISIONER, &[("enforce", "quota")]);
    assert!(driver.provision(&quota).await.unwrap_err().to_string().contains("does not enforce project quotas"));
    assert_eq!(fs::read_dir(machine.data.join("volumes")).unwrap().count(), 0);

    fs::write(machine.data.join("volumes/v.draft"), "half a file system").unwrap();
    machine.up("a").await.unwrap_err();
    driver.provision(volume).await.unwrap();
    let row = machine.up("a").await.unwrap();
    assert!(driver.grow(&huge, &at).await.unwrap_err().to_string().contains("no space"));
    fs::write(machine.data.join("filler"), vec![1; 128 << 20]).unwrap_err();
    fs::write(&row, "kept".repeat(1 << 20)).unwrap();
    let held = File::open(&row).unwrap();
    held.sync_all().unwrap();
    assert!(driver.unstage(volume, &at.staging).await.unwrap_err().to_string().contains("is busy"));
    assert!(driver.delete(volume).await.unwrap_err().to_string().contains("nothing was deleted"));
    drop(held);
    machine.down("a").await;
    assert!(is_kept(&machine.up("a").await.unwrap()));
}

#[tokio::test]
async fn a_device_is_formatted_again_only_where_its_format_was_cut_short() {
    for (before, label) in
        [("mkfs.ext4 -qL shoal-draft", "shoal"), ("mkfs.ext4 -qL theirs", "theirs"), ("mkswap -L swap", "swap")]
    {
        let machine = Machine::with_device(16);
        let on_device =
            |command: &str| run(Command::new("sh").arg("-c").arg(format!("{command} $0")).args(&machine.device));
        on_device(before);
        assert_eq!(machine.up("a").await.is_ok(), label != "swap");
        machine.down("a").await;
        assert_eq!(on_device("blkid -p -s LABEL -o value").trim(), label);
    }
}

#[tokio::test]
async fn nothing_is_deleted_through_a_mount_that_a_driver_has_left() {
    let (machine, theirs) = (Machine::new(NFS, &[]), tempfile::tempdir().unwrap());
    fs::write(theirs.path().join("row"), "kept").unwrap();
    let at = machine.of("a").at;
    for point in [&at.target, &at.staging] {
        fs::create_dir_all(point).unwrap();
        run(Command::new("mount").arg("--bind").arg(theirs.path()).arg(point));
    }
    shoal::runtime::directory::remove(&machine.data.join("pods/a")).unwrap_err();
    machine
        .volumes()
        .save(&VolumeRecord { volume: machine.volume.clone(), ..VolumeRecord::default() })
        .await
        .unwrap_err();
    machine.volumes().clean("a").await.unwrap();
    assert!(is_kept(&theirs.path().join("row")));
}
