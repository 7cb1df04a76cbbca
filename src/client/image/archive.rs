//! Finds the images in a Docker or OCI archive, and writes their OCI manifests.
//!
//! A layer is hashed here only if the archive does not state its digest. The server verifies each one that it receives.

pub mod index;

use std::io;

use ring::digest::{Context, SHA256};
use serde_json::{Value, json};

use self::index::{Extent, TarIndex};
use crate::client::resources::{items, text};

const MAX_DOCUMENT_BYTES: u64 = 4 << 20;
/// Maximum number of manifests and indexes. It also ends a cycle of indexes.
const MAX_MANIFESTS: usize = 256;
const BLOBS: &str = "blobs/sha256/";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Compression {
    None,
    Gzip,
    Zstd,
}

impl Compression {
    pub const MAGIC_BYTES: u64 = 4;

    pub fn of(magic: &[u8]) -> Self {
        match magic {
            [0x1f, 0x8b, ..] => Self::Gzip,
            [0x28, 0xb5, 0x2f, 0xfd, ..] => Self::Zstd,
            _ => Self::None,
        }
    }

    fn media_type(self) -> &'static str {
        match self {
            Self::None => "application/vnd.oci.image.layer.v1.tar",
            Self::Gzip => "application/vnd.oci.image.layer.v1.tar+gzip",
            Self::Zstd => "application/vnd.oci.image.layer.v1.tar+zstd",
        }
    }
}

#[derive(Debug)]
pub(super) struct ArchivedLayer {
    pub digest: String,
    pub extent: Extent,
    compression: Compression,
}

/// An image for one platform.
#[derive(Debug, Default)]
pub(super) struct ArchivedImage {
    pub names: Vec<String>,
    /// Such as `linux/arm/v7`.
    pub platform: String,
    pub config: String,
    pub config_digest: String,
    pub layers: Vec<ArchivedLayer>,
}

impl ArchivedImage {
    /// The same configuration and layers give the same text, and thus the same digest.
    pub fn manifest(&self) -> String {
        let descriptor =
            |kind: &str, digest: &str, size: u64| json!({ "mediaType": kind, "digest": digest, "size": size });
        let layers = self
            .layers
            .iter()
            .map(|layer| descriptor(layer.compression.media_type(), &layer.digest, layer.extent.size));
        let config =
            descriptor("application/vnd.oci.image.config.v1+json", &self.config_digest, self.config.len() as u64);
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "config": config,
            "layers": layers.collect::<Value>(),
        });
        manifest.to_string()
    }
}

/// Returns at least one image. Docker writes both formats, and lists further platforms only in the OCI index.
pub(super) fn images(archive: &TarIndex) -> io::Result<Vec<ArchivedImage>> {
    let has_index = archive.find("index.json").is_ok();
    let found = if archive.find("manifest.json").is_ok() {
        let (mut listed, mut others) = match docker_images(archive) {
            // containerd lists the preferred platform even if it has only its manifest.
            Err(error) if error.kind() == io::ErrorKind::NotFound && has_index => (Vec::new(), oci_images(archive)?),
            result => (result?, oci_images(archive).unwrap_or_default()),
        };
        others.retain(|other| listed.iter().all(|image| image.config_digest != other.config_digest));
        listed.append(&mut others);
        listed
    } else if has_index {
        oci_images(archive)?
    } else {
        return Err(io::Error::other(
            "it has no manifest.json and no index.json: it is truncated, or not an image archive",
        ));
    };
    if found.is_empty() { Err(io::Error::other("the archive contains no image")) } else { Ok(found) }
}

fn docker_images(archive: &TarIndex) -> io::Result<Vec<ArchivedImage>> {
    let (_, manifest) = document(archive, "manifest.json")?;
    let entries = manifest.as_array().filter(|entries| entries.len() <= MAX_MANIFESTS);
    let entries =
        entries.ok_or_else(|| io::Error::other(format!("manifest.json must list at most {MAX_MANIFESTS} images")))?;
    let strings = |entry: &Value, key| items(entry, key).iter().map(|item| text(item, "")).collect::<Vec<_>>();
    let read = |entry| image(archive, strings(entry, "RepoTags"), &text(entry, "/Config"), &strings(entry, "Layers"));
    entries.iter().map(read).collect()
}

