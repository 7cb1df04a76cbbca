//! The scenario `images`: the real planners repair and collect the pushed images of one namespace on modelled nodes.
//!
//! The cluster grows from one node. Users push, deploy and restore while nodes stop, lose blobs or lose their disks.
//! Each actor plans in one step and acts in a later one. A fault never takes the last recorded copy of a blob.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use crate::run::{Breach, TAIL};
use shoal_model::{CollectTree as _, Timestamp};
use shoal_procedure::image_catalog::{BlobRef, COPIES, ImageCatalog, PushedImage};
use shoal_procedure::image_upkeep::{CopySurvey, ImageUses, is_same, merge_restored, retained_digests};

/// The names that `SHOAL_MUTANT` accepts.
pub const PLANTED_FAULTS: [&str; 4] =
    ["sweep-unconfirmed", "sweep-during-push", "collect-during-restore", "never-copy-image"];

const STEP: Duration = Duration::from_secs(30);
const FAULTY_STEPS: u32 = 3000;
const CALM_STEPS: u32 = 60;
/// The steps for which a file stays after its last use.
const GRACE_STEPS: u32 = 6;
const NODES: u32 = 4;
const VERSIONS: u32 = 12;
const MAX_REVISIONS: usize = 3;

#[derive(Default)]
struct ModelNode {
    down_until: u32,
    /// The step of each file's last use, by digest.
    files: BTreeMap<String, u32>,
    /// The response to its last sweep request, which it has yet to act on.
    retained: Option<BTreeSet<String>>,
    /// The catalog when it last had contact.
    view: ImageCatalog,
}

#[derive(Default)]
struct ModelCluster {
    step: u32,
    nodes: BTreeMap<String, ModelNode>,
    catalog: ImageCatalog,
    /// The images that workloads and the undo history refer to by digest.
    revisions: Vec<PushedImage>,
    /// An image that is uploaded but not committed.
    push: Option<PushedImage>,
    /// The catalog that the leader has read, and the one that it is about to write.
    write: Option<(ImageCatalog, ImageCatalog)>,
    backup: ImageCatalog,
    is_restoring: bool,
    planted: String,
    trace: Vec<String>,
}

/// Runs a seed, and returns a summary and the trace.
pub fn run(seed: u64) -> (Result<String, Breach>, String) {
    let planted = std::env::var("SHOAL_MUTANT").unwrap_or_default();
    let mut cluster = ModelCluster { planted, ..ModelCluster::default() };
    let outcome = cluster.run(&mut ChaCha8Rng::seed_from_u64(seed));
    let trace = cluster.trace;
    let tail = trace.get(trace.len().saturating_sub(TAIL)..).unwrap_or_default().join("\n");
    let outcome = outcome.map(|()| format!("{} events", trace.len())).map_err(|what| Breach { what, tail });
    (outcome, trace.join("\n") + "\n")
}

impl ModelCluster {
    fn run(&mut self, rng: &mut ChaCha8Rng) -> Result<(), String> {
        for step in 0..FAULTY_STEPS + CALM_STEPS {
            self.step = step;
            self.nodes.entry(format!("n{}", (step / 100).min(NODES - 1))).or_default();
            if let Some(image) = self.push.take() {
                self.catalog.insert(image);
            }
            if step < FAULTY_STEPS {
                self.inject_fault(rng);
                self.act_as_user(rng);
            } else {
                self.is_restoring = false;
            }
            if step == FAULTY_STEPS {
                // Every run ends with an image to repair.
                self.nodes.values_mut().for_each(|node| node.down_until = 0);
                self.push = self.upload(new_image(VERSIONS, "last".into(), self.now()), 1);
            }
            self.lead(rng);
            self.sweep();
            self.check()?;
        }
        self.check_settled()
    }

