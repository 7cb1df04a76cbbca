//! A node's access to pushed images: it resolves references, and moves blobs from and to other nodes.

use std::io::{self, ErrorKind};
use std::slice;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::{BoxFuture, try_join};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::blobs::{BlobFile, BlobStore};
use super::record::StoredCatalog;
use super::wire::{self, BlobHeader, ClaimBlobs, ResolveImage};
use shoal_kube::status::{Reason, Status};
use shoal_mesh::address::{Address, CallError, Class, Rejection};
use shoal_mesh::fabric::Duplex;
use shoal_mesh::handle::Mesh;
use shoal_mesh::router::Protocol as _;
use shoal_model::{NodeId, SharedSort as _};
use shoal_procedure::image_catalog::{BlobRef, ImageOwner, PushedReference, ResolvedImage};
use shoal_store::{ReplicaRole, Store, level};
use shoal_view::ObjectCache;
use shoal_world::World;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// After this time a replica uses its local state, so that containers also start without a quorum.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of replicas that a worker tries for one reference.
const RESOLVE_ATTEMPTS: usize = 3;

/// The pushed images, as one node reaches them.
#[derive(shoal_model::ThreadSafe)]
pub struct PushedImages {
    pub mesh: Mesh,
    pub store: Store,
    pub cache: Arc<ObjectCache>,
    pub blobs: BlobStore,
    pub world: World,
    /// A lock for each blob that is being fetched, so that it travels once.
    fetches: Mutex<Vec<(BlobFile, Weak<tokio::sync::Mutex<()>>)>>,
}

impl PushedImages {
    pub fn new(mesh: Mesh, store: Store, cache: Arc<ObjectCache>, blobs: BlobStore, world: World) -> Arc<Self> {
        Arc::new(Self { mesh, store, cache, blobs, world, fetches: Mutex::default() })
    }

    /// The live nodes, in the order in which they get copies: this node, voters, standbys, workers.
    pub fn candidates(&self) -> Vec<String> {
        let mut nodes = self.members();
        nodes.retain(|node| self.is_live(node));
        nodes.shared_sort_by_key(|node| node != self.name());
        nodes
    }

    /// The image that `reference` means now. `None` if there is none that pods of `pod_namespace` may run.
    pub async fn resolve(&self, pod_namespace: &str, reference: &str) -> Result<Option<ResolvedImage>, Status> {
        let Some(parsed) = PushedReference::parse(reference) else { return Ok(None) };
        if !self.has_catalogs() {
            return self.resolve_remotely(pod_namespace, reference).await;
        }
        self.catch_up().await;
        let catalog = match StoredCatalog::read(&self.store, parsed.namespace) {
            Err(status) if status.reason == Reason::NotFound => return Ok(None),
            stored => stored?.catalog,
        };
        let image = catalog.resolve(pod_namespace, &parsed).cloned();
        Ok(image.map(|image| ResolvedImage { owner: catalog.owner, image }))
    }

    /// Returns those of `blobs` that `node` lacks, and protects the others from its collection. Only for voters.
    pub async fn missing_on(&self, node: &str, owner: &ImageOwner, blobs: &[BlobRef]) -> Result<Vec<BlobRef>, Status> {
        let to = address(node, ClaimBlobs::ACTOR);
        let call = self.mesh.call_while_alive::<ClaimBlobs>(&to, (owner.clone(), blobs.to_vec()), CALL_TIMEOUT);
        let missing = call.await.map_err(|error| unavailable(format!("failed to query node {node}: {error}")))?;
        // A peer must not obtain other blobs by naming them.
        Ok(blobs.iter().filter(|blob| missing.contains(blob)).cloned().collect())
    }

