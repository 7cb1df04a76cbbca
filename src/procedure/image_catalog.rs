//! The pushed images of one namespace: their names, tags, blobs and holders. See `docs/internals/pushed-images.md`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use shoal_model::Timestamp;

/// The resource of the catalogs in the store. The API does not serve it, and no CRD has a name without a dot.
pub const RESOURCE: &str = "pushed-images";
/// The start of the reference of every pushed image.
pub const PREFIX: &str = "shoal.local/";
/// The number of nodes that hold each image, if the cluster has as many.
pub const COPIES: usize = 2;
/// In [`ImageCatalog::sharing`], every namespace.
pub const ALL_NAMESPACES: &str = "*";
/// The path that lists the images of all namespaces.
pub const LIST_PATH: &str = "/shoal/v1/pushed-images";

/// All pushed images of a namespace. It is one record, so that one transaction checks the limit and moves a tag.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageCatalog {
    pub owner: ImageOwner,
    /// At most one for each name and manifest.
    pub images: Vec<PushedImage>,
    /// By image name, the other namespaces that may run it.
    pub sharing: BTreeMap<String, Vec<String>>,
}

/// A namespace. The UID keeps its images from a later namespace of the same name.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ImageOwner {
    pub namespace: String,
    pub uid: String,
}

/// One manifest under one name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushedImage {
    /// Without the prefix, the namespace and a tag.
    pub name: String,
    pub tags: Vec<String>,
    pub manifest: BlobRef,
    pub config: BlobRef,
    /// Lowest first.
    pub layers: Vec<BlobRef>,
    pub architecture: String,
    pub pushed: Timestamp,
    /// Since when `tags` is empty. The image remains until the collection finds that nothing needs it.
    pub untagged: Option<Timestamp>,
    /// The nodes that hold all its blobs.
    pub nodes: Vec<String>,
}

/// A manifest, a configuration or a layer archive.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BlobRef {
    /// `sha256:HEX`.
    pub digest: String,
    /// In bytes.
    pub size: u64,
}

/// The image that a reference means at present.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResolvedImage {
    pub owner: ImageOwner,
    pub image: PushedImage,
}

/// The parts of `shoal.local/NAMESPACE/NAME[:TAG][@DIGEST]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PushedReference<'a> {
    pub namespace: &'a str,
    pub name: &'a str,
    /// `latest` by default. It is ignored if there is a digest.
    pub tag: &'a str,
    pub digest: Option<&'a str>,
}

impl<'a> PushedReference<'a> {
    /// Returns `None` if `text` cannot name a pushed image.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (namespace, rest) = text.strip_prefix(PREFIX)?.split_once('/')?;
        let (rest, digest) = rest.split_once('@').map_or((rest, None), |(rest, digest)| (rest, Some(digest)));
        let (name, tag) = rest.split_once(':').unwrap_or((rest, "latest"));
        Some(Self { namespace, name, tag, digest })
    }

    /// Whether this names `image`, which is of the same namespace.
    pub fn matches(&self, image: &PushedImage) -> bool {
        let has_tag = || image.tags.iter().any(|tag| tag == self.tag);
        image.name == self.name && self.digest.map_or_else(has_tag, |digest| digest == image.manifest.digest)
    }
}

impl PushedImage {
    /// The manifest, the configuration and the layers, each once.
    pub fn blobs(&self) -> Vec<BlobRef> {
        let mut blobs = Vec::new();
        for blob in [&self.manifest, &self.config].into_iter().chain(&self.layers) {
            if !blobs.contains(blob) {
                blobs.push(blob.clone());
            }
        }
        blobs
    }

    /// The reference by `tag`, or else by digest.
    pub fn reference(&self, namespace: &str, tag: Option<&str>) -> String {
        match tag {
            Some(tag) => format!("{PREFIX}{namespace}/{}:{tag}", self.name),
            None => format!("{PREFIX}{namespace}/{}@{}", self.name, self.manifest.digest),
        }
    }
}

impl ImageCatalog {
    /// The image that `reference` names, if pods of `pod_namespace` may run it.
    pub fn resolve(&self, pod_namespace: &str, reference: &PushedReference<'_>) -> Option<&PushedImage> {
        let mut shared_with = self.sharing.get(reference.name).into_iter().flatten();
        let is_allowed = pod_namespace == self.owner.namespace
            || shared_with.any(|namespace| namespace == pod_namespace || namespace == ALL_NAMESPACES);
        if !is_allowed || reference.namespace != self.owner.namespace {
            return None;
        }
        self.images.iter().find(|image| reference.matches(image))
    }

    /// The size of each blob, by digest.
    pub fn blob_sizes(&self) -> BTreeMap<String, u64> {
        let mut sizes = BTreeMap::new();
        for blob in self.images.iter().flat_map(PushedImage::blobs) {
            sizes.insert(blob.digest, blob.size);
        }
        sizes
    }

    /// The bytes that count against the limit. A blob counts once.
    pub fn used_bytes(&self) -> u64 {
        self.blob_sizes().into_values().fold(0, u64::saturating_add)
    }

    /// Adds `image` and moves its tags to it. If it is present, it retains its other tags.
    pub fn insert(&mut self, mut image: PushedImage) {
        // A name that was removed and is used again starts out private.
        self.sharing.retain(|name, _| self.images.iter().any(|old| old.name == *name));
        for tag in &image.tags {
            self.untag(&image.name, tag, image.pushed);
        }
        let is_same = |old: &PushedImage| old.name == image.name && old.manifest == image.manifest;
        if let Some(index) = self.images.iter().position(is_same) {
            image.tags.extend(self.images.remove(index).tags);
        }
        image.untagged = image.tags.is_empty().then_some(image.pushed);
        self.images.push(image);
    }

    /// Removes a tag. Returns whether it existed.
    pub fn untag(&mut self, name: &str, tag: &str, now: Timestamp) -> bool {
        let reference = PushedReference { namespace: "", name, tag, digest: None };
        let Some(image) = self.images.iter_mut().find(|image| reference.matches(image)) else { return false };
        image.tags.retain(|other| other != tag);
        image.untagged = image.tags.is_empty().then_some(now);
        true
    }
}

/// Splits an API path of pushed images into the namespace, which is empty for [`LIST_PATH`], and the rest.
pub fn split_path(path: &str) -> Option<(&str, &str)> {
    if path == LIST_PATH {
        return Some(("", ""));
    }
    let (namespace, rest) = path.strip_prefix("/shoal/v1/namespaces/")?.split_once('/')?;
    let rest = rest.strip_prefix("images")?;
    (!namespace.is_empty() && (rest.is_empty() || rest.starts_with('/'))).then_some((namespace, rest))
}
