//! Deletions, replacements and recoveries of one volume, on real directories.

use std::fs;
use std::path::PathBuf;

use super::*;
use crate::volume::local::contents::CopySettings;
use crate::volume::local::snapshots::LocalSnapshots;
use crate::volume::local::trash::TrashLimits;
use shoal_node::volume::PROVISIONER;
use shoal_procedure::copies::CopyPlace;

struct Disk {
    top: tempfile::TempDir,
    volumes: Arc<LocalVolumes>,
    volume: NodeVolume,
}

impl Disk {
    /// The volume `v` has the rows `first`. A file system of its own makes the free space certain.
    async fn new() -> Self {
        let top = tempfile::tempdir().unwrap();
        let data = top.path().join("data");
        crate::mounts::memory(&data, crate::directory::Access { mode: 0o700, group: None }, Some(16 << 20)).unwrap();
        let volumes = Arc::new(LocalVolumes::new(data.join("volumes"), CopySettings::default()));
        let volume =
            NodeVolume { handle: "v".to_owned(), ..NodeVolume::default() }.with(PROVISIONER, &[("enforce", "none")]);
        let disk = Self { top, volumes, volume };
        disk.limit(1 << 20);
        assert_eq!(disk.restore("first", false).await, Ok(Replacement::Nothing));
        disk
    }

    fn limit(&self, max_bytes: u64) {
        self.volumes.trash().set_limits(TrashLimits { keep: Duration::from_hours(1), max_bytes });
    }

    async fn stage(&self, rows: &str) -> PathBuf {
        let staged = self.volumes.stage(&self.volume).await.unwrap();
        fs::write(staged.join("rows"), rows).unwrap();
        let found = label::read(&staged).unwrap().unwrap();
        self.volumes.set_label(&staged, CopyLabel { origin: format!("backup:{rows}"), ..found }).await.unwrap();
        staged
    }

    async fn restore(&self, rows: &str, accepts_loss: bool) -> Result<Replacement, Error> {
        self.volumes.replace(&self.volume, &self.stage(rows).await, TrashRequest { accepts_loss, ..request() }).await
    }

    async fn delete(&self, revision: u64) {
        self.volumes.move_to_trash(&self.volume, revision, true, request()).await.unwrap();
    }

    async fn recover(&self, selector: TrashSelector) -> Option<String> {
        self.volumes.recover(&self.volume, selector, request()).await.unwrap().map(|_| self.rows("v"))
    }

    fn rows(&self, directory: &str) -> String {
        fs::read_to_string(self.volumes.root.join(directory).join("rows")).unwrap()
    }

    fn trash_files(&self) -> usize {
        fs::read_dir(self.volumes.area_path(TRASH_AREA)).unwrap().count()
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = crate::mounts::detach_below(self.top.path());
    }
}

fn request() -> TrashRequest {
    TrashRequest { claim: "shop/db".to_owned(), now: Timestamp(5), accepts_loss: false }
}