    /// Brings `blobs` into the local store, from `holders` or any replica.
    pub fn fetch<'a>(
        &'a self,
        owner: &'a ImageOwner,
        blobs: &'a [BlobRef],
        holders: &'a [String],
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let missing = self.blobs.claim(owner, blobs).await.map_err(|error| self.disk_failure(&error))?;
            for blob in &missing {
                self.fetch_blob(owner, blob, holders).await?;
            }
            Ok(())
        })
    }

    /// Makes `blobs` durable on `node`. Those that it lacks pass through this node, which must be a voter.
    pub fn copy_to<'a>(
        &'a self,
        node: &'a str,
        owner: &'a ImageOwner,
        blobs: &'a [BlobRef],
        holders: &'a [String],
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let missing = self.missing_on(node, owner, blobs).await?;
            self.fetch(owner, &missing, holders).await?;
            if node == self.name() {
                return Ok(());
            }
            for blob in missing {
                let Err(error) = self.send_blob(node, owner, &blob).await else { continue };
                // If the local file is the cause, the next attempt must not send it again.
                let _ = self.blobs.discard_if_damaged(owner, &blob.digest).await;
                return Err(unavailable(format!("failed to copy {} to node {node}: {error}", blob.digest)));
            }
            Ok(())
        })
    }

    /// All nodes, live or not, with the replicas first. A Node object that a user created is not a member.
    pub(super) fn members(&self) -> Vec<String> {
        let replicas = self.replicas();
        let mut nodes = replicas.clone();
        let snapshot = self.cache.snapshot();
        for (name, entry) in snapshot.nodes().all() {
            let name = name.to_string();
            if !replicas.contains(&name) && (!entry.addresses.is_empty() || self.is_live(&name)) {
                nodes.push(name);
            }
        }
        nodes
    }

    /// The voters, then the standbys.
    pub(super) fn replicas(&self) -> Vec<String> {
        let mut replicas = self.store.members();
        replicas.shared_sort_by_key(|replica| replica.standing == ReplicaRole::Learner);
        replicas.into_iter().map(|replica| replica.node).collect()
    }

    pub(super) fn is_replica(&self, node: &str) -> bool {
        self.store.members().iter().any(|replica| replica.node == node)
    }

    pub(super) fn has_catalogs(&self) -> bool {
        !self.store.is_worker() && self.is_replica(self.name())
    }

    /// Waits briefly until the store and the cache have every acknowledged write.
    pub(super) async fn catch_up(&self) {
        if self.store.level() < level::RETURNING_NODES {
            return;
        }
        let current = async {
            if let Ok(revision) = self.store.barrier().await {
                self.cache.reached(revision).await;
            }
        };
        let _ = timeout(CATCH_UP_TIMEOUT, current).await;
    }

    /// Converts an error of the local blob store.
    pub(super) fn disk_failure(&self, error: &io::Error) -> Status {
        let reason = match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Reason::InsufficientStorage,
            ErrorKind::InvalidData | ErrorKind::UnexpectedEof => Reason::BadRequest,
            _ => Reason::InternalError,
        };
        Status::new(reason, format!("failed to store the image on node {}: {error}", self.name()))
    }

    async fn resolve_remotely(&self, pod_namespace: &str, reference: &str) -> Result<Option<ResolvedImage>, Status> {
        let mut cause = "no replica is known".to_owned();
        let mut has_old_replica = false;
        for node in self.sources(&[]).into_iter().take(RESOLVE_ATTEMPTS) {
            let to = address(&node, ResolveImage::ACTOR);
            let request = (pod_namespace.to_owned(), reference.to_owned());
            match self.mesh.call_while_alive::<ResolveImage>(&to, request, CALL_TIMEOUT).await {
                Ok(resolved) => return Ok(resolved),
                Err(CallError::Refused(Rejection::UnknownActor(_))) if self.store.level() < level::RETURNING_NODES => {
                    has_old_replica = true;
                }
                Err(error) => cause = error.to_string(),
            }
        }
        // A cluster with a replica of an older release has no pushed images.
        if has_old_replica {
            return Ok(None);
        }
        Err(unavailable(format!("failed to resolve {reference}: {cause}")))
    }

    async fn fetch_blob(&self, owner: &ImageOwner, blob: &BlobRef, holders: &[String]) -> Result<(), Status> {
        let _turn = self.fetch_lock(BlobFile { owner: owner.clone(), blob: blob.clone() }).lock_owned().await;
        if self.blobs.claim(owner, slice::from_ref(blob)).await.is_ok_and(|missing| missing.is_empty()) {
            return Ok(());
        }
        let mut message = format!("failed to fetch {}: no reachable node has an intact copy", blob.digest);
        for node in self.sources(holders) {
            let mut result = self.receive_blob(&node, owner, blob, false).await;
            if let Err(error) = &result
                && error.kind() == ErrorKind::InvalidData
            {
                message.push_str(&format!("; node {node}: {error}"));
                result = self.receive_blob(&node, owner, blob, true).await;
            }
            match result {
                Ok(()) => return Ok(()),
                Err(error) if error.kind() == ErrorKind::StorageFull => return Err(self.disk_failure(&error)),
                Err(error) => message.push_str(&format!("; node {node}: {error}")),
            }
        }
        Err(unavailable(message))
    }

    /// The nodes to request from, live holders first. Only a replica can authorize the request of a worker.
    fn sources(&self, holders: &[String]) -> Vec<String> {
        let mut nodes = self.replicas();
        if self.has_catalogs() {
            nodes.retain(|node| !holders.contains(node));
            nodes.extend_from_slice(holders);
        }
        nodes.retain(|node| node != self.name());
        nodes.shared_sort_by_key(|node| (!self.is_live(node), !holders.contains(node)));
        nodes
    }

    fn fetch_lock(&self, file: BlobFile) -> Arc<tokio::sync::Mutex<()>> {
        let mut fetches = self.fetches.lock();
        fetches.retain(|(_, lock)| lock.strong_count() > 0);
        if let Some(lock) = fetches.iter().find(|(other, _)| *other == file).and_then(|(_, lock)| lock.upgrade()) {
            return lock;
        }
        let lock = Arc::new(tokio::sync::Mutex::new(()));
        fetches.push((file, Arc::downgrade(&lock)));
        lock
    }

    async fn receive_blob(&self, node: &str, owner: &ImageOwner, blob: &BlobRef, verify: bool) -> io::Result<()> {
        let mut duplex = self.open_stream(address(node, wire::READ), owner, blob, verify).await?;
        wire::receive_outcome(&mut duplex.receive).await?;
        self.blobs.write(owner, blob, &mut duplex.receive).await
    }

    async fn send_blob(&self, node: &str, owner: &ImageOwner, blob: &BlobRef) -> io::Result<()> {
        let file = self.blobs.read(owner, &blob.digest).await?;
        let Duplex { send, mut receive } = self.open_stream(address(node, wire::WRITE), owner, blob, false).await?;
        let sending = async move {
            // If this fails, so does the peer, whose outcome has the cause.
            let _ = wire::send_file(send, file).await;
            Ok::<(), io::Error>(())
        };
        try_join(sending, wire::receive_outcome(&mut receive)).await.map(drop)
    }

    async fn open_stream(&self, to: Address, owner: &ImageOwner, blob: &BlobRef, verify: bool) -> io::Result<Duplex> {
        let header = serde_json::to_vec(&BlobHeader { owner: owner.clone(), blob: blob.clone(), verify })?;
        let opened = self.mesh.open(&to, Class::Bulk, wire::STREAM_VERSION, header.into(), CALL_TIMEOUT).await;
        opened.map(|(_, duplex)| duplex).map_err(io::Error::other)
    }

    fn is_live(&self, node: &str) -> bool {
        let is_declared_dead = self.cache.snapshot().nodes().get(node).is_some_and(|entry| entry.declared);
        node == self.name() || (!is_declared_dead && self.mesh.view().borrow().reaches(&NodeId(node.into())))
    }

    fn name(&self) -> &str {
        &self.mesh.me().0
    }
}

pub(super) fn unavailable(message: String) -> Status {
    Status::new(Reason::ServiceUnavailable, message)
}

fn address(node: &str, actor: &str) -> Address {
    Address::new(&NodeId(node.into()), actor)
}
