//! Decides where pushed images are copied, and which images and files are deleted. See
//! `docs/internals/pushed-image-upkeep.md`.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::image_catalog::{ALL_NAMESPACES, COPIES, ImageCatalog, PushedImage};
use shoal_model::{CollectTree as _, Timestamp};

/// How long an image outlasts its last tag, so that a container that is starting can report its digest.
pub const UNTAGGED_GRACE: Duration = Duration::from_mins(1);

/// The state of the nodes, for one catalog.
#[derive(Debug, Clone, Default)]
pub struct CopySurvey {
    /// For each node that responded, in the order of preference for a new copy: the digests that it lacks.
    pub missing: Vec<(String, BTreeSet<String>)>,
    /// The unreachable nodes that are not declared dead. Their copies are not replaced yet.
    pub restarting: BTreeSet<String>,
}

/// The digests that objects refer to, as of one revision that the quorum has confirmed.
#[derive(Debug, Clone, Default)]
pub struct ImageUses {
    /// For each digest, the namespaces of those objects.
    pub namespaces: BTreeMap<String, BTreeSet<String>>,
    /// Whether a restore is unfinished, so that objects may be missing.
    pub is_restoring: bool,
}

impl CopySurvey {
    /// Whether `image` needs another copy.
    pub fn lacks_copy(&self, image: &PushedImage) -> bool {
        let awaited = image.nodes.iter().filter(|node| self.restarting.contains(*node));
        self.complete_nodes(image).len() + awaited.count() < COPIES
    }

    /// The nodes that could take another copy, best first. There are none if some blob is on no node.
    pub fn targets(&self, image: &PushedImage) -> Vec<String> {
        let is_lost = |digest: &String| self.missing.iter().all(|(_, missing)| missing.contains(digest));
        if !self.lacks_copy(image) || image.blobs().iter().any(|blob| is_lost(&blob.digest)) {
            return Vec::new();
        }
        let complete = self.complete_nodes(image);
        let others = self.nodes().into_iter().filter(|node| !complete.contains(node));
        holders_first(image, others.collect())
    }

    /// The nodes that responded.
    pub fn nodes(&self) -> Vec<String> {
        self.missing.iter().map(|(node, _)| node.clone()).collect()
    }

    /// Notes that `node` has received all blobs of `image`.
    pub fn add_copy(&mut self, node: &str, image: &PushedImage) {
        for (_, missing) in self.missing.iter_mut().filter(|(name, _)| name == node) {
            for blob in image.blobs() {
                missing.remove(&blob.digest);
            }
        }
    }

    /// The holders to record. A holder that did not respond stays until enough other nodes have the image.
    pub fn holders(&self, image: &PushedImage) -> Vec<String> {
        let mut holders = self.complete_nodes(image);
        if holders.len() < COPIES {
            let responded = self.nodes();
            holders.extend(image.nodes.iter().filter(|node| !responded.contains(node)).cloned());
        } else {
            holders.truncate(COPIES);
        }
        holders_first(image, holders)
    }

    fn complete_nodes(&self, image: &PushedImage) -> Vec<String> {
        let blobs = image.blobs();
        let complete =
            self.missing.iter().filter(|(_, missing)| blobs.iter().all(|blob| !missing.contains(&blob.digest)));
        holders_first(image, complete.map(|(node, _)| node.clone()).collect())
    }
}

impl ImageUses {
    /// Notes that an object in `namespace` refers to `digest`.
    pub fn add(&mut self, namespace: &str, digest: &str) {
        self.namespaces.entry(digest.to_owned()).or_default().insert(namespace.to_owned());
    }

