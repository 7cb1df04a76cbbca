//! What gets into the store, under which names, and who may use it.

mod first_release;
mod rootfs;

use serde_json::json;

use super::*;

struct Bed {
    directory: tempfile::TempDir,
    store: ImageStore,
}

fn bed() -> Bed {
    let directory = tempfile::tempdir().unwrap();
    let store = ImageStore::open(&directory.path().join("images")).unwrap();
    Bed { directory, store }
}

/// A layer with one file.
fn tar(text: &str) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    (header.set_size(text.len() as u64), header.set_mode(0o644), header.set_uid(0), header.set_gid(0));
    header.set_mtime(0);
    builder.append_data(&mut header, "file", text.as_bytes()).unwrap();
    builder.into_inner().unwrap()
}

fn id(layer: &[u8]) -> LayerId {
    LayerId(Digest::of(layer))
}

/// The store's entries for one layer, and for the image that uses it.
fn entries(layer: &[u8], image: Option<&ImageRecord>) -> Vec<String> {
    let hex = id(layer).0.hex();
    let mut names = vec![format!("{hex}.json"), hex];
    names.extend(image.map(|record| format!("{}.top", record.id.hex())));
    names.sort();
    names
}

impl Bed {
    /// Writes a Docker archive of one image and takes it in.
    fn import(&self, diff_ids: &[String], layers: &[&[u8]]) -> Result<Vec<ImageRecord>, Error> {
        let path = self.directory.path().join("image.tar");
        let mut archive = tar::Builder::new(fs::File::create(&path).unwrap());
        let mut put = |name: &str, bytes: &[u8]| {
            let mut header = tar::Header::new_gnu();
            (header.set_size(bytes.len() as u64), header.set_mode(0o644));
            archive.append_data(&mut header, name, bytes).unwrap();
        };
        let names: Vec<_> = (0..layers.len()).map(|number| format!("{number}.tar")).collect();
        layers.iter().zip(&names).for_each(|(layer, name)| put(name, layer));
        put("config.json", json!({ "rootfs": { "diff_ids": diff_ids } }).to_string().as_bytes());
        let manifest = json!([{ "Config": "config.json", "RepoTags": ["a.local/b:1"], "Layers": names }]);
        put("manifest.json", manifest.to_string().as_bytes());
        archive.finish().unwrap();
        self.store.import(&path)
    }

    /// Everything below the store, apart from its empty directories.
    fn files(&self) -> Vec<String> {
        let root = self.directory.path().join("images");
        let names = |name: &str| fs::read_dir(root.join(name)).unwrap().map(|e| e.unwrap().file_name());
        let mut all: Vec<_> = names(LAYERS).chain(names("temporary")).map(|name| name.into_string().unwrap()).collect();
        all.sort();
        all
    }
}

#[test]
fn an_image_that_names_something_else_as_its_layer_is_refused_and_leaves_nothing() {
    let bed = bed();
    fs::create_dir_all(bed.directory.path().join("pki")).unwrap();
    let layer = tar("x");
    let whole = Digest::of(&layer).to_string();
    let wrong = ["..", "../../../pki", "../../pki", "", ".", "a/b", &whole[..whole.len() - 1], &format!("{whole}0")];
    for name in wrong.into_iter().map(str::to_owned).chain([whole.to_uppercase()]) {
        let error = bed.import(&[name.clone()], &[&layer]).unwrap_err().to_string();
        assert!(error.contains("is not a digest"), "{name}: {error}");
        assert_eq!((bed.files(), bed.store.images()), (vec![], vec![]), "{name}");
    }
    let record = bed.import(&[whole], &[&layer]).unwrap().remove(0);
    assert_eq!(bed.files(), entries(&layer, Some(&record)), "its whole digest is the name");
    let (layers, names) = bed.store.layers(&record).unwrap();
    assert_eq!(fs::read_to_string(layers.join(&names[0]).join("file")).unwrap(), "x");
}

#[test]
fn naming_somebody_elses_layer_gives_nothing() {
    let bed = bed();
    let (private, own) = (tar("secret"), tar("mine"));
    let named = id(&private).to_string();
    bed.import(&[named.clone()], &[&private]).unwrap();
    let error = bed.import(&[named], &[&own]).unwrap_err().to_string();
    assert!(error.contains("but the content is sha256:"), "{error}");
    assert_eq!(bed.store.images().len(), 1);
    assert!(bed.store.delivered(id(&private), Origin { registry: "r", archive: Digest::of(&private) }).is_none());
}

