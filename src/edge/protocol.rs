//! Messages between the node process and the edge process: length-prefixed MessagePack on a Unix stream socket.
//!
//! The edge process sends a [`Greeting`] and then answers each request. The framing, [`Greeting`] and [`Request::Sockets`] with
//! its answer are all that a handover needs from the old process, so they must stay compatible across releases. The other
//! messages are exchanged only between processes of one build.

use std::collections::BTreeSet;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::IpAddr;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::path::PathBuf;
use std::sync::Arc;

use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, recvmsg, sendmsg};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::UnixStream;

use crate::ingress::traffic::TrafficReport;
use crate::ingress::{BufferDisk, ConfigChange, IngressConfig};
pub use crate::proxy_ports::{IngressState, PortReport};
use crate::sockets::{NamedSockets, SocketName};
use shoal_model::dns_config::DnsConfig;
use shoal_model::message_pack::decode_named;
use shoal_model::{ObjectKey, Revision};
use shoal_node::net::names::NodeHosts;
use shoal_node::net::services::delta::ServiceDelta;
use shoal_route::failure::FailureReport;

/// Version of the handover messages. A process with another version is stopped instead of being asked for its sockets.
pub const VERSION: u32 = 1;
/// Bytes of the largest message.
const MAX_MESSAGE_BYTES: usize = 1 << 30;

/// The first message on every connection.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Greeting {
    /// See [`VERSION`].
    pub version: u32,
    /// The process that serves.
    pub pid: u32,
    /// Inode of its network namespace.
    pub network_namespace: u64,
    /// Its [`EdgeOptions::fingerprint`]; empty before it has options.
    pub fingerprint: String,
    /// The store revision of its tables.
    pub revision: Revision,
    /// Whether it listens at the Ingress ports.
    pub serves_ingress: bool,
}

/// The first message to a new edge process. It is followed by sockets and answered with an [`EdgeReply`].
#[derive(Serialize, Deserialize)]
pub(crate) struct EdgeStart {
    pub options: EdgeOptions,
    pub tables: TableUpdate,
}

/// What a serving edge process is asked.
#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// Answered with its sockets. It keeps serving.
    Sockets,
    /// Answered with an [`EdgeReply`]. An update without changes is the health check.
    Update(TableUpdate),
}

/// The status, or why the request failed.
pub(crate) type EdgeReply = Result<EdgeStatus, String>;

/// What is fixed for the life of an edge process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EdgeOptions {
    /// Identifies the binary.
    pub build: String,
    /// The node's name.
    pub node: String,
    /// The cluster's DNS domain.
    pub domain: String,
    /// The cluster's pod ranges, separated by a comma: DNS clients.
    pub pods: String,
    /// Addresses that lead to this DNS server, including the one that it listens at.
    pub own: Vec<IpAddr>,
    /// The node's addresses, from which pods with the host network query.
    pub node_addresses: Vec<IpAddr>,
    /// The file that names the upstream DNS servers.
    pub resolv_conf: PathBuf,
    /// Ingress port for HTTP.
    pub http_port: u16,
    /// Ingress port for HTTPS and HTTP/3.
    pub https_port: u16,
    /// Bytes of the largest request body; 0 for no limit.
    pub max_body: u64,
    /// Where large request bodies are buffered.
    #[serde(default)]
    pub buffer_disk: BufferDisk,
    /// What is logged, and how.
    pub log: LogOptions,
}

/// The node's log settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogOptions {
    /// Directives of `log.filter`.
    pub filter: String,
    /// Whether lines are JSON objects.
    pub is_json: bool,
}

/// Changes of the tables, applied as a whole.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct TableUpdate {
    /// The store revision that the tables have afterwards.
    pub revision: Revision,
    /// Whether `services` replaces all Services and EndpointSlices.
    pub is_full: bool,
    /// Services and EndpointSlices.
    pub services: Vec<ServiceDelta>,
    /// Inputs of the endpoint choice, if they changed.
    pub topology: Option<Topology>,
    /// The names of all namespaces, if they changed.
    pub namespaces: Option<BTreeSet<Arc<str>>>,
    /// The names and addresses of all nodes, if they may have changed.
    pub nodes: Option<NodeHosts>,
    /// Static DNS records, rewrites and stub domains, if they changed.
    pub dns_config: Option<DnsConfig>,
    /// The CAs of the API servers in PEM, if they may have changed.
    pub cluster_ca: Option<String>,
    /// Ingress routes and certificates.
    pub ingress: IngressUpdate,
}

/// What decides which endpoints this node prefers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topology {
    /// The node's zone.
    pub zone: Option<Arc<str>>,
    /// Nodes whose endpoints are avoided.
    pub suspected: Arc<BTreeSet<String>>,
}

