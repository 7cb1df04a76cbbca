//! The migration of a store in the format of commit 6565fc9.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use serde_json::{Map, Value, json};

use super::{Bed, id, tar};
use crate::images::digest::Digest;
use crate::images::store::ImageStore;

fn diff_id(text: &str) -> String {
    id(&tar(text)).to_string()
}

fn old_layer(root: &Path, text: &str) -> PathBuf {
    root.join("layers").join(&id(&tar(text)).0.hex()[..32])
}

/// Each layer has one file with its text. Each image is named `a.local/NAME:1`.
fn write_store(root: &Path, layers: &[&str], images: &[(&str, Vec<String>)]) {
    for text in layers {
        let directory = old_layer(root, text);
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join("file"), text).unwrap();
        fs::write(directory.with_extension("size"), text.len().to_string()).unwrap();
    }
    let entry = |(name, layers): &(&str, Vec<String>)| {
        let id = Digest::of(name.as_bytes()).to_string();
        let config = json!({
            "Env": null, "Entrypoint": null, "Cmd": ["sh"], "WorkingDir": null, "User": "7", "StopSignal": null,
        });
        let record = json!({
            "id": id, "references": [format!("a.local/{name}:1")], "digests": [], "layers": layers, "size_bytes": 7,
            "config": config,
        });
        (id, record)
    };
    let images: Map<String, Value> = images.iter().map(entry).collect();
    fs::write(root.join("index.json"), json!({ "images": images }).to_string()).unwrap();
}

/// The text of each layer, topmost first.
fn texts(store: &ImageStore, name: &str) -> Option<Vec<String>> {
    let (directory, names) = store.layers(&store.find(&format!("a.local/{name}:1"))?).unwrap();
    Some(names.iter().filter_map(|name| fs::read_to_string(directory.join(name).join("file")).ok()).collect())
}

#[test]
fn first_release_images_are_migrated_even_after_an_interruption() {
    for is_interrupted in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let images = [("app", vec![diff_id("base"), diff_id("top")]), ("base", vec![diff_id("base")])];
        write_store(root, &["base", "top"], &images);
        let inode = fs::metadata(old_layer(root, "base")).unwrap().ino();
        let moved = root.join("sha256").join(id(&tar("base")).0.hex());
        if is_interrupted {
            fs::create_dir(root.join("sha256")).unwrap();
            fs::rename(old_layer(root, "base"), &moved).unwrap();
        }

        for _ in 0..2 {
            let store = ImageStore::open(root).unwrap();
            assert_eq!(texts(&store, "app").unwrap(), ["top", "base"]);
            assert_eq!(store.find("a.local/app:1").unwrap().image().user, "7");
            assert_eq!(fs::metadata(&moved).unwrap().ino(), inode, "running containers have this directory mounted");
        }
        ImageStore::open(root).unwrap().remove("a.local/app:1").unwrap();
        let store = ImageStore::open(root).unwrap();
        assert_eq!((texts(&store, "app"), texts(&store, "base")), (None, Some(vec!["base".to_owned()])));
    }
}

#[test]
fn first_release_images_with_forged_or_missing_layers_are_omitted() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let forged = format!("{}{}", &diff_id("secret")[..39], "0".repeat(32));
    let images = [
        ("good", vec![diff_id("good")]),
        ("owner", vec![diff_id("secret")]),
        ("forged", vec![forged]),
        ("path", vec!["sha256:../..".to_owned()]),
        ("partial", vec![diff_id("good"), diff_id("missing")]),
    ];
    write_store(root, &["good", "secret"], &images);

    let store = ImageStore::open(root).unwrap();
    assert_eq!(store.images().len(), 1);
    assert_eq!(texts(&store, "good").unwrap(), ["good"]);
    assert!(old_layer(root, "secret").join("file").exists(), "a running container may use it");
}

#[test]
fn first_release_images_do_not_take_the_name_of_a_newer_image() {
    let Bed { directory, store } = {
        let bed = super::bed();
        bed.import(&[diff_id("new")], &[&tar("new")]).unwrap();
        bed
    };
    drop(store);
    let root = directory.path().join("images");
    write_store(&root, &["old"], &[("b", vec![diff_id("old")])]);

    let store = ImageStore::open(&root).unwrap();
    assert_eq!(store.images().iter().map(|image| image.references.len()).sum::<usize>(), 1);
    assert_eq!((store.images().len(), texts(&store, "b").unwrap()), (2, vec!["new".to_owned()]));
}
