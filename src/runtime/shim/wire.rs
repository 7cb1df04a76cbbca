//! Messages between node, zygote and shims: JSON packets on `SOCK_SEQPACKET` sockets, with file descriptors beside them.

use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsRawFd as _, BorrowedFd, FromRawFd as _, OwnedFd, RawFd};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use nix::sys::socket::{
    AddressFamily, Backlog, ControlMessage, ControlMessageOwned, MsgFlags, SockFlag, SockType, UnixAddr, accept4, bind,
    listen, recv, recvmsg, sendmsg, socket,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::container::Stdin;
use crate::handlers::program::OciProgram;
use crate::userns::UserNamespace;
use crate::{Exit, Phase};

/// Largest packet: a socket's default send buffer holds it.
pub const MESSAGE_BYTES: usize = 128 << 10;
/// File descriptors beside one packet, at most.
const FDS: usize = 4;
/// Connections that wait to be accepted.
const BACKLOG: i32 = 64;

/// What the zygote is asked: a shim for the pod whose directory this is. It answers with a [`Reply`].
#[derive(Debug, Serialize, Deserialize)]
pub struct Spawn {
    /// The pod's directory; the shim listens on `shim.sock` in it.
    pub directory: PathBuf,
}

/// Name of the socket in a pod's directory.
pub const SOCKET: &str = "shim.sock";

/// What a shim is asked; one request a connection. Containers go by the names of their directories.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Make and start a container. Answered when its program runs.
    Start(Box<Start>),
    /// Signal its first process.
    Signal {
        /// Which.
        container: String,
        /// What.
        signal: i32,
    },
    /// Answered with [`Reply::Exited`] when it has ended.
    Wait {
        /// Which.
        container: String,
    },
    /// Answered with [`Reply::States`].
    States,
    /// Run another process; answered twice, with [`Reply::Running`] and [`Reply::ExecEnded`]. Closing the connection
    /// ends the process.
    Exec(Box<Exec>),
    /// Join its first process. Pipes for standard output and error come beside the message; answered twice, as an exec, and
    /// first with the container's standard input, or the master of its terminal, where it has one.
    Attach {
        /// Which.
        container: String,
        /// Whether the client will write. A container whose input ends with its first client has no other.
        stdin: bool,
    },
    /// Forget an ended container.
    Forget {
        /// Which.
        container: String,
    },
    /// Kill everything and end. Answered when all have ended.
    Stop,
    /// Kill every container unless this is asked again in time.
    Hold {
        /// In how many milliseconds; `None`: no more. For shims of older releases.
        within_ms: Option<u64>,
        /// When, in milliseconds of [`crate::uptime`]: however late this is read, the time is the same.
        #[serde(default)]
        until_ms: Option<u64>,
    },
}

/// A container to start; its directory has `config.json` (the OCI spec).
#[derive(Debug, Serialize, Deserialize)]
pub struct Start {
    /// Name of its directory below the pod's.
    pub container: String,
    /// The CRI log.
    pub log: PathBuf,
    /// Whether it gets a terminal.
    pub tty: bool,
    /// What its standard input is.
    #[serde(default)]
    pub stdin: Stdin,
    /// Directory of the image store's layers.
    pub layers: PathBuf,
    /// Its layers in there, topmost first.
    pub lower: Vec<String>,
    /// The writable directory.
    pub upper: PathBuf,
    /// overlayfs's own directory, on the same file system.
    pub work: PathBuf,
    /// Its cgroup below the hierarchies' roots.
    pub cgroup: PathBuf,
    /// All that is mounted into it.
    pub volumes: Vec<Volume>,
    /// The namespaces that it joins.
    #[serde(default)]
    pub namespaces: Vec<Volume>,
    /// The pod's user namespace, for which layers and volumes are id-mapped.
    #[serde(default)]
    pub users: Option<UserNamespace>,
    /// Its processes outlive the first one, for they have no namespace of their own: they are ended with it.
    #[serde(default)]
    pub outlived: bool,
    /// Whether its OCI spec has hooks, which need the host's files.
    #[serde(default)]
    pub has_hooks: bool,
    /// As [`Request::Hold`] has it: a container never runs without its end.
    #[serde(default)]
    pub until_ms: Option<u64>,
    /// The handler that runs it in place of `libcontainer`.
    #[serde(default)]
    pub external: Option<External>,
    /// The SELinux label of its root file system.
    #[serde(default)]
    pub mount_label: Option<String>,
}

