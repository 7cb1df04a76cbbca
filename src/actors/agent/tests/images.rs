//! The image folder, uploads and pruning. The simulated runtime names an imported image after its file.

use std::fs;
use std::path::Path;

use bytes::Bytes;
use serde_json::json;

use super::{Bench, key, pod};
use crate::agent::images::folder::{self, FolderLoader};
use crate::agent::images::{NodeImages, upload};
use shoal_api::handlers::image_upload::{UploadState, UploadStep};
use shoal_runtime::volume::DiskSpace;

fn open(bench: &Bench, data: &Path, archives: &[&str]) -> (NodeImages, FolderLoader) {
    fs::create_dir_all(data.join("images/nested")).unwrap();
    archives.iter().for_each(|name| fs::write(data.join("images").join(name), "content").unwrap());
    let node = NodeImages::new(bench.parts.image_services());
    folder::open(&node, data);
    (node.clone(), FolderLoader::new(node, data))
}

async fn present<'a>(bench: &Bench, names: &[&'a str]) -> Vec<&'a str> {
    let mut found = Vec::new();
    for name in names {
        found.extend(bench.parts.runtime.image(name).await.unwrap().map(|_| *name));
    }
    found
}

#[tokio::test(start_paused = true)]
async fn a_bad_archive_is_reported_once_and_the_others_are_loaded() {
    let (mut bench, data) = (Bench::start().await, tempfile::tempdir().unwrap());
    let files = ["A B.tar", "app.tar", "nested/db.tgz", "list.txt", "notes.md", ".partial.tar"];
    let (_, mut loader) = open(&bench, data.path(), &files);
    for _ in 0..2 {
        loader.scan().await.unwrap();
        loader.report_failures().await;
    }
    assert_eq!(present(&bench, &["app", "db", "list", "notes"]).await, ["app", "db"]);
    let events: Vec<_> =
        bench.api.events().into_iter().filter(|event| event.contains("FailedLoadImageArchive")).collect();
    assert!(events.len() == 2 && events[0].contains("A B.tar") && events[1].contains("unsupported"), "{events:?}");
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn an_archive_is_loaded_again_only_after_a_change_or_at_a_start_without_its_image() {
    let (mut bench, data) = (Bench::start().await, tempfile::tempdir().unwrap());
    let (_, mut loader) = open(&bench, data.path(), &["app.tar"]);
    loader.scan().await.unwrap();
    bench.parts.runtime.remove_image("app").await.unwrap();
    loader.scan().await.unwrap();
    assert!(present(&bench, &["app"]).await.is_empty(), "the archive is unchanged");
    fs::write(data.path().join("images/app.tar"), "longer content").unwrap();
    loader.scan().await.unwrap();
    assert!(present(&bench, &["app"]).await.is_empty(), "it may still be being copied");
    loader.scan().await.unwrap();
    bench.parts.runtime.remove_image("app").await.unwrap();
    open(&bench, data.path(), &[]).1.scan().await.unwrap();
    assert_eq!(present(&bench, &["app"]).await, ["app"]);
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn only_pods_that_lack_their_image_wait_for_the_loader() {
    let (mut bench, data) = (Bench::start().await, tempfile::tempdir().unwrap());
    let (_, mut loader) = open(&bench, data.path(), &["missing-online.tar"]);
    let pods = [
        ("never", "missing-online", "Never"),
        ("offline", "missing-online", "IfNotPresent"),
        ("online", "web", "IfNotPresent"),
    ];
    for (name, image, policy) in pods {
        bench.api.put(key(name), pod(name, json!({ "image": image, "imagePullPolicy": policy }), json!({})));
    }
    bench.pass(60).await;
    assert_eq!(bench.running(), 1);
    assert_eq!(bench.line("offline"), "Pending ready=False restarts=0 ContainerCreating");
    loader.scan().await.unwrap();
    bench.pass(1).await;
    assert_eq!(bench.running(), 3);
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn garbage_collection_keeps_imported_images_after_their_archive_is_deleted() {
    let (mut bench, data) = (Bench::start().await, tempfile::tempdir().unwrap());
    let (node, mut loader) = open(&bench, data.path(), &["app.tar"]);
    loader.scan().await.unwrap();
    fs::remove_file(data.path().join("images/app.tar")).unwrap();
    open(&bench, data.path(), &[]).1.scan().await.unwrap();
    node.pull("pulled").await.unwrap();
    bench.volumes.set_disk(DiskSpace { bytes: 100, free_bytes: 1, ..DiskSpace::default() });
    bench.pass(600).await;
    assert_eq!(present(&bench, &["app", "pulled"]).await, ["app"]);
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn an_imported_image_stays_usable_after_a_pull_with_credentials() {
    let (mut bench, data) = (Bench::start().await, tempfile::tempdir().unwrap());
    let (node, _) = open(&bench, data.path(), &[]);
    let imported = node.import(Path::new("app.tar")).await.unwrap();
    let auth = shoal_runtime::PullAuth { username: "user".into(), password: "pass".into() };
    let pulled = bench.parts.puller.pull("app", &[auth]).await.unwrap();
    assert_eq!(pulled.id, imported[0].id);
    assert!(bench.parts.puller.may_use(&pulled, &[]));
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn prune_keeps_images_of_pods_and_of_the_folder() {
    let (mut bench, data) = (Bench::start().await, tempfile::tempdir().unwrap());
    let (node, mut loader) = open(&bench, data.path(), &["folder.tar"]);
    loader.scan().await.unwrap();
    node.import(Path::new("imported.tar")).await.unwrap();
    for name in ["unused", "pending", "elsewhere"] {
        node.pull(name).await.unwrap();
    }
    let blocked = json!({ "initContainers": [{ "name": "init", "image": "missing" }] });
    bench.api.put(key("pending"), pod("pending", json!({ "image": "pending" }), blocked));
    bench.api.put(key("running"), pod("running", json!({ "image": "running" }), json!({})));
    bench.api.put(key("n1"), pod("n1", json!({ "image": "elsewhere" }), json!({ "nodeName": "n2" })));
    bench.pass(5).await;
    let all = ["shoal.local/toolbox", "folder", "running", "pending", "imported", "unused", "elsewhere"];
    assert_eq!(node.prune(true, true).await.unwrap().removed.len(), 3);
    assert_eq!(present(&bench, &all).await, all);
    assert_eq!(node.prune(false, false).await.unwrap().kept_imported, 1);
    assert_eq!(present(&bench, &all).await, all[..5]);
    node.prune(true, false).await.unwrap();
    assert_eq!(present(&bench, &all).await, all[..4]);
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn an_upload_is_imported_only_when_complete() {
    let (mut bench, data) = (Bench::start().await, tempfile::tempdir().unwrap());
    open(&bench, data.path(), &[]);
    let step = async |step, chunk: &'static str| {
        upload::perform(&bench.parts.image_services(), step, Bytes::from(chunk)).await
    };
    let UploadState::Receiving { id } = step(UploadStep::Begin { size_bytes: 4 }, "").await.unwrap() else { panic!() };
    step(UploadStep::Write { id, offset: 0 }, "ab").await.unwrap();
    for (bad, chunk) in [
        (UploadStep::Write { id, offset: 3 }, "d"),
        (UploadStep::Write { id, offset: 2 }, "cde"),
        (UploadStep::Import { id }, ""),
    ] {
        assert!(step(bad, chunk).await.unwrap_err().message.ends_with("received 2 of 4 bytes"), "{bad:?}");
    }
    for _ in 0..2 {
        step(UploadStep::Write { id, offset: 2 }, "cd").await.unwrap();
    }
    let file = data.path().join(format!("image-uploads/{id}"));
    assert_eq!(fs::read_to_string(&file).unwrap(), "abcd");
    assert!(
        matches!(step(UploadStep::Import { id }, "").await, Ok(UploadState::Imported { images }) if images.len() == 1)
    );
    step(UploadStep::Discard { id }, "").await.unwrap();
    assert!(!file.exists());
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn uploads_are_limited_by_count_idle_time_and_disk_space() {
    let (mut bench, data) = (Bench::start().await, tempfile::tempdir().unwrap());
    open(&bench, data.path(), &[]);
    let begin = async |size_bytes| {
        upload::perform(&bench.parts.image_services(), UploadStep::Begin { size_bytes }, Bytes::new()).await
    };
    bench.volumes.set_disk(DiskSpace { bytes: 100, free_bytes: 50, ..DiskSpace::default() });
    assert!(begin(16).await.unwrap_err().message.starts_with("not enough disk space"));
    for _ in 0..4 {
        begin(15).await.unwrap();
    }
    assert!(begin(1).await.unwrap_err().message.starts_with("4 uploads are in progress"));
    bench.pass(121).await;
    begin(1).await.unwrap();
    assert_eq!(fs::read_dir(data.path().join("image-uploads")).unwrap().count(), 1);
    bench.halt().await;
}