    fn act_as_user(&mut self, rng: &mut ChaCha8Rng) {
        let tag = format!("t{}", rng.next_u32() % 3);
        let now = self.now();
        match rng.next_u32() % 16 {
            0..=2 => {
                let image = self.upload(new_image(rng.next_u32() % VERSIONS, tag, now), COPIES);
                // One client in four is killed before its commit.
                self.push = image.filter(|_| !rng.next_u32().is_multiple_of(4));
            }
            3 => {
                self.catalog.untag("app", &tag, now);
                self.note(&format!("{tag} is removed"));
            }
            4 => {
                self.revisions.extend(self.catalog.images.iter().find(|image| image.tags.contains(&tag)).cloned());
                self.revisions.drain(..self.revisions.len().saturating_sub(MAX_REVISIONS));
            }
            5 if self.is_restoring => {
                let images = self.backup.images.clone().into_iter().filter_map(|image| self.upload(image, 1)).collect();
                merge_restored(&mut self.catalog, &ImageCatalog { images, ..ImageCatalog::default() }, now);
                self.is_restoring = false;
                self.note("the restore is finished");
            }
            6 if tag == "t0" => self.is_restoring = true,
            7 => self.backup = self.catalog.clone(),
            8 => {
                let tags = self.catalog.images.iter().flat_map(|image| image.tags.clone());
                for tag in tags.filter(|tag| tag.starts_with("before-restore")).collect::<Vec<_>>() {
                    self.catalog.untag("app", &tag, now);
                }
            }
            _ => {}
        }
    }

    /// Returns `None` if too few nodes are up.
    fn upload(&mut self, mut image: PushedImage, copies: usize) -> Option<PushedImage> {
        image.nodes = self.live_nodes().get(..copies.min(self.nodes.len()))?.to_vec();
        image.nodes.iter().for_each(|node| self.store(node, &image));
        Some(image)
    }

    /// Data is lost only while the records are true, as two copies tolerate one undetected loss.
    fn inject_fault(&mut self, rng: &mut ChaCha8Rng) {
        let name = format!("n{}", rng.next_u32() % NODES);
        let is_redundant = self.write.is_none() && self.catalog.images.iter().all(|image| self.is_redundant(image));
        let Some(node) = self.nodes.get_mut(&name) else { return };
        let fault = match rng.next_u32() % 24 {
            0 | 1 => {
                node.down_until = self.step + rng.next_u32() % 30;
                "is cut off"
            }
            2 if is_redundant => {
                node.files.retain(|_, _| !rng.next_u32().is_multiple_of(3));
                "loses some blobs"
            }
            3 if is_redundant => {
                node.files.clear();
                "loses its disk"
            }
            4 => {
                // As after a restart from an old copy of the store.
                node.view = ImageCatalog::default();
                node.down_until = self.step + 2 * GRACE_STEPS;
                "restarts without contact"
            }
            _ => return,
        };
        self.note(&format!("{name} {fault}"));
    }

    fn lead(&mut self, rng: &mut ChaCha8Rng) {
        let is_faulty = self.step < FAULTY_STEPS;
        let mut fails = || is_faulty && rng.next_u32().is_multiple_of(4);
        if let Some((read, planned)) = self.write.take() {
            if read == self.catalog && !fails() {
                self.catalog = planned;
            }
            return;
        }
        let mut planned = self.catalog.clone();
        let is_restoring = self.is_restoring && self.planted != "collect-during-restore";
        let mut uses = ImageUses { is_restoring, ..ImageUses::default() };
        // A restore may have deleted the workloads that it will create again.
        for image in self.revisions.iter().filter(|_| !self.is_restoring) {
            uses.add("", &image.manifest.digest);
        }
        uses.collect(&mut planned, self.now());
        let mut survey = self.survey();
        for image in &mut planned.images {
            for target in survey.targets(image) {
                if survey.lacks_copy(image) && !fails() && self.planted != "never-copy-image" {
                    self.store(&target, image);
                    survey.add_copy(&target, image);
                }
            }
            image.nodes = survey.holders(image);
        }
        self.write = (planned != self.catalog).then(|| (self.catalog.clone(), planned));
    }