/// The OCI runtime program of a pod's RuntimeClass.
#[derive(Debug, Serialize, Deserialize)]
pub struct External {
    /// How to call it.
    pub(crate) program: OciProgram,
    /// The cgroup in which the pod's containers really run, if that is not their own.
    pub sandbox_cgroup: Option<PathBuf>,
}

/// A path of the node that is needed to make a container.
#[derive(Debug, Serialize, Deserialize)]
pub struct Volume {
    /// Where it is.
    pub source: PathBuf,
    /// Where the container's runtime finds it.
    pub target: PathBuf,
    /// Whether the container does not see what the node mounts there later.
    #[serde(default)]
    pub private: bool,
    /// Whether the node sees what the container mounts there, too.
    pub tells: bool,
    /// Whether it is not ID-mapped in a user namespace. An image volume is an overlay, which cannot be.
    #[serde(default)]
    pub keeps_ids: bool,
}

/// Another process. Without a terminal, standard input, output and error come beside the message.
#[derive(Debug, Serialize, Deserialize)]
pub struct Exec {
    /// In which container.
    pub container: String,
    /// Program and arguments.
    pub command: Vec<String>,
    /// Whether it gets a terminal, whose master then comes beside [`Reply::Running`].
    pub tty: bool,
}

/// What a shim, or the zygote, answers.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Reply {
    /// Done.
    Done,
    /// Done; the process's id on the node.
    Running(i32),
    /// The container has ended.
    Exited(Exit),
    /// The exec has ended, with this code.
    ExecEnded(i32),
    /// Every container that was started here.
    States(Vec<(String, Phase)>),
    /// No such container.
    Unknown,
    /// Not begun: there are too many already.
    Busy,
    /// It did not work.
    Failed(String),
}

/// Listens on [`SOCKET`] in the working directory, for this user only and without blocking.
pub fn listen_here() -> io::Result<OwnedFd> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let listener = socket(AddressFamily::Unix, SockType::SeqPacket, flags, None)?;
    let _ = std::fs::remove_file(SOCKET);
    bind(listener.as_raw_fd(), &UnixAddr::new(SOCKET)?)?;
    std::fs::set_permissions(SOCKET, std::fs::Permissions::from_mode(0o600))?;
    listen(&listener, Backlog::new(BACKLOG)?)?;
    Ok(listener)
}

/// Takes one connection.
pub fn accept(listener: &OwnedFd) -> io::Result<OwnedFd> {
    let fd = accept4(listener.as_raw_fd(), SockFlag::SOCK_CLOEXEC)?;
    // SAFETY: the kernel has just made this descriptor for this process.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Sends one packet.
pub fn send<T: Serialize>(socket: BorrowedFd<'_>, message: &T, fds: &[RawFd]) -> io::Result<()> {
    let bytes = serde_json::to_vec(message)?;
    if bytes.len() > MESSAGE_BYTES {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the command line or environment exceeds 128 KiB"));
    }
    let rights = [ControlMessage::ScmRights(fds)];
    let control = if fds.is_empty() { &[][..] } else { &rights[..] };
    sendmsg::<()>(socket.as_raw_fd(), &[IoSlice::new(&bytes)], control, MsgFlags::MSG_NOSIGNAL, None)?;
    Ok(())
}

/// Receives one packet and what came beside it; `None` when the other side has closed.
pub fn receive<T: DeserializeOwned>(socket: BorrowedFd<'_>) -> io::Result<Option<(T, Vec<OwnedFd>)>> {
    let fd = socket.as_raw_fd();
    let length = recv(fd, &mut [], MsgFlags::MSG_PEEK | MsgFlags::MSG_TRUNC)?;
    if length == 0 || length > MESSAGE_BYTES {
        return Ok(None);
    }
    let mut bytes = vec![0; length];
    let mut control = nix::cmsg_space!([RawFd; FDS]);
    let mut parts = [IoSliceMut::new(&mut bytes)];
    let message = recvmsg::<()>(fd, &mut parts, Some(&mut control), MsgFlags::MSG_CMSG_CLOEXEC)?;
    let mut fds = Vec::new();
    for part in message.cmsgs()? {
        if let ControlMessageOwned::ScmRights(raw) = part {
            // SAFETY: the kernel has just made these descriptors for this process; nothing else owns them.
            fds.extend(raw.into_iter().map(|fd| unsafe { OwnedFd::from_raw_fd(fd) }));
        }
    }
    Ok(Some((serde_json::from_slice(&bytes)?, fds)))
}
