//! Verifies the copies that remain before a holder leaves. The catalog only says that a node once had intact blobs.
//!
//! A holder of any release hashes a blob on request before it sends it. It deletes a damaged blob, which the leader's
//! repair then replaces.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};

use super::record::StoredCatalog;
use super::wire::{self, BlobHeader};
use shoal_kube::status::Status;
use shoal_mesh::address::{Address, Class};
use shoal_mesh::handle::Mesh;
use shoal_model::NodeId;
use shoal_procedure::image_catalog::{BlobRef, ImageOwner};
use shoal_procedure::image_upkeep::describe;
use shoal_store::Store;
use shoal_world::task::spawn_bounded;

/// Less than the client waits for a step of the removal. It repeats the step until all copies are verified.
const STEP_TIME: Duration = Duration::from_secs(3);
/// How long a verified blob is not read again.
const VALID_FOR: Duration = Duration::from_mins(30);

/// The holder, the owner and the digest.
type BlobCopy = (NodeId, ImageOwner, String);

/// The leader's record of verified copies.
#[derive(Default)]
pub struct CopyVerifier {
    /// When each copy was verified. Locked while a holder reads blobs.
    verified: Arc<Mutex<BTreeMap<BlobCopy, Instant>>>,
}

impl CopyVerifier {
    /// The images that `node` holds, and of which no other reachable holder has a verified copy yet.
    pub async fn unverified_copies(&self, mesh: &Mesh, store: &Store, node: &str) -> Result<Vec<String>, Status> {
        let view = mesh.view().borrow().clone();
        let deadline = Instant::now() + STEP_TIME;
        let mut references = Vec::new();
        for StoredCatalog { catalog, .. } in StoredCatalog::all(store)? {
            for image in catalog.images.iter().filter(|image| image.nodes.iter().any(|holder| holder == node)) {
                let others = image.nodes.iter().filter(|holder| *holder != node);
                let mut is_verified = false;
                for holder in others.map(|name| NodeId(name.as_str().into())) {
                    if !is_verified && Instant::now() < deadline && view.reaches(&holder) {
                        let verify = self.verify(mesh.clone(), holder, catalog.owner.clone(), image.blobs());
                        is_verified = timeout_at(deadline, verify).await == Ok(true);
                    }
                }
                references.extend((!is_verified).then(|| describe(&catalog, image)));
            }
        }
        Ok(references)
    }

    async fn verify(&self, mesh: Mesh, holder: NodeId, owner: ImageOwner, blobs: Vec<BlobRef>) -> bool {
        let mut verified = self.verified.clone().lock_owned().await;
        // The work outlives a step that times out, and the next step finds its result.
        let verify = spawn_bounded(async move {
            verified.retain(|_, time| time.elapsed() < VALID_FOR);
            for blob in blobs {
                let key = (holder.clone(), owner.clone(), blob.digest.clone());
                if verified.contains_key(&key) {
                    continue;
                }
                if let Err(error) = verify_blob(&mesh, &holder, owner.clone(), blob).await {
                    tracing::debug!(%error, node = %holder, "failed to verify a blob of a pushed image");
                    return false;
                }
                verified.insert(key, Instant::now());
            }
            true
        });
        verify.await.unwrap_or(false)
    }
}

/// The outcome precedes the blob, so the stream is dropped before its transfer.
async fn verify_blob(mesh: &Mesh, holder: &NodeId, owner: ImageOwner, blob: BlobRef) -> io::Result<()> {
    let header = serde_json::to_vec(&BlobHeader { owner, blob, verify: true })?;
    let address = Address::new(holder, wire::READ);
    let opened = mesh.open(&address, Class::Bulk, wire::STREAM_VERSION, header.into(), STEP_TIME).await;
    let (_, mut duplex) = opened.map_err(io::Error::other)?;
    wire::receive_outcome(&mut duplex.receive).await
}