    /// A probe counts as a use of the files that it finds.
    fn survey(&mut self) -> CopySurvey {
        let mut survey = CopySurvey::default();
        let holders: BTreeSet<String> = self.catalog.images.iter().flat_map(|image| image.nodes.clone()).collect_tree();
        let (first, others): (Vec<_>, Vec<_>) = self.live_nodes().into_iter().partition(|node| holders.contains(node));
        for name in first.into_iter().chain(others) {
            let is_probed = holders.contains(&name) || self.catalog.images.iter().any(|image| survey.lacks_copy(image));
            let Some(node) = self.nodes.get_mut(&name).filter(|_| is_probed) else { continue };
            let mut missing = BTreeSet::new();
            for digest in self.catalog.blob_sizes().into_keys() {
                if let Some(used) = node.files.get_mut(&digest) {
                    *used = self.step;
                } else {
                    missing.insert(digest);
                }
            }
            survey.missing.push((name, missing));
        }
        survey
    }

    fn sweep(&mut self) {
        let live = self.live_nodes();
        let step = self.step;
        let grace = if self.planted == "sweep-during-push" { 0 } else { GRACE_STEPS };
        for (name, node) in &mut self.nodes {
            if let Some(retained) = node.retained.take() {
                node.files.retain(|digest, used| retained.contains(digest) || step - *used < grace);
            }
            if live.contains(name) {
                node.view.clone_from(&self.catalog);
            } else if self.planted != "sweep-unconfirmed" {
                continue;
            }
            node.retained = Some(retained_digests(&node.view, name, &|holder| live.iter().any(|node| node == holder)));
        }
    }

    fn check(&self) -> Result<(), String> {
        for digest in self.catalog.blob_sizes().keys() {
            if !self.nodes.values().any(|node| node.files.contains_key(digest)) {
                return Err(format!("INV-I1: no node has the blob {digest}"));
            }
        }
        match self.revisions.iter().find(|used| !self.catalog.images.iter().any(|image| is_same(image, used))) {
            Some(image) => Err(format!("INV-I2: {} was collected while in use", image.manifest.digest)),
            None => Ok(()),
        }
    }

    fn check_settled(&self) -> Result<(), String> {
        for image in &self.catalog.images {
            let is_needed = !image.tags.is_empty() || self.revisions.iter().any(|used| is_same(used, image));
            if !is_needed || !self.is_redundant(image) || image.nodes.len() > COPIES {
                return Err(format!("INV-I3: an image is unneeded or does not have two copies: {image:?}"));
            }
        }
        let listed = self.catalog.blob_sizes();
        match self.nodes.values().flat_map(|node| node.files.keys()).find(|digest| !listed.contains_key(*digest)) {
            Some(digest) => Err(format!("INV-I3: the blob {digest} belongs to no image")),
            None => Ok(()),
        }
    }

    fn is_redundant(&self, image: &PushedImage) -> bool {
        let has_all = |node: &ModelNode| image.blobs().iter().all(|blob| node.files.contains_key(&blob.digest));
        image.nodes.len() >= COPIES && image.nodes.iter().all(|name| self.nodes.get(name).is_some_and(has_all))
    }

    fn store(&mut self, node: &str, image: &PushedImage) {
        let step = self.step;
        let files = image.blobs().into_iter().map(|blob| (blob.digest, step));
        self.nodes.entry(node.to_owned()).or_default().files.extend(files);
        self.note(&format!("{node} receives {}", image.manifest.digest));
    }

    fn live_nodes(&self) -> Vec<String> {
        self.nodes.iter().filter(|(_, node)| node.down_until <= self.step).map(|(name, _)| name.clone()).collect()
    }

    fn now(&self) -> Timestamp {
        Timestamp(0) + STEP * self.step
    }

    fn note(&mut self, event: &str) {
        self.trace.push(format!("{:>4} {event}", self.step));
    }
}

/// Several versions share each layer.
fn new_image(version: u32, tag: String, pushed: Timestamp) -> PushedImage {
    let blob = |kind: &str, number: u32| BlobRef { digest: format!("{kind}{number}"), size: 1 };
    PushedImage {
        name: "app".into(),
        tags: vec![tag],
        manifest: blob("manifest", version),
        config: blob("config", version),
        layers: vec![blob("layer", version % 5)],
        architecture: String::new(),
        pushed,
        untagged: None,
        nodes: Vec::new(),
    }
}
