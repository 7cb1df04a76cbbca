//! Objects on their way from a replica to a worker: one stream of the mesh, with length-delimited MessagePack frames.
//!
//! The worker opens it with a [`FeedRequest`]. Each frame that it sends is a revision that it waits for, and is answered at once,
//! so it is the heartbeat too. The replica sends [`FeedFrame`]s. What is sent is decided by the name in the worker's certificate
//! alone.
//!
//! Rooms: `server` the replica's side, `follower` the worker's, `directory` what the worker keeps of other nodes and their pods.

pub mod directory;
pub mod follower;
pub mod server;

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::{SinkExt as _, StreamExt as _};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tokio_util::codec::{FramedRead, FramedWrite, LengthDelimitedCodec};

use shoal_mesh::address::{Address, Class};
use shoal_mesh::fabric::{Duplex, ReceiveStream, SendStream};
use shoal_mesh::handle::Mesh;
use shoal_model::message_pack;
use shoal_model::{NodeId, ObjectKey, Revision};
use shoal_plan::cluster::directory::DirectoryChanges;
use shoal_store::Replica;

const ACTOR: &str = "feed";
const VERSION: u16 = 1;
/// Bytes of a frame to a worker: twice the largest transaction.
const MAX_FRAME: usize = 2 * shoal_store::handle::TXN_BYTES;
/// Bound on opening a stream: a replica reads its store for its first follower.
const OPEN_WITHIN: Duration = Duration::from_secs(5);
/// Time between two heartbeats of a worker.
const HEARTBEAT: Duration = Duration::from_secs(5);
/// A stream ends when the other side has read nothing, or a worker said nothing, for so long.
const STALLED_AFTER: Duration = Duration::from_secs(30);

/// How a worker begins.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct FeedRequest {
    /// The revision of its copy; a replica that is not as far refuses.
    pub revision: Revision,
    /// Whether changes since then will do.
    pub resumes: bool,
    /// Whether it takes [`FeedFrame::Nodes`] in place of the objects of other nodes.
    #[serde(default)]
    pub directory: bool,
    /// Whether it can decode directory entries that have a WireGuard record.
    #[serde(default)]
    pub tunnels: bool,
}

/// What a replica sends.
#[derive(Debug, Serialize, Deserialize)]
pub enum FeedFrame {
    /// A part of an update.
    Object {
        /// Which.
        key: ObjectKey,
        /// Its revision and JSON; `None` where the worker has it no more.
        version: Option<(Revision, Bytes)>,
        /// Whether it is the worker's own.
        own: bool,
    },
    /// The end of an update; before it nothing of the update counts.
    End {
        /// The revision that the copy is at with it.
        revision: Revision,
        /// Whether it has all objects.
        whole: bool,
    },
    /// At the beginning, and when it changes.
    Source(FeedSource),
    /// A part of an update: entries of the directory of nodes.
    Nodes(DirectoryChanges),
}

impl FeedFrame {
    /// Each worker is sent the entry of each node, so these go without the names of their fields; readers take either form.
    fn encode(&self) -> io::Result<Bytes> {
        match self {
            Self::Nodes(_) => rmp_serde::to_vec(self).map(Bytes::from).map_err(io::Error::other),
            _ => encode(self),
        }
    }
}

/// What a replica says of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedSource {
    /// Voters and standbys.
    pub replicas: Vec<Replica>,
    /// Whether it reaches no quorum: another may know more.
    pub stale: bool,
    /// Whether it sends the directory; an older release sends Node objects, whatever it is asked.
    #[serde(default)]
    pub directory: bool,
}

/// One end of the stream.
pub struct FeedStream {
    send: FramedWrite<Box<dyn SendStream>, LengthDelimitedCodec>,
    receive: FramedRead<Box<dyn ReceiveStream>, LengthDelimitedCodec>,
}

impl FeedStream {
    /// The worker's end.
    ///
    /// # Errors
    /// Where `replica` is not reached, or refuses.
    pub async fn open(mesh: &Mesh, replica: &NodeId, request: FeedRequest) -> io::Result<Self> {
        let to = Address::new(replica, ACTOR);
        let opened = mesh.open(&to, Class::Watch, VERSION, encode(&request)?, OPEN_WITHIN).await;
        Ok(Self::new(opened.map_err(io::Error::other)?.1, MAX_FRAME))
    }

    fn new(duplex: Duplex, max_received: usize) -> Self {
        let codec = |max| LengthDelimitedCodec::builder().max_frame_length(max).new_codec();
        Self {
            send: FramedWrite::new(duplex.send, codec(MAX_FRAME)),
            receive: FramedRead::new(duplex.receive, codec(max_received)),
        }
    }

    async fn send(&mut self, frames: impl IntoIterator<Item = io::Result<Bytes>>) -> io::Result<()> {
        for frame in frames {
            timeout(STALLED_AFTER, self.send.feed(frame?)).await??;
        }
        timeout(STALLED_AFTER, futures::SinkExt::<Bytes>::flush(&mut self.send)).await?
    }

    /// The next frame. Cancel-safe.
    ///
    /// # Errors
    /// Where the stream has ended, or has something else.
    pub async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let frame = self.receive.next().await.ok_or(io::ErrorKind::UnexpectedEof)??;
        message_pack::decode(&frame).map_err(io::Error::other)
    }
}

fn encode(message: &impl Serialize) -> io::Result<Bytes> {
    rmp_serde::to_vec_named(message).map(Bytes::from).map_err(io::Error::other)
}
