//! Each node's upkeep of its files: it deletes the blobs that the leader releases, and finds damaged ones.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use memchr::memmem;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::PushedImages;
use super::blobs::UPLOAD_GRACE;
use super::record::StoredCatalog;
use crate::service::Service;
use crate::supervisor::Child;
use shoal_mesh::address::{Address, Class, Rejection};
use shoal_mesh::router::{Handler, Protocol};
use shoal_mesh::sender::Senders;
use shoal_model::NodeId;
use shoal_plan::cluster::restore::mark_key;
use shoal_procedure::image_catalog::{ImageOwner, PREFIX};
use shoal_procedure::image_upkeep::retained_digests;
use shoal_world::task::spawn_blocking;

const SWEEP_INTERVAL: Duration = Duration::from_mins(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const DIGESTS_PER_REQUEST: usize = 512;
/// The grace of a file that an earlier process left and that no catalog has listed since. The store may have been lost
/// or rolled back, and a restore then needs the file.
const INHERITED_GRACE: Duration = Duration::from_hours(7 * 24);
const VERIFY_INTERVAL: Duration = Duration::from_hours(24);
/// A sweep stops verifying once it has read this much.
const VERIFIED_BYTES_PER_SWEEP: u64 = 1 << 30;

/// The mesh protocol from a node to the leader.
pub struct SweepCalls;

/// Some of the sender's files.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SweepRequest {
    owner: ImageOwner,
    digests: Vec<String>,
}

/// The leader's decision about one file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlobVerdict {
    Needed,
    /// Other nodes hold its images.
    Surplus,
    /// It belongs to no image.
    Unlisted,
}

struct SweepArbiter(Arc<PushedImages>);

struct KnownFile {
    size_bytes: u64,
    grace: Duration,
    verified: Option<Instant>,
}

/// By owner and digest.
type KnownFiles = BTreeMap<ImageOwner, BTreeMap<String, KnownFile>>;

/// The task of every node. It also serves the requests of the other nodes.
pub fn child(images: Arc<PushedImages>) -> Child {
    images.mesh.exports().serve::<SweepCalls>(SweepCalls::ACTOR, Arc::new(SweepArbiter(images.clone())));
    Service::child("pushed-images-sweep", move || {
        let images = images.clone();
        async move {
            let mut files = list(&images, KnownFiles::new(), INHERITED_GRACE).await?;
            loop {
                sleep(SWEEP_INTERVAL).await;
                files = list(&images, files, UPLOAD_GRACE).await?;
                verify(&images, &mut files).await;
                for (owner, files) in &mut files {
                    if let Err(error) = sweep(&images, owner, files).await {
                        tracing::debug!(%error, "failed to sweep the blobs of pushed images");
                    }
                }
            }
        }
    })
}

impl Protocol for SweepCalls {
    const ACTOR: &'static str = "pushed-images-sweep";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Bulk;
    type Request = SweepRequest;
    /// In the order of the request's digests.
    type Answer = Vec<BlobVerdict>;

    fn senders(_: &SweepRequest) -> Senders {
        Senders::Members
    }
}

