//! The steps of a push: check, upload and commit. They share no session, so each may reach another voter.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::join_all;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::AsyncRead;

use super::blobs::{BlobFile, BlobStore, format_size};
use super::node::{PushedImages, unavailable};
use super::record::StoredCatalog;
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_model::{CollectTree as _, ObjectKey, SharedSort as _, Timestamp, json_text};
use shoal_plan::select;
use shoal_procedure::image_catalog::{BlobRef, COPIES, ImageCatalog, ImageOwner, PREFIX, PushedImage};
use shoal_registry::store_failure;
use shoal_runtime::images::Digest;
use shoal_runtime::images::configuration::{self, Configuration, Manifest, Unusable};
use shoal_runtime::images::reference::Reference;
use shoal_store::level;
use shoal_world::task::spawn_blocking;

/// The size of a catalog's JSON. It is below the limit of a record, so that a repair can still add holders.
const MAX_CATALOG_BYTES: usize = 1 << 20;
/// The uploads of one namespace that a node receives at once.
const MAX_UPLOADS: usize = 32;
/// The files of one namespace on a node that are not part of an image.
const MAX_UNCOMMITTED: usize = 4096;
/// At the limit, uncommitted blobs that were unused for this long yield to a new upload.
const ABANDONED_AFTER: Duration = Duration::from_mins(1);
/// The time limit of a change of the catalog. The claims before a commit must outlast it.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of nodes that a push tries if there are too few replicas.
const MAX_TARGETS: usize = 4;

/// The body of a check and of a commit.
#[derive(Deserialize)]
pub struct PushBody {
    pub name: String,
    /// Without a tag, the image is known only by its digest.
    pub tag: Option<String>,
    pub manifest: String,
    pub config: String,
}

/// Receives pushes on a voter.
pub struct PushReceiver {
    pub images: Arc<PushedImages>,
    /// Returns the limit of a namespace, in bytes.
    pub limit: Box<dyn Fn() -> u64 + Send + Sync>,
    /// The uploads in progress.
    pub uploads: tokio::sync::Mutex<Vec<Weak<BlobFile>>>,
}

/// The locations of an image's blobs.
struct Survey {
    /// The nodes that responded.
    sources: Vec<String>,
    /// The nodes that may hold the image, by the number of bytes that they lack.
    targets: Vec<String>,
    /// The number of copies that the push needs.
    copies: usize,
    /// The layers that no node has.
    missing: Vec<BlobRef>,
}

impl PushReceiver {
    /// Validates a push, and returns the digests of the layers to upload.
    pub async fn check(&self, namespace: &str, body: &PushBody) -> Result<Vec<String>, Status> {
        let (catalog, image) = self.validate(namespace, body).await?;
        let missing = self.survey(&catalog, &image).await?.missing;
        self.images.blobs.check_space(total_bytes(&missing)).map_err(|error| self.images.disk_failure(&error))?;
        Ok(missing.into_iter().map(|blob| blob.digest).collect())
    }

    /// Stores a blob on this node.
    pub async fn upload(
        &self,
        namespace: &str,
        blob: &BlobRef,
        source: &mut (dyn AsyncRead + Send + Unpin),
    ) -> Result<(), Status> {
        let catalog = self.read_for_push(namespace).await?;
        let _admitted = self.admit(&catalog, blob).await?;
        self.images.blobs.write(&catalog.owner, blob, source).await.map_err(|error| self.images.disk_failure(&error))
    }

    /// Copies the image to enough nodes, and only then adds it to the catalog.
    pub async fn commit(&self, namespace: &str, body: &PushBody) -> Result<PushedImage, Status> {
        let (catalog, mut image) = self.validate(namespace, body).await?;
        let survey = self.survey(&catalog, &image).await?;
        if let Some(BlobRef { digest, size }) = survey.missing.first() {
            let message = format!("no reachable node has the layer {digest} of {size} bytes; push the image again");
            return Err(Status::new(Reason::Conflict, message));
        }
        self.upload(namespace, &image.config, &mut body.config.as_bytes()).await?;
        self.upload(namespace, &image.manifest, &mut body.manifest.as_bytes()).await?;
        image.nodes = self.replicate(&catalog.owner, &image.blobs(), &survey).await?;
        image.pushed = self.images.world.clock.now();
        let add = |current: &mut ImageCatalog| {
            if current.owner != catalog.owner {
                return Err(Status::new(Reason::Conflict, "the namespace was deleted during the push"));
            }
            add_within_limit(current, &image, (self.limit)())
        };
        self.update(namespace, &add).await?;
        Ok(image)
    }

