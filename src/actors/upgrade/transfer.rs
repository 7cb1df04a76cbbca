//! Copies a binary from one node to another over a bulk stream of the mesh.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout};

use super::directory::UpgradeDirectory;
use super::verify::{self, OWN_BINARY};
use shoal_mesh::address::{Address, CallError, Class, Rejection};
use shoal_mesh::fabric::Duplex;
use shoal_mesh::handle::Mesh;
use shoal_mesh::router::{Stream, Streams};
use shoal_mesh::sender::Senders;
use shoal_model::{Backoff, NodeId};
use shoal_procedure::upgrade::operation::{Checksum, OfferedBinary};
use shoal_world::task::spawn_blocking;

const ACTOR: &str = "upgrade/binaries";
/// The header of a stream is the checksum as text.
const VERSION: u16 = 1;
const CHUNK_BYTES: u64 = 1 << 20;
/// The time limit of one chunk.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The time limit of a transfer at its source.
const SERVE_TIMEOUT: Duration = Duration::from_mins(30);
/// The number of transfers that a node serves at once. Further ones wait.
const MAX_SERVED: usize = 16;
const MAX_RETRIES: usize = 5;
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(8));

enum FetchError {
    /// Another attempt can succeed.
    Interrupted(io::Error),
    /// The source refused, or this node cannot store the binary.
    Permanent(io::Error),
}

struct BinaryServer {
    directory: UpgradeDirectory,
    slots: Arc<Semaphore>,
}

struct ServedBinary {
    file: tokio::fs::File,
    _slot: OwnedSemaphorePermit,
}

/// Lets members fetch this node's verified binaries, the running one, and the uploads for other architectures.
pub(super) fn serve(mesh: &Mesh, directory: UpgradeDirectory) {
    let server = BinaryServer { directory, slots: Arc::new(Semaphore::new(MAX_SERVED)) };
    mesh.exports().serve_streams(ACTOR, VERSION..=VERSION, Senders::Members, Arc::new(server));
}

/// Writes the offered binary to its partial file. The caller verifies it.
/// An interrupted transfer starts again while `is_wanted` returns true.
pub(super) async fn fetch(
    mesh: &Mesh,
    source: &str,
    offer: &OfferedBinary,
    directory: &UpgradeDirectory,
    is_wanted: &(dyn Fn() -> bool + Sync),
) -> io::Result<()> {
    let address = Address::new(&NodeId(source.into()), ACTOR);
    let started = Instant::now();
    let mut delays = RETRY_BACKOFF.delays().take(MAX_RETRIES);
    loop {
        let error = match fetch_once(mesh, &address, offer, directory).await {
            Ok(()) => return Ok(()),
            Err(FetchError::Permanent(error)) => return Err(error),
            Err(FetchError::Interrupted(error)) => error,
        };
        // A network that is too slow for the source's time limit would fail each further attempt too.
        let may_retry = started.elapsed() < SERVE_TIMEOUT && is_wanted();
        let Some(delay) = delays.next().filter(|_| may_retry) else { return Err(error) };
        tracing::warn!(source, %error, "failed to fetch the binary; retrying");
        sleep(delay).await;
    }
}

async fn fetch_once(
    mesh: &Mesh,
    address: &Address,
    offer: &OfferedBinary,
    directory: &UpgradeDirectory,
) -> Result<(), FetchError> {
    let header = Bytes::from(offer.sha256.to_string());
    let (_, mut duplex) = mesh.open(address, Class::Bulk, VERSION, header, STALL_TIMEOUT).await?;
    for offset in (0..offer.size_bytes).step_by(CHUNK_BYTES as usize) {
        let mut chunk = vec![0; CHUNK_BYTES.min(offer.size_bytes - offset) as usize];
        let received = timeout(STALL_TIMEOUT, duplex.receive.read_exact(&mut chunk)).await;
        received.map_err(io::Error::from).flatten().map_err(FetchError::Interrupted)?;
        let directory = directory.clone();
        let sha256 = offer.sha256.clone();
        let written = spawn_blocking(move || directory.write_chunk(&sha256, offset, &chunk)).await;
        written.map_err(io::Error::from).flatten().map_err(FetchError::Permanent)?;
    }
    Ok(())
}

impl From<CallError> for FetchError {
    fn from(error: CallError) -> Self {
        match &error {
            // A source that is starting has no actor yet. It can serve the binary later if it runs that binary.
            CallError::Refused(Rejection::Busy | Rejection::UnknownActor(_))
            | CallError::Unreachable(_)
            | CallError::Timeout
            | CallError::Lost(_)
            | CallError::Shed(_) => Self::Interrupted(io::Error::other(error)),
            CallError::Refused(_) => Self::Permanent(io::Error::other(error)),
        }
    }
}

#[async_trait]
impl Streams for BinaryServer {
    async fn open(&self, _: &NodeId, _: u16, header: Bytes) -> Result<Box<dyn Stream>, Rejection> {
        let sha256: Checksum = String::from_utf8_lossy(&header).parse().map_err(Rejection::UnknownMessage)?;
        let slot = Arc::clone(&self.slots).acquire_owned().await.map_err(|_| Rejection::Busy)?;
        let directory = self.directory.clone();
        let open = move || {
            if directory.has_binary(&sha256) {
                return std::fs::File::open(directory.binary(&sha256));
            }
            if verify::own_binary()?.sha256 == sha256 {
                return std::fs::File::open(OWN_BINARY);
            }
            std::fs::File::open(directory.partial(&sha256))
                .map_err(|error| io::Error::other(format!("{error}; run the command again to upload it")))
        };
        let file = spawn_blocking(open).await.map_err(io::Error::from).and_then(|file| file);
        let file = file.map_err(|error| Rejection::Failed(format!("failed to open the binary: {error}")))?;
        Ok(Box::new(ServedBinary { file: file.into(), _slot: slot }))
    }
}

#[async_trait]
impl Stream for ServedBinary {
    async fn serve(mut self: Box<Self>, mut duplex: Duplex) {
        let mut file = tokio::io::BufReader::with_capacity(CHUNK_BYTES as usize, &mut self.file);
        let copy = async {
            tokio::io::copy_buf(&mut file, &mut duplex.send).await?;
            duplex.send.shutdown().await
        };
        if let Ok(Err(error)) = timeout(SERVE_TIMEOUT, copy).await {
            tracing::debug!(%error, "the transfer of a binary was interrupted");
        }
    }
}

#[cfg(test)]
mod tests;
