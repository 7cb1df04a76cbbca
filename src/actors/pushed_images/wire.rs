//! The mesh protocols of pushed images: two calls, and two streams that each carry one blob.
//!
//! The serving end of a stream sends an outcome: before the blob that it sends, or after the blob that it receives.

use std::io;
use std::pin::pin;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::blobs::{CHUNK_BYTES, STALL_TIMEOUT};
use shoal_mesh::address::Class;
use shoal_mesh::fabric::{ReceiveStream, SendStream};
use shoal_mesh::router::Protocol;
use shoal_mesh::sender::Senders;
use shoal_procedure::image_catalog::{BlobRef, ImageOwner, ResolvedImage};

/// The stream from which the caller reads a blob.
pub const READ: &str = "pushed-images/read";
/// The stream to which a voter writes a blob.
pub const WRITE: &str = "pushed-images/write";
pub const STREAM_VERSION: u16 = 1;

/// An outcome is any number of `WORKING`, then `DONE`, or `FAILED` and a message up to the end of the stream.
const WORKING: u8 = 0;
const DONE: u8 = 1;
const FAILED: u8 = 2;
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Two hours.
const MAX_KEEPALIVES: usize = 1440;
const MAX_MESSAGE_BYTES: u64 = 1024;

/// The header of both streams, as JSON.
#[derive(Serialize, Deserialize)]
pub struct BlobHeader {
    pub owner: ImageOwner,
    pub blob: BlobRef,
    /// The sender verifies its file first: the reader has received wrong content, or another holder is leaving.
    pub verify: bool,
}

/// Returns the blobs that a node lacks, and protects the others from the collection.
pub struct ClaimBlobs;

/// Resolves a reference for a worker.
pub struct ResolveImage;

impl Protocol for ClaimBlobs {
    const ACTOR: &'static str = "pushed-images/claim";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = (ImageOwner, Vec<BlobRef>);
    type Answer = Vec<BlobRef>;

    fn senders(_: &Self::Request) -> Senders {
        Senders::Voters
    }
}

impl Protocol for ResolveImage {
    const ACTOR: &'static str = "pushed-images/resolve";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    /// The pod's namespace and the reference.
    type Request = (String, String);
    type Answer = Option<ResolvedImage>;

    /// The target of a volume move resolves an image before it has a pod. The digests give no access to the blobs.
    fn senders(_: &Self::Request) -> Senders {
        Senders::Members
    }
}

/// Runs `work` and sends its outcome.
pub async fn send_outcome<T>(
    send: &mut Box<dyn SendStream>,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let mut work = pin!(work);
    let result = loop {
        if let Ok(result) = timeout(KEEPALIVE_INTERVAL, &mut work).await {
            break result;
        }
        send_bytes(send, &[WORKING]).await?;
    };
    match result {
        Ok(value) => send_bytes(send, &[DONE]).await.map(|()| value),
        Err(error) => {
            let message = error.to_string();
            send_bytes(send, &[FAILED]).await?;
            send_bytes(send, message.as_bytes()).await?;
            send.shutdown().await?;
            Err(error)
        }
    }
}

/// Waits for the outcome of the peer's work.
pub async fn receive_outcome(receive: &mut Box<dyn ReceiveStream>) -> io::Result<()> {
    for _ in 0..MAX_KEEPALIVES {
        let byte = timeout(STALL_TIMEOUT, receive.read_u8()).await??;
        if byte == DONE {
            return Ok(());
        }
        if byte != WORKING {
            let mut message = Vec::new();
            let mut limited = receive.take(MAX_MESSAGE_BYTES);
            timeout(STALL_TIMEOUT, limited.read_to_end(&mut message)).await??;
            return Err(io::Error::other(String::from_utf8_lossy(&message).into_owned()));
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

/// Sends a file and ends the stream.
pub async fn send_file(mut send: Box<dyn SendStream>, mut file: tokio::fs::File) -> io::Result<()> {
    let mut chunk = Vec::<u8>::with_capacity(CHUNK_BYTES);
    while file.read_buf(&mut chunk).await? > 0 {
        send_bytes(&mut send, &chunk).await?;
        chunk.clear();
    }
    timeout(STALL_TIMEOUT, send.shutdown()).await?
}

async fn send_bytes(send: &mut Box<dyn SendStream>, bytes: &[u8]) -> io::Result<()> {
    timeout(STALL_TIMEOUT, send.write_all(bytes)).await?
}