#[test]
fn a_layer_is_known_by_what_a_registry_delivered() {
    let bed = bed();
    let layer = tar("x");
    let archive = Digest::of(b"compressed");
    let origin = Origin { registry: "one:5000", archive };
    let held = bed.store.hold(id(&layer), layer.as_slice(), Some(origin)).unwrap();
    assert!(bed.store.delivered(id(&layer), origin).is_some());
    for other in [Origin { registry: "two:5000", archive }, Origin { archive: Digest::of(b"other"), ..origin }] {
        assert!(bed.store.delivered(id(&layer), other).is_none(), "{other:?}");
    }
    assert!(bed.store.delivered(id(b"unknown"), origin).is_none());
    // While it is held it stays, although no image has it.
    bed.import(&[id(&tar("y")).to_string()], &[&tar("y")]).unwrap();
    bed.store.remove("a.local/b:1").unwrap();
    assert_eq!(bed.files(), entries(&layer, None));
    drop(held);
    bed.import(&[id(&tar("y")).to_string()], &[&tar("y")]).unwrap();
    bed.store.remove("a.local/b:1").unwrap();
    assert!(bed.files().is_empty());
}

#[test]
fn what_is_on_disk_is_found_again_and_what_is_not_is_forgotten() {
    let Bed { directory, store } = bed();
    let bed = Bed { store, directory };
    let layer = tar("x");
    let record = bed.import(&[id(&layer).to_string()], &[&layer]).unwrap().remove(0);
    let root = bed.directory.path().join("images");
    fs::create_dir(root.join(LAYERS).join("left-over")).unwrap();
    let store = ImageStore::open(&root).unwrap();
    assert_eq!(store.find("a.local/b:1"), Some(record.clone()));
    assert_eq!(store.find(&record.id.to_string()), Some(record.clone()));
    assert_eq!(bed.files(), entries(&layer, Some(&record)));
    fs::remove_dir_all(root.join(LAYERS).join(id(&layer).0.hex())).unwrap();
    assert_eq!(ImageStore::open(&root).unwrap().find("a.local/b:1"), None, "it can be fetched again");
}

#[test]
fn remedy_for_a_truncated_index_keeps_the_layers_of_containers() {
    let mut bed = bed();
    let layer = tar("x");
    let record = bed.import(&[id(&layer).to_string()], &[&layer]).unwrap().remove(0);
    let root = bed.directory.path().join("images");
    fs::write(root.join(INDEX), "{").unwrap();
    let message = ImageStore::open(&root).err().unwrap().to_string();
    assert!(message.contains(root.join(INDEX).to_str().unwrap()) && message.contains("Remove that file"), "{message}");
    fs::remove_file(root.join(INDEX)).unwrap();
    for _restart in 0..2 {
        bed.store = ImageStore::open_in_use(&root, &[record.id.to_string()]).unwrap();
        bed.import(&[id(&tar("y")).to_string()], &[&tar("y")]).unwrap();
        bed.store.remove("a.local/b:1").unwrap();
        assert_eq!(bed.files(), entries(&layer, Some(&record)));
    }
    ImageStore::open(&root).unwrap();
    assert!(bed.files().is_empty(), "no container uses them any more");
}

#[test]
fn truncated_layer_record_is_rebuilt_for_the_next_image() {
    let bed = bed();
    let (base, top) = (tar("x"), tar("y"));
    bed.import(&[id(&base).to_string()], &[&base]).unwrap();
    fs::write(bed.store.root.join(LAYERS).join(format!("{}.json", id(&base).0.hex())), "{").unwrap();
    assert!(bed.store.is_damaged(id(&base)));
    bed.import(&[id(&base).to_string(), id(&top).to_string()], &[&base, &top]).unwrap();
    assert!(!bed.store.is_damaged(id(&base)));
}

/// A copy of a mounted loop file has what has reached the device, as a disk has after a loss of power.
#[test]
fn an_image_that_was_imported_is_whole_after_a_loss_of_power() {
    let outer = tempfile::tempdir().unwrap();
    let shell = |script: &str| {
        let status = std::process::Command::new("sh").args(["-ec", script]).current_dir(&outer).status();
        assert!(status.unwrap().success(), "{script}");
    };
    let test = || {
        // Mounts and loop devices go with this thread.
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
        shell("mount --make-rprivate /; mkdir before after; mkfs.ext4 -q disk 8M; mount -o loop disk before");
        let bed = Bed { store: ImageStore::open(&outer.path().join("before")).unwrap(), ..bed() };
        let layer = tar("content");
        bed.import(&[id(&layer).0.to_string()], &[&layer]).unwrap();
        shell("cp disk copy; mount -o loop copy after");
        let store = ImageStore::open(&outer.path().join("after")).unwrap();
        let (layers, names) = store.layers(&store.find("a.local/b:1").unwrap()).unwrap();
        assert_eq!(fs::read_to_string(layers.join(&names[0]).join("file")).unwrap(), "content");
    };
    std::thread::scope(|scope| scope.spawn(test).join().unwrap());
}
