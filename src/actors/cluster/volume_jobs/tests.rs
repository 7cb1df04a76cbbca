//! Imports of a directory into a node's volumes, on a real file system.

use std::fs;
use std::path::PathBuf;

use serde_json::json;

use super::*;
use shoal_archive::{ImportOrigin, VolumeKey};
use shoal_procedure::copies::CopyPlace;
use shoal_runtime::volume::{CopySettings, TrashLimits};
use shoal_transfer::ImportPass;
use shoal_world::clock::SystemClock;

const ORIGINAL: &str = "original/file";
const INSTALLED: &str = "volumes/data/file";
const HAS_DATA: &str = "the volume already has data";

struct Rig {
    top: tempfile::TempDir,
    worker: VolumeWorker,
    cluster_level: u32,
    uid: &'static str,
    overwrite: bool,
    /// The client disconnects after these.
    requests: Vec<ImportMessage>,
}

impl Rig {
    /// The node's trash is disabled.
    fn new() -> Self {
        let top = tempfile::tempdir().unwrap();
        fs::create_dir(top.path().join("original")).unwrap();
        fs::write(top.path().join(ORIGINAL), "rows").unwrap();
        let local = Arc::new(LocalVolumes::new(top.path().join("volumes"), CopySettings::default()));
        let (holder, imports) = (CopyHolder::new(local.clone()), Semaphore::new(1));
        let worker = VolumeWorker { local, clock: Arc::new(SystemClock), turn: Mutex::default(), imports, holder };
        let requests = vec![ImportMessage::Start(ImportPass::Last), ImportMessage::Install];
        Self { top, worker, cluster_level: level::RETURNING_NODES, uid: "first", overwrite: false, requests }
    }

    /// Returns the error without its remedy, or an empty string.
    async fn import(&self) -> String {
        let csi = json!({ "driver": PROVISIONER, "volumeHandle": "data" });
        let object = json!({
            "apiVersion": "v1", "kind": "PersistentVolume", "metadata": { "name": "data", "uid": self.uid },
            "spec": { "capacity": { "storage": "1Mi" }, "csi": csi },
        });
        let job = ImportJob {
            volume: JobVolume { name: "data".into(), object: object.to_string().into(), key: VolumeKey::default() },
            claim: String::new(),
            overwrite: self.overwrite,
            origin: ImportOrigin::Directory(self.path("original").display().to_string()),
        };
        let (near, far) = tokio::io::duplex(1024);
        let node = async {
            let mut link = ImportLink::new(Box::new(far));
            run_import(Some(&self.worker), self.cluster_level, &job, &mut link).await
        };
        let client = async {
            let mut link = ImportLink::new(Box::new(near));
            link.receive().await?;
            for request in &self.requests {
                link.send_message(request).await?;
                link.receive().await?;
            }
            io::Result::Ok(())
        };
        let imported = Box::pin(futures::future::join(node, client)).await.0;
        assert_eq!(fs::read_dir(self.path("volumes/.staging")).map_or(0, Iterator::count), 0);
        let error = imported.err().map_or_default(|error| error.to_string());
        error.split(';').next().unwrap().to_owned()
    }

    fn path(&self, relative: &str) -> PathBuf {
        self.top.path().join(relative)
    }

    fn rows(&self) -> String {
        fs::read_to_string(self.path(INSTALLED)).unwrap()
    }
}

#[tokio::test]
async fn import_installs_only_a_finished_copy() {
    for (requests, expected) in [
        (vec![ImportMessage::Start(ImportPass::Last)], "the connection was closed"),
        (vec![ImportMessage::Start(ImportPass::Verify), ImportMessage::Install], "the copy is not finished"),
    ] {
        let rig = Rig { requests, ..Rig::new() };
        assert_eq!(rig.import().await, expected);
        assert!(!rig.path("volumes/data").exists());
    }
}

#[tokio::test]
async fn import_waits_for_the_feature_level() {
    let rig = Rig { cluster_level: level::RETURNING_NODES - 1, ..Rig::new() };
    assert_eq!(rig.import().await, "the cluster's upgrade is not finalized");
    assert!(!rig.path("volumes").exists());
}

#[tokio::test]
async fn repeated_import_replaces_only_its_own_unchanged_copy() {
    for (uid, changed, expected, rows) in [
        ("first", ORIGINAL, "", "more rows"),
        ("other", ORIGINAL, HAS_DATA, "rows"),
        ("first", INSTALLED, HAS_DATA, "more rows"),
        ("first", "volumes/data/added", HAS_DATA, "rows"),
    ] {
        let mut rig = Rig::new();
        assert_eq!(rig.import().await, "");
        rig.uid = uid;
        fs::write(rig.path(changed), "more rows").unwrap();
        assert_eq!(rig.import().await, expected, "{uid} {changed}");
        assert_eq!(rig.rows(), rows, "{uid} {changed}");
    }
}

#[tokio::test]
async fn import_overwrites_data_only_if_the_trash_keeps_it() {
    let rig = Rig { overwrite: true, ..Rig::new() };
    assert_eq!(rig.import().await, "");
    fs::write(rig.path(INSTALLED), "written here").unwrap();
    assert_eq!(rig.import().await, "the trash cannot keep the volume's data");
    rig.worker.local.trash().set_limits(TrashLimits { keep: Duration::from_hours(1), max_bytes: 1 << 20 });
    assert_eq!(rig.import().await, "");
    assert_eq!(rig.rows(), "rows");
    let copies = rig.worker.local.inventory().await.unwrap();
    let replaced = copies.iter().find(|copy| copy.place == CopyPlace::Replaced).unwrap();
    assert_eq!(fs::read_to_string(Path::new(&replaced.path).join("file")).unwrap(), "written here");
}

#[tokio::test]
async fn import_reads_only_directories_outside_the_volumes() {
    let rig = Rig::new();
    fs::create_dir_all(rig.path("volumes/data")).unwrap();
    for path in [rig.path(""), rig.path("volumes/data"), rig.path(ORIGINAL), PathBuf::from("relative")] {
        assert!(import::probe(&rig.worker.local, path.to_str().unwrap()).await.is_err(), "{}", path.display());
    }
}