#[async_trait]
impl Handler<SweepCalls> for SweepArbiter {
    async fn handle(&self, from: &NodeId, request: SweepRequest) -> Result<Vec<BlobVerdict>, Rejection> {
        let store = &self.0.store;
        if !store.leads() || store.barrier().await.is_err() || store.get(&mark_key()).is_some() {
            return Err(Rejection::Failed("this node is not a confirmed leader, or a restore is unfinished".into()));
        }
        let stored =
            StoredCatalog::of_owner(store, &request.owner).map_err(|status| Rejection::Failed(status.message))?;
        let catalog = stored.map_or_default(|stored| stored.catalog);
        let listed = catalog.blob_sizes();
        let view = self.0.mesh.view().borrow().clone();
        let retained: BTreeSet<String> =
            retained_digests(&catalog, &from.0, &|node| view.reaches(&NodeId(node.into())));
        // A node that runs the namespace's images retains their blobs, so that an update fetches only new layers.
        let prefix = format!("{PREFIX}{}/", request.owner.namespace);
        let snapshot = self.0.cache.snapshot();
        let mut pods = snapshot.pods_on(&from.0).filter_map(|pod| store.get(&pod.key));
        let is_user = pods.any(|pod| memmem::find(&pod.value, prefix.as_bytes()).is_some());
        let decide = |digest: &String| match (listed.contains_key(digest), is_user || retained.contains(digest)) {
            (true, true) => BlobVerdict::Needed,
            (true, false) => BlobVerdict::Surplus,
            (false, _) => BlobVerdict::Unlisted,
        };
        Ok(request.digests.iter().take(DIGESTS_PER_REQUEST).map(decide).collect())
    }
}

/// The files on disk. Those that are not `known` get `grace`.
async fn list(images: &PushedImages, mut known: KnownFiles, grace: Duration) -> io::Result<KnownFiles> {
    let mut files = KnownFiles::new();
    let blobs = images.blobs.clone();
    if !blobs.staging().parent().is_some_and(Path::exists) {
        return Ok(files);
    }
    for file in spawn_blocking(move || blobs.list()).await?? {
        let state = known.get_mut(&file.owner).and_then(|known| known.remove(&file.blob.digest));
        let state = state.unwrap_or(KnownFile { size_bytes: file.blob.size, grace, verified: None });
        files.entry(file.owner).or_default().insert(file.blob.digest, state);
    }
    Ok(files)
}

async fn sweep(images: &PushedImages, owner: &ImageOwner, files: &mut BTreeMap<String, KnownFile>) -> io::Result<()> {
    let leader = images.store.leader().ok_or_else(|| io::Error::other("the cluster has no leader"))?;
    let address = Address::new(&NodeId(leader.as_str().into()), SweepCalls::ACTOR);
    let digests: Vec<String> = files.keys().cloned().collect();
    for digests in digests.chunks(DIGESTS_PER_REQUEST) {
        let request = SweepRequest { owner: owner.clone(), digests: digests.to_vec() };
        let sent = Instant::now();
        let verdicts = images.mesh.call::<SweepCalls>(&address, request, REQUEST_TIMEOUT).await;
        for (digest, verdict) in digests.iter().zip(verdicts.map_err(io::Error::other)?) {
            let Some(file) = files.get_mut(digest) else { continue };
            if verdict != BlobVerdict::Unlisted {
                file.grace = UPLOAD_GRACE;
            }
            if verdict != BlobVerdict::Needed {
                let (blobs, owner, digest) = (images.blobs.clone(), owner.clone(), digest.clone());
                // A use since the request overrides its verdict, however long this process was suspended.
                let idle = file.grace + sent.elapsed();
                spawn_blocking(move || blobs.remove_idle(&owner, &digest, idle)).await??;
            }
        }
    }
    Ok(())
}

/// Hashes the files that have waited longest. A damaged file is deleted, which the leader's next probe notices.
async fn verify(images: &PushedImages, files: &mut KnownFiles) {
    let mut due = BTreeMap::new();
    for (owner, files) in files {
        for (digest, file) in files {
            if file.verified.is_none_or(|at| at.elapsed() >= VERIFY_INTERVAL) {
                due.insert((file.verified, owner.clone(), digest.clone()), file);
            }
        }
    }
    let mut read_bytes = 0;
    for ((_, owner, digest), file) in due {
        let blobs = images.blobs.clone();
        if let Ok(Err(error)) = spawn_blocking(move || blobs.verify(&owner, &digest)).await {
            tracing::warn!(%error, "failed to verify a blob of a pushed image");
        }
        file.verified = Some(Instant::now());
        read_bytes += file.size_bytes;
        if read_bytes >= VERIFIED_BYTES_PER_SWEEP {
            break;
        }
    }
}
