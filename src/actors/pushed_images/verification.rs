//! Verifies the copies that remain before a holder leaves. The catalog only says that a node once had intact blobs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::blobs::BlobStore;
use super::record::StoredCatalog;
use shoal_kube::status::Status;
use shoal_mesh::address::{Address, CallError, Class, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::router::{Handler, Protocol};
use shoal_mesh::sender::Senders;
use shoal_model::NodeId;
use shoal_procedure::image_catalog::{BlobRef, ImageOwner};
use shoal_procedure::image_upkeep::describe;
use shoal_store::Store;
use shoal_world::task::{spawn_blocking, spawn_bounded};

/// Less than the client waits for a step of the removal. It repeats the step until all copies are verified.
const STEP_TIME: Duration = Duration::from_secs(3);
/// How long a verified blob is not read again.
const VALID_FOR: Duration = Duration::from_mins(30);

/// The mesh protocol and its handler. The response says whether all blobs are intact; a damaged one is deleted, so that
/// the leader's repair replaces it.
pub struct BlobVerifier {
    blobs: BlobStore,
    /// When each blob was verified, by owner and digest. Locked while blobs are read.
    verified: Arc<Mutex<BTreeMap<(ImageOwner, String), Instant>>>,
}

impl Protocol for BlobVerifier {
    const ACTOR: &'static str = "pushed-images/verify";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = (ImageOwner, Vec<BlobRef>);
    type Answer = bool;

    fn senders(_: &Self::Request) -> Senders {
        Senders::Voters
    }
}

impl BlobVerifier {
    pub fn export(mesh: &Mesh, blobs: BlobStore) {
        mesh.exports().serve::<Self>(Self::ACTOR, Arc::new(Self { blobs, verified: Arc::default() }));
    }
}

#[async_trait]
impl Handler<Self> for BlobVerifier {
    async fn handle(&self, _: &NodeId, (owner, blobs): (ImageOwner, Vec<BlobRef>)) -> Result<bool, Rejection> {
        let Ok(mut verified) = self.verified.clone().try_lock_owned() else { return Ok(false) };
        let store = self.blobs.clone();
        // The work outlives a call that times out, and the next call finds its result.
        let verify = spawn_bounded(async move {
            verified.retain(|_, time| time.elapsed() < VALID_FOR);
            for BlobRef { digest, .. } in blobs {
                let key = (owner.clone(), digest);
                if !verified.contains_key(&key) {
                    let (store, (owner, digest)) = (store.clone(), key.clone());
                    if !matches!(spawn_blocking(move || store.verify(&owner, &digest)).await, Ok(Ok(true))) {
                        return false;
                    }
                    verified.insert(key, Instant::now());
                }
            }
            true
        });
        Ok(verify.await.unwrap_or(false))
    }
}

/// The images that `node` holds, and of which no other reachable holder has a verified copy yet.
pub async fn unverified_copies(mesh: &Mesh, store: &Store, node: &str) -> Result<Vec<String>, Status> {
    let (view, deadline) = (mesh.view().borrow().clone(), Instant::now() + STEP_TIME);
    let mut references = Vec::new();
    for StoredCatalog { catalog, .. } in StoredCatalog::all(store)? {
        for image in catalog.images.iter().filter(|image| image.nodes.iter().any(|holder| holder == node)) {
            let mut is_verified = false;
            for holder in image.nodes.iter().filter(|holder| *holder != node).map(|name| NodeId(name.as_str().into())) {
                let left = deadline.saturating_duration_since(Instant::now());
                if is_verified || left.is_zero() || !view.reaches(&holder) {
                    continue;
                }
                let address = Address::new(&holder, BlobVerifier::ACTOR);
                let call = mesh.call::<BlobVerifier>(&address, (catalog.owner.clone(), image.blobs()), left);
                // Release 0.3.0 cannot verify on request.
                is_verified = matches!(call.await, Ok(true) | Err(CallError::Refused(Rejection::UnknownActor(_))));
            }
            references.extend((!is_verified).then(|| describe(&catalog, image)));
        }
    }
    Ok(references)
}