    /// Applies `change` to the latest catalog, and repeats that after a conflict. Returns the new catalog.
    pub async fn update(
        &self,
        namespace: &str,
        change: &(dyn Fn(&mut ImageCatalog) -> Result<(), Status> + Sync),
    ) -> Result<ImageCatalog, Status> {
        let store = &self.images.store;
        let attempts = async {
            loop {
                store.barrier().await.map_err(|error| store_failure(&error))?;
                let mut stored = StoredCatalog::read(store, namespace)?;
                change(&mut stored.catalog)?;
                if stored.write(store).await? {
                    return Ok::<_, Status>(stored.catalog);
                }
            }
        };
        let result = tokio::time::timeout(UPDATE_TIMEOUT, attempts).await;
        result.map_err(|_| Status::new(Reason::Timeout, "timed out updating the images of the namespace"))?
    }

    async fn read_for_push(&self, namespace: &str) -> Result<ImageCatalog, Status> {
        let store = &self.images.store;
        store.barrier().await.map_err(|error| store_failure(&error))?;
        if store.level() < level::RETURNING_NODES {
            return Err(unavailable(format!(
                "pushed images need feature level {}, but the cluster is at level {}; upgrade every node and run \
                 `shoal upgrade --finalize`",
                level::RETURNING_NODES,
                store.level()
            )));
        }
        if store.get(&ObjectKey::new(id::NAMESPACES, "", namespace)).is_some_and(|record| record.is_terminating()) {
            return Err(Status::new(Reason::Forbidden, format!("the namespace {namespace} is being terminated")));
        }
        Ok(StoredCatalog::read(store, namespace)?.catalog)
    }

    async fn validate(&self, namespace: &str, body: &PushBody) -> Result<(ImageCatalog, PushedImage), Status> {
        let catalog = self.read_for_push(namespace).await?;
        let image = body.describe(namespace, self.images.world.clock.now())?;
        self.check_platform(&body.config)?;
        add_within_limit(&mut catalog.clone(), &image, (self.limit)())?;
        Ok((catalog, image))
    }

    fn check_platform(&self, config: &str) -> Result<(), Status> {
        let snapshot = self.images.cache.snapshot();
        let labels = snapshot.list(id::NODES, None).filter_map(|node| select::label(node, "kubernetes.io/arch"));
        // This node may not have registered yet.
        let mut architectures: BTreeSet<&str> = labels.collect_tree();
        architectures.insert(configuration::architecture());
        let architectures: Vec<&str> = architectures.into_iter().collect();
        let foreign = configuration::foreign_platform(config.as_bytes(), &architectures).map_err(unusable)?;
        let Some(platform) = foreign else { return Ok(()) };
        Err(Status::bad_request(format!(
            "the image is for {platform}, but no node has that architecture; build it for linux/{}",
            architectures.join(" or linux/")
        )))
    }