fn oci_images(archive: &TarIndex) -> io::Result<Vec<ArchivedImage>> {
    let path_of = |descriptor: &Value| format!("blobs/{}", text(descriptor, "/digest").replacen(':', "/", 1));
    let mut pending = vec![("index.json".to_owned(), None::<String>)];
    let (mut found, mut first_missing, mut listed) = (Vec::new(), None, 0);
    while let Some((path, name)) = pending.pop() {
        let read = document(archive, &path).and_then(|(_, manifest)| {
            if let Some(config) = manifest.get("config") {
                let layers: Vec<String> = items(&manifest, "layers").iter().map(path_of).collect();
                found.push(image(archive, name.iter().cloned().collect(), &path_of(config), &layers)?);
            }
            for entry in items(&manifest, "manifests").iter().rev().filter(|entry| !is_attestation(entry)) {
                listed += 1;
                if listed > MAX_MANIFESTS {
                    return Err(io::Error::other(format!("the archive lists more than {MAX_MANIFESTS} manifests")));
                }
                pending.push((path_of(entry), name.clone().or_else(|| name_in_index(entry))));
            }
            Ok(())
        });
        match read {
            // An index may list platforms whose blobs were never downloaded.
            Err(error) if error.kind() == io::ErrorKind::NotFound => first_missing = first_missing.or(Some(error)),
            other => other?,
        }
    }
    first_missing.filter(|_| found.is_empty()).map_or(Ok(found), Err)
}

fn is_attestation(descriptor: &Value) -> bool {
    text(descriptor, "/platform/os") == "unknown"
        || !text(descriptor, "/annotations/io.containerd.manifest.subject").is_empty()
}

/// Some tools put only a tag into the OCI annotation.
fn name_in_index(descriptor: &Value) -> Option<String> {
    let keys = ["/annotations/io.containerd.image.name", "/annotations/org.opencontainers.image.ref.name"];
    keys.into_iter().map(|key| text(descriptor, key)).find(|name| name.contains([':', '/']))
}

fn image(archive: &TarIndex, names: Vec<String>, config_path: &str, paths: &[String]) -> io::Result<ArchivedImage> {
    let (config, parsed) = document(archive, config_path)?;
    let not_an_image = || io::Error::other(format!("{config_path} has no rootfs, so this is not a container image"));
    let diff_ids = items(parsed.get("rootfs").ok_or_else(not_an_image)?, "diff_ids");
    if diff_ids.len() != paths.len() {
        let (expected, found) = (diff_ids.len(), paths.len());
        return Err(io::Error::other(format!("{config_path} names {expected} layers, but the manifest has {found}")));
    }
    let mut layers = Vec::new();
    for (path, diff_id) in paths.iter().zip(diff_ids) {
        let extent = archive.find(path)?;
        let compression = Compression::of(&archive.read(extent.prefix(Compression::MAGIC_BYTES))?);
        let digest = match path.strip_prefix(BLOBS) {
            _ if compression == Compression::None => text(diff_id, ""),
            Some(hex) => format!("sha256:{hex}"),
            None => hash(archive, extent)?,
        };
        layers.push(ArchivedLayer { digest, extent, compression });
    }
    let platform = ["/os", "/architecture", "/variant"].map(|key| text(&parsed, key)).join("/");
    let config_digest = hash(archive, archive.find(config_path)?)?;
    Ok(ArchivedImage { names, platform: platform.trim_matches('/').to_owned(), config, config_digest, layers })
}

/// Reads a JSON file, and verifies it if its name is a digest.
fn document(archive: &TarIndex, path: &str) -> io::Result<(String, Value)> {
    let invalid = |reason: String| io::Error::other(format!("{path}: {reason}"));
    let extent = archive.find(path)?;
    if extent.size > MAX_DOCUMENT_BYTES {
        return Err(invalid(format!("larger than {MAX_DOCUMENT_BYTES} bytes")));
    }
    let stem = path.trim_start_matches(BLOBS).trim_end_matches(".json");
    if stem.len() == 64 && stem.bytes().all(|byte| byte.is_ascii_hexdigit()) && !hash(archive, extent)?.ends_with(stem)
    {
        return Err(invalid("the content does not match the digest; export the image again".to_owned()));
    }
    let content = String::from_utf8(archive.read(extent)?).map_err(|error| invalid(error.to_string()))?;
    let parsed = shoal_model::json_text::read(content.as_bytes()).map_err(|error| invalid(error.to_string()))?;
    Ok((content, parsed))
}

fn hash(archive: &TarIndex, extent: Extent) -> io::Result<String> {
    let mut context = Context::new(&SHA256);
    for chunk in extent.chunks() {
        context.update(&archive.read(chunk)?);
    }
    Ok(format_digest(context.finish()))
}

fn format_digest(digest: ring::digest::Digest) -> String {
    format!("sha256:{}", digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect::<String>())
}

#[cfg(test)]
mod tests;
