//! Archives in the forms that docker, podman and skopeo write.

use super::*;
use crate::image::source::spool;

type Builder = tar::Builder<Vec<u8>>;

fn digest(bytes: &[u8]) -> String {
    format_digest(ring::digest::digest(&SHA256, bytes))
}

fn add(builder: &mut Builder, path: &str, content: &[u8]) {
    let mut header = tar::Header::new_gnu();
    header.set_size(content.len() as u64);
    builder.append_data(&mut header, path, content).unwrap();
}

fn add_blob(builder: &mut Builder, content: &[u8]) -> Value {
    add(builder, &digest(content).replace("sha256:", BLOBS), content);
    json!({ "digest": digest(content) })
}

fn config(architecture: &str, layers: usize) -> Vec<u8> {
    let rootfs = json!({ "diff_ids": vec![digest(b"layer"); layers] });
    json!({ "os": "linux", "architecture": architecture, "rootfs": rootfs }).to_string().into_bytes()
}

fn compressed(content: &[u8]) -> Vec<u8> {
    zstd::encode_all(content, 1).unwrap()
}

fn read(mut bytes: &[u8]) -> io::Result<Vec<ArchivedImage>> {
    images(&TarIndex::new(spool(&mut bytes)?)?)
}

fn docker_archive() -> Vec<u8> {
    let mut builder = Builder::new(Vec::new());
    let manifest = json!([{ "Config": "c.json", "RepoTags": ["app:1"], "Layers": ["./a/l", "b/l", "z"] }]);
    add(&mut builder, "manifest.json", manifest.to_string().as_bytes());
    add(&mut builder, "c.json", &config("amd64", 3));
    let mut link = tar::Header::new_gnu();
    link.set_entry_type(tar::EntryType::Symlink);
    link.set_size(0);
    builder.append_link(&mut link, "b/l", "../a/l").unwrap();
    add(&mut builder, "z", &compressed(b"layer"));
    add(&mut builder, "a/l", b"layer");
    builder.into_inner().unwrap()
}

#[test]
fn a_docker_archive_gives_the_digests_of_plain_linked_and_compressed_layers() {
    for archive in [docker_archive(), compressed(&docker_archive())] {
        let image = read(&archive).unwrap().remove(0);
        let digests: Vec<_> = image.layers.iter().map(|layer| layer.digest.clone()).collect();
        assert_eq!(digests, [digest(b"layer"), digest(b"layer"), digest(&compressed(b"layer"))]);
        assert_eq!(image.names, ["app:1"]);
        assert!(image.manifest().contains(&digest(&config("amd64", 3))));
    }
}

#[test]
fn an_archive_that_lacks_any_content_is_refused() {
    let archive = docker_archive();
    let last = archive.iter().rposition(|byte| *byte != 0).unwrap();
    for length in (0..last).step_by(64).chain([last]) {
        let message = read(&archive[..length]).unwrap_err().to_string();
        assert!(["truncated", "missing", "empty"].iter().any(|word| message.contains(word)), "{length}: {message}");
    }
}

#[test]
fn an_oci_index_gives_its_complete_platforms_and_is_verified() {
    let mut builder = Builder::new(Vec::new());
    let layer = add_blob(&mut builder, &compressed(b"layer"));
    let mut manifests = vec![json!({ "digest": digest(b"never downloaded") })];
    for (os, architecture) in [("linux", "arm64"), ("linux", "amd64"), ("unknown", "unknown")] {
        let manifest = json!({ "config": add_blob(&mut builder, &config(architecture, 1)), "layers": [layer] });
        let mut descriptor = add_blob(&mut builder, manifest.to_string().as_bytes());
        descriptor["platform"] = json!({ "os": os });
        manifests.push(descriptor);
    }
    let mut index = add_blob(&mut builder, json!({ "manifests": manifests }).to_string().as_bytes());
    index["annotations"] = json!({ "io.containerd.image.name": "app:1" });
    add(&mut builder, "index.json", json!({ "manifests": [index] }).to_string().as_bytes());
    add(&mut builder, "manifest.json", br#"[{"Config": "never-downloaded", "RepoTags": ["app:1"]}]"#);
    let mut archive = builder.into_inner().unwrap();

    let found = read(&archive).unwrap();
    let described: Vec<_> = found.iter().map(|image| format!("{} {}", image.names.concat(), image.platform)).collect();
    assert_eq!(described, ["app:1 linux/arm64", "app:1 linux/amd64"]);

    let position = archive.windows(5).position(|window| window == b"arm64").unwrap();
    archive[position] = b'x';
    assert!(read(&archive).unwrap_err().to_string().contains("does not match the digest"));
}

#[test]
fn an_artifact_without_a_root_filesystem_is_refused() {
    let mut builder = Builder::new(Vec::new());
    add(&mut builder, "manifest.json", br#"[{"Config": "c.json"}]"#);
    add(&mut builder, "c.json", b"{}");
    assert!(read(&builder.into_inner().unwrap()).unwrap_err().to_string().contains("not a container image"));
}