    /// Counts an upload against the limit until the result is dropped.
    async fn admit(&self, catalog: &ImageCatalog, blob: &BlobRef) -> Result<Arc<BlobFile>, Status> {
        let mut uploads = self.uploads.lock().await;
        uploads.retain(|upload| upload.strong_count() > 0);
        let mut needed = vec![blob.clone()];
        for upload in uploads.iter().filter_map(Weak::upgrade).filter(|upload| upload.owner == catalog.owner) {
            needed.push(upload.blob.clone());
        }
        if needed.len() > MAX_UPLOADS {
            return Err(Status::new(Reason::TooManyRequests, "the namespace has too many uploads in progress"));
        }
        needed.extend(catalog.images.iter().flat_map(PushedImage::blobs));
        // A lowered limit does not prevent a new tag or the replacement of a lost blob.
        let limit = (self.limit)().max(catalog.used_bytes());
        let store = self.images.blobs.clone();
        let owner = catalog.owner.clone();
        let fits = spawn_blocking(move || fit_into_limit(&store, &owner, needed, limit)).await;
        if !fits.unwrap_or_else(|error| Err(error.into())).map_err(|error| self.images.disk_failure(&error))? {
            let message = format!(
                "the images and unfinished pushes of namespace {} would exceed its limit of {} (images.pushed_limit); \
                 an abandoned push stops counting after a minute",
                catalog.owner.namespace,
                format_size((self.limit)())
            );
            return Err(Status::new(Reason::Forbidden, message));
        }
        let upload = Arc::new(BlobFile { owner: catalog.owner.clone(), blob: blob.clone() });
        uploads.push(Arc::downgrade(&upload));
        Ok(upload)
    }

    async fn survey(&self, catalog: &ImageCatalog, image: &PushedImage) -> Result<Survey, Status> {
        let is_holder = |node: &String| catalog.images.iter().any(|image| image.nodes.contains(node));
        let replicas = self.images.replicas();
        let mut nodes = self.images.candidates();
        nodes.shared_sort_by_key(|node| (!replicas.contains(node), !is_holder(node)));
        let live_replicas = nodes.iter().filter(|node| replicas.contains(node)).count();
        let eligible = if live_replicas < COPIES { MAX_TARGETS } else { live_replicas };
        nodes.truncate(eligible.max(nodes.iter().rposition(is_holder).map_or(0, |last| last + 1)));

        let blobs = image.blobs();
        let calls: Vec<_> = nodes.iter().map(|node| self.images.missing_on(node, &catalog.owner, &blobs)).collect();
        let responses = join_all(calls).await;
        let mut missing: Vec<BlobRef> = blobs.iter().filter(|blob| image.layers.contains(blob)).cloned().collect();
        let mut sources = Vec::new();
        let mut targets = Vec::new();
        for (index, (node, response)) in nodes.iter().zip(responses).enumerate() {
            let Ok(lacking) = response else { continue };
            missing.retain(|blob| lacking.contains(blob));
            sources.push(node.clone());
            if index < eligible {
                targets.push(((!replicas.contains(node), total_bytes(&lacking)), node.clone()));
            }
        }
        let copies = self.images.members().len().clamp(1, COPIES);
        if targets.len() < copies {
            let reachable = targets.len();
            return Err(unavailable(format!(
                "a pushed image must be stored on {copies} nodes, but only {reachable} responded; see `shoal status`"
            )));
        }
        targets.shared_sort_by_key(|(cost, _)| *cost);
        Ok(Survey { sources, targets: targets.into_iter().map(|(_, node)| node).collect(), copies, missing })
    }

    /// Returns the nodes that now hold `blobs`.
    async fn replicate(&self, owner: &ImageOwner, blobs: &[BlobRef], survey: &Survey) -> Result<Vec<String>, Status> {
        let mut holders = Vec::new();
        let mut message = format!("failed to store the image on {} nodes", survey.copies);
        for node in &survey.targets {
            if holders.len() == survey.copies {
                break;
            }
            match self.images.copy_to(node, owner, blobs, &survey.sources).await {
                Ok(()) => holders.push(node.clone()),
                Err(status) => message.push_str(&format!("; {status}")),
            }
        }
        // A long copy can outlast the earlier claims.
        for node in &holders {
            if !self.images.missing_on(node, owner, blobs).await?.is_empty() {
                return Err(unavailable(format!("node {node} lost a layer during the push; push the image again")));
            }
        }
        if holders.len() < survey.copies { Err(unavailable(message)) } else { Ok(holders) }
    }
}