/// A change of what the Ingress proxy serves.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum IngressUpdate {
    /// No change.
    #[default]
    Keep,
    /// Close the ports.
    Close,
    /// Listen, and serve this.
    Serve(Box<IngressConfig>),
    /// Change what the previous update of this connection has set.
    Change(Box<ConfigChange>),
}

/// What the edge process reports after each update.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EdgeStatus {
    /// The Ingress ports.
    pub ingress: IngressState,
    /// The ports of Ingresses and Gateways, one by one.
    pub ports: PortReport,
    /// Upstream DNS servers that do not answer.
    pub dead_upstreams: Vec<IpAddr>,
    /// DNS queries since the process started: for cluster names, forwarded, failed.
    pub dns_counts: [u64; 3],
    /// Ingress requests since the process started: all, unrouted, failed.
    pub ingress_counts: [u64; 3],
    /// The traffic of Ingress routes since the last status.
    #[serde(default)]
    pub traffic: TrafficReport,
    /// The recent failures of backends and lookups. `None` if they were sent a moment ago.
    #[serde(default)]
    pub failures: Option<FailureReport>,
    /// CA bundles, each with an unsupported form of client certificate that was presented since the last status.
    #[serde(default)]
    pub refused_certificates: Vec<(ObjectKey, String)>,
    /// Log lines since the last status.
    pub log: String,
    /// Log lines dropped since the last status.
    pub dropped_log_lines: u64,
}

impl EdgeOptions {
    /// Equal for equal options and binaries.
    pub fn fingerprint(&self) -> String {
        format!("{self:?}")
    }
}

/// Sends one message.
pub(crate) async fn send(stream: &mut UnixStream, message: &impl Serialize) -> io::Result<()> {
    let bytes = rmp_serde::to_vec_named(message).map_err(io::Error::other)?;
    stream.write_u32(checked_length(bytes.len())? as u32).await?;
    stream.write_all(&bytes).await
}

/// Receives one message. It reads no byte beyond it, which could have a descriptor attached.
pub(crate) async fn receive<T: DeserializeOwned>(stream: &mut UnixStream) -> io::Result<T> {
    let mut bytes = vec![0; checked_length(stream.read_u32().await? as usize)?];
    stream.read_exact(&mut bytes).await?;
    decode_named(&bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Sends the names as a message, then one byte per socket with its descriptor attached.
pub(crate) async fn send_sockets(stream: &mut UnixStream, sockets: &NamedSockets) -> io::Result<()> {
    send(stream, &sockets.iter().map(|(name, _)| *name).collect::<Vec<_>>()).await?;
    let fd = stream.as_raw_fd();
    for (_, socket) in sockets {
        let attach = || {
            let rights = [socket.as_raw_fd()];
            let control = [ControlMessage::ScmRights(&rights)];
            Ok(sendmsg::<()>(fd, &[IoSlice::new(&[0])], &control, MsgFlags::MSG_NOSIGNAL, None)?)
        };
        stream.async_io(Interest::WRITABLE, attach).await?;
    }
    Ok(())
}

/// Receives what [`send_sockets`] sent.
pub(crate) async fn receive_sockets(stream: &mut UnixStream) -> io::Result<NamedSockets> {
    let (fd, mut sockets) = (stream.as_raw_fd(), Vec::new());
    for name in receive::<Vec<SocketName>>(stream).await? {
        sockets.push((name, stream.async_io(Interest::READABLE, || receive_descriptor(fd)).await?));
    }
    Ok(sockets)
}

fn receive_descriptor(stream: RawFd) -> io::Result<OwnedFd> {
    let (mut byte, mut control) = ([0], nix::cmsg_space!(RawFd));
    let mut parts = [IoSliceMut::new(&mut byte)];
    let message = recvmsg::<()>(stream, &mut parts, Some(&mut control), MsgFlags::MSG_CMSG_CLOEXEC)?;
    let mut received = Vec::new();
    for part in message.cmsgs()? {
        if let ControlMessageOwned::ScmRights(fds) = part {
            // SAFETY: the kernel has just created these descriptors for this process; nothing else owns them.
            received.extend(fds.into_iter().map(|fd| unsafe { OwnedFd::from_raw_fd(fd) }));
        }
    }
    received
        .pop()
        .ok_or_else(|| io::Error::new(io::ErrorKind::UnexpectedEof, "the message is missing a socket descriptor"))
}

fn checked_length(bytes: usize) -> io::Result<usize> {
    if bytes > MAX_MESSAGE_BYTES {
        let message = format!("a message of {bytes} bytes exceeds the limit of {MAX_MESSAGE_BYTES}");
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    Ok(bytes)
}