    /// Removes the images that no tag and no object needs. Returns whether there were any.
    pub fn collect(&self, catalog: &mut ImageCatalog, now: Timestamp) -> bool {
        let ImageCatalog { owner, images, sharing } = catalog;
        let before = images.len();
        images.retain(|image| {
            let shared = sharing.get(&image.name).map_or_else(Default::default, Vec::as_slice);
            // Another tenant must not be able to occupy this namespace's limit.
            let may_run = |user: &String| {
                *user == owner.namespace || shared.iter().any(|name| name == user || name == ALL_NAMESPACES)
            };
            // Runtimes differ in which of the two they report as a container's image ID.
            let digests = [&image.manifest.digest, &image.config.digest];
            let mut users = digests.into_iter().filter_map(|digest| self.namespaces.get(digest)).flatten();
            self.is_restoring || !is_collectable(image, now) || users.any(may_run)
        });
        sharing.retain(|name, _| images.iter().any(|image| image.name == *name));
        images.len() < before
    }
}

/// Whether only an object can still need `image`.
pub fn is_collectable(image: &PushedImage, now: Timestamp) -> bool {
    image.tags.is_empty() && image.untagged.is_some_and(|since| now.since(since) >= UNTAGGED_GRACE)
}

/// The number of holders of `image` that are reachable.
pub fn live_copies(image: &PushedImage, is_live: &dyn Fn(&str) -> bool) -> usize {
    image.nodes.iter().filter(|node| is_live(node)).count()
}

/// The digests that `node` must not delete: those of the images that it holds, and of all images that lack a copy.
pub fn retained_digests(catalog: &ImageCatalog, node: &str, is_live: &dyn Fn(&str) -> bool) -> BTreeSet<String> {
    let is_retained =
        |image: &&PushedImage| image.nodes.iter().any(|holder| holder == node) || live_copies(image, is_live) < COPIES;
    catalog.images.iter().filter(is_retained).flat_map(PushedImage::blobs).map(|blob| blob.digest).collect_tree()
}

/// Adds the images, tags and sharing of a backup to `catalog`. An image that would lose its last tag gets a new one, so
/// that a restore deletes no image. Returns the references of those images.
pub fn merge_restored(catalog: &mut ImageCatalog, saved: &ImageCatalog, now: Timestamp) -> Vec<String> {
    let tagged: Vec<_> = catalog.images.iter().filter(|image| !image.tags.is_empty()).cloned().collect();
    for image in &saved.images {
        let present = catalog.images.iter().find(|present| is_same(present, image));
        let mut nodes = present.map_or_else(Default::default, |present| present.nodes.clone());
        nodes.retain(|node| !image.nodes.contains(node));
        nodes.extend_from_slice(&image.nodes);
        catalog.insert(PushedImage { nodes, ..image.clone() });
        match saved.sharing.get(&image.name) {
            Some(shared) => catalog.sharing.insert(image.name.clone(), shared.clone()),
            None => catalog.sharing.remove(&image.name),
        };
    }
    let mut displaced = Vec::new();
    for image in catalog.images.iter_mut().filter(|image| image.tags.is_empty()) {
        image.untagged = Some(now);
        if tagged.iter().any(|before| is_same(before, image)) {
            let tag = format!("before-restore-{:.12}", image.manifest.digest.trim_start_matches("sha256:"));
            displaced.push(image.reference(&catalog.owner.namespace, Some(&tag)));
            image.tags.push(tag);
            image.untagged = None;
        }
    }
    displaced
}

/// Whether both are the same entry of a catalog.
pub fn is_same(one: &PushedImage, other: &PushedImage) -> bool {
    one.name == other.name && one.manifest == other.manifest
}

/// The reference by which messages name an image.
pub fn describe(catalog: &ImageCatalog, image: &PushedImage) -> String {
    image.reference(&catalog.owner.namespace, image.tags.first().map(String::as_str))
}

/// The recorded holders retain their order, so that an unchanged set causes no write.
fn holders_first(image: &PushedImage, nodes: Vec<String>) -> Vec<String> {
    let mut sorted: Vec<_> = image.nodes.iter().filter(|node| nodes.contains(node)).cloned().collect();
    sorted.extend(nodes.into_iter().filter(|node| !image.nodes.contains(node)));
    sorted
}