#[tokio::test]
async fn trash_returns_the_data_of_the_requested_deletion_or_none() {
    for is_from_older_release in [false, true] {
        let disk = Disk::new().await;
        disk.delete(10).await;
        if is_from_older_release {
            fs::write(disk.volumes.root.join(".trash/v.note"), r#"{"version":1,"deletedAt":5,"bytes":7}"#).unwrap();
        }
        disk.restore("second", false).await.unwrap();
        disk.delete(20).await;
        assert_eq!(disk.rows(".trash/v"), "second", "an older release finds the last deletion");
        for _ in 0..2 {
            assert_eq!(disk.recover(TrashSelector::Between(9, 11)).await.unwrap(), "first");
        }
        assert_eq!(disk.recover(TrashSelector::Between(29, 31)).await, None);
        assert_eq!(disk.recover(TrashSelector::Between(19, 21)).await.unwrap(), "second");
        assert_eq!(disk.rows(".trash/v~5"), "first");
        disk.delete(40).await;
        let copies = disk.volumes.inventory().await.unwrap().len();
        disk.volumes.purge(&disk.volume, Some(shoal_model::Timestamp(-1))).await.unwrap();
        assert_eq!(disk.volumes.inventory().await.unwrap().len(), copies);
        disk.volumes.purge(&disk.volume, None).await.unwrap();
        assert_eq!(disk.trash_files(), 0);
    }
}

#[tokio::test]
async fn entry_of_an_older_release_keeps_its_identity_and_serves_no_earlier_deletion() {
    let disk = Disk::new().await;
    let live = disk.volumes.root.join("v");
    let mut moved = label::read(&live).unwrap().unwrap();
    moved.data.created = Timestamp(1);
    disk.volumes.set_label(&live, moved.clone()).await.unwrap();
    let trash = disk.volumes.area(TRASH_AREA).unwrap();
    fs::write(trash.join("v.note"), r#"{"version":1,"deletedAt":50,"bytes":7}"#).unwrap();
    fs::rename(&live, trash.join("v")).unwrap();
    assert_eq!(disk.recover(TrashSelector::Earlier(9, 11, Timestamp(40))).await, None);
    assert_eq!(disk.recover(TrashSelector::Earlier(19, 21, Timestamp(60))).await.unwrap(), "first");
    assert_eq!(label::read(&live).unwrap().unwrap().data, moved.data);
}

#[tokio::test]
async fn deletion_on_a_full_disk_is_reported_and_leaves_nothing_to_recover() {
    let disk = Disk::new().await;
    assert!(fs::write(disk.volumes.root.join("v/large"), vec![1; 16 << 20]).is_err());
    disk.delete(10).await;
    assert!(disk.volumes.trash().evictions().await[0].contains("almost full"));
    assert_eq!(disk.recover(TrashSelector::Last).await, None);
    assert!(disk.trash_files() == 0 && disk.volumes.spare_bytes().unwrap() > 0);
}

#[tokio::test]
async fn deletion_just_above_the_eviction_threshold_stays_for_an_hour() {
    let disk = Disk::new().await;
    disk.limit(u64::MAX);
    fs::write(disk.volumes.root.join("v/large"), vec![1; (16 << 20) - (300 << 10)]).unwrap();
    assert_eq!(disk.volumes.spare_bytes().unwrap(), 0);
    disk.delete(10).await;
    disk.volumes.release_old_trash(request().now + Duration::from_mins(59)).unwrap();
    assert_eq!(disk.rows(".trash/v"), "first");
    disk.volumes.release_old_trash(request().now + Duration::from_mins(61)).unwrap();
    assert_eq!(disk.trash_files(), 0);
}

#[tokio::test]
async fn trash_serves_a_later_deletion_only_if_the_volume_never_got_data() {
    let disk = Disk::new().await;
    disk.delete(10).await;
    disk.delete(20).await;
    disk.restore("lost", false).await.unwrap();
    fs::remove_dir_all(disk.volumes.root.join("v")).unwrap();
    disk.delete(30).await;
    assert_eq!(disk.recover(TrashSelector::Between(29, 31)).await, None);
    assert_eq!(disk.recover(TrashSelector::Between(19, 21)).await.unwrap(), "first");
}

#[tokio::test]
async fn replacement_keeps_the_old_data_or_needs_consent() {
    let disk = Disk::new().await;
    assert_eq!(disk.restore("second", false).await, Ok(Replacement::Trashed(5)));
    assert_eq!(disk.volumes.trash().bytes().unwrap(), 0, "no copy may take its space");
    assert_eq!(disk.recover(TrashSelector::Entry(5)).await.unwrap(), "first");
    disk.limit(1);
    disk.volumes.trash().expire(Timestamp(7)).unwrap();
    assert!(disk.volumes.trash().evictions().await[0].contains("shop/db"));
    assert!(disk.restore("third", false).await.unwrap_err().to_string().contains("--accept-data-loss"));
    assert_eq!(disk.rows("v"), "first");
    assert_eq!(disk.restore("third", true).await, Ok(Replacement::Lost));
    assert_eq!((disk.rows("v").as_str(), disk.trash_files()), ("third", 0));
    fs::remove_file(disk.volumes.root.join("v/rows")).unwrap();
    disk.limit(0);
    assert_eq!(disk.restore("fourth", false).await, Ok(Replacement::Nothing), "an empty volume has nothing to lose");
}

#[tokio::test]
async fn replacement_that_a_crash_interrupts_is_reverted_instead_of_expiring() {
    let disk = Disk::new().await;
    let note = TrashNote { cause: TrashCause::Replacing, ..TrashNote::default() };
    let entry = TrashEntry::create(disk.volumes.area(TRASH_AREA).unwrap().join("v~0"), note).unwrap();
    fs::rename(disk.volumes.root.join("v"), entry.base).unwrap();
    disk.volumes.trash().expire(Timestamp(0) + Duration::from_hours(2)).unwrap();
    assert_eq!((disk.rows("v").as_str(), disk.trash_files()), ("first", 0));
}

#[tokio::test]
async fn install_does_not_take_other_data_for_a_copy_that_has_vanished() {
    let disk = Disk::new().await;
    let staged = disk.stage("second").await;
    fs::remove_dir_all(&staged).unwrap();
    assert!(disk.volumes.install(&disk.volume, &staged).await.unwrap_err().to_string().contains("other data"));
    let has_data_from = async |origin: &str| disk.volumes.has_data_from(&disk.volume, origin).await.unwrap();
    assert!(has_data_from("backup:first").await && !has_data_from("move:1").await);

    // After a rollback, an older release installs a new copy and leaves both labels.
    let live = disk.volumes.root.join("v");
    fs::remove_dir_all(&live).unwrap();
    assert!(!has_data_from("backup:first").await);
    fs::create_dir(&live).unwrap();
    assert_eq!(disk.volumes.install(&disk.volume, &staged).await, Ok(false));
    assert!(has_data_from("move:1").await);
}

#[tokio::test]
async fn inventory_shows_one_identity_for_all_copies_of_the_data() {
    let disk = Disk::new().await;
    let snapshots = LocalSnapshots(disk.volumes.clone());
    let [clone, restored] =
        ["clone", "restored"].map(|name| NodeVolume { handle: name.to_owned(), ..disk.volume.clone() });
    snapshots.take("s", &disk.volume, Timestamp(1)).await.unwrap();
    snapshots.stage_clone(&disk.volume, &clone).await.unwrap();
    disk.volumes.install(&restored, &snapshots.stage_restore("s", &restored).await.unwrap()).await.unwrap();
    assert_eq!(snapshots.check_filled(&restored, "s").await, Ok(()));
    assert!(snapshots.check_filled(&restored, "another").await.is_err());
    disk.delete(10).await;
    let copies = disk.volumes.inventory().await.unwrap();
    let found: Vec<_> = copies.iter().map(|copy| (copy.place, copy.volume.as_str())).collect();
    assert_eq!(
        found,
        [
            (CopyPlace::Snapshot, "v"),
            (CopyPlace::Staged, "clone"),
            (CopyPlace::Trash, "v"),
            (CopyPlace::Live, "restored")
        ]
    );
    assert!(copies.iter().all(|copy| copy.data == copies[0].data));
}

#[tokio::test]
async fn deleted_snapshot_returns_from_the_trash_until_it_is_purged() {
    let disk = Disk::new().await;
    let snapshots = LocalSnapshots(Arc::clone(&disk.volumes));
    let taken = snapshots.take("s", &disk.volume, Timestamp(1)).await.unwrap();
    disk.restore("second", false).await.unwrap();
    // Each step is repeated, as after a crash before its report.
    for _ in 0..2 {
        snapshots.move_to_trash("s", request()).await.unwrap();
        assert_eq!(snapshots.find("s").await, Ok(None));
    }
    for _ in 0..2 {
        assert_eq!(snapshots.recover("s").await, Ok(Some(taken.clone())));
    }
    let staged = snapshots.stage_restore("s", &disk.volume).await.unwrap();
    assert_eq!(fs::read_to_string(staged.join("rows")).unwrap(), "first");

    snapshots.move_to_trash("s", request()).await.unwrap();
    disk.volumes.purge(&NodeVolume { handle: "s".to_owned(), ..disk.volume.clone() }, None).await.unwrap();
    assert_eq!(snapshots.recover("s").await, Ok(None));
}