impl PushBody {
    /// Validates the names and documents.
    fn describe(&self, namespace: &str, now: Timestamp) -> Result<PushedImage, Status> {
        let name = &self.name;
        let tag = self.tag.as_deref().unwrap_or("latest");
        let parsed = Reference::parse(&format!("{PREFIX}{namespace}/{name}:{tag}"));
        if !parsed.is_ok_and(|parsed| parsed.digest.is_none() && parsed.tag.as_deref() == Some(tag)) {
            return Err(Status::bad_request(format!(
                "invalid image name \"{name:.255}:{tag:.128}\": a name has lower-case letters and digits, separated by \
                 '.', '_', '-' or '/'; a tag has up to 128 letters, digits, '.', '_' and '-'"
            )));
        }
        let Manifest::Image { config, layers } = Manifest::read(self.manifest.as_bytes()).map_err(unusable)? else {
            return Err(Status::bad_request("invalid image: expected the manifest of one platform, not an index"));
        };
        if config.digest != Digest::of(self.config.as_bytes()) {
            return Err(Status::bad_request(
                "invalid image: its configuration does not have the digest in its manifest",
            ));
        }
        let mut blobs = Vec::new();
        for (_, layer) in
            Configuration::read(self.config.as_bytes()).and_then(|read| read.pair(layers)).map_err(unusable)?
        {
            let size = layer.size.ok_or_else(|| Status::bad_request("invalid image: a layer has no size"))?;
            blobs.push(BlobRef { digest: layer.digest.to_string(), size });
        }
        let document: Value = json_text::read(self.config.as_bytes()).map_err(|error| unusable(error.into()))?;
        Ok(PushedImage {
            name: name.clone(),
            tags: self.tag.iter().cloned().collect(),
            manifest: blob_of(self.manifest.as_bytes()),
            config: blob_of(self.config.as_bytes()),
            layers: blobs,
            architecture: document.get("architecture").and_then(Value::as_str).unwrap_or_default().to_owned(),
            pushed: now,
            untagged: None,
            nodes: Vec::new(),
        })
    }
}

/// Fails if a user's change has made the catalog too large.
pub fn check_catalog_size(catalog: &ImageCatalog) -> Result<(), Status> {
    if json!(catalog).to_string().len() <= MAX_CATALOG_BYTES {
        return Ok(());
    }
    let message = "the namespace has too many pushed images and tags; see `shoal image list --pushed`";
    Err(Status::new(Reason::Forbidden, message))
}

pub fn total_bytes(blobs: &[BlobRef]) -> u64 {
    blobs.iter().map(|blob| blob.size).fold(0, u64::saturating_add)
}

pub fn blob_of(bytes: &[u8]) -> BlobRef {
    BlobRef { digest: Digest::of(bytes).to_string(), size: bytes.len() as u64 }
}

fn add_within_limit(catalog: &mut ImageCatalog, image: &PushedImage, limit: u64) -> Result<(), Status> {
    let before = catalog.used_bytes();
    catalog.insert(image.clone());
    let after = catalog.used_bytes();
    if after <= limit.max(before) {
        return check_catalog_size(catalog);
    }
    let message = format!(
        "the pushed images of namespace {} would take {}, which exceeds its limit of {} (images.pushed_limit); see \
         `shoal image list --pushed`",
        catalog.owner.namespace,
        format_size(after),
        format_size(limit)
    );
    Err(Status::new(Reason::Forbidden, message))
}

/// Whether `needed` and the namespace's other files fit into `limit`. Removes abandoned files, oldest first, until they do.
fn fit_into_limit(store: &BlobStore, owner: &ImageOwner, mut needed: Vec<BlobRef>, limit: u64) -> io::Result<bool> {
    needed.shared_sort_by(BlobRef::cmp);
    needed.dedup();
    let Some(available) = limit.checked_sub(total_bytes(&needed)) else { return Ok(false) };
    let mut others = store.list_of(owner)?;
    others.retain(|blob| needed.binary_search(blob).is_err());
    let mut bytes = total_bytes(&others);
    for (index, oldest) in others.iter().enumerate() {
        if bytes <= available && others.len() - index < MAX_UNCOMMITTED {
            break;
        }
        if !store.remove_idle(owner, &oldest.digest, ABANDONED_AFTER)? {
            return Ok(false);
        }
        bytes -= oldest.size;
    }
    Ok(true)
}

fn unusable(error: Unusable) -> Status {
    Status::bad_request(format!("invalid image: {error}"))
}
