//! Finds the running edge process, or starts one with its predecessor's sockets.

use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use tokio::net::UnixStream;
use tokio::process::Command;

use shoal_edge::dns::DnsSockets;
use shoal_edge::files;
use shoal_edge::link::EdgeLink;
use shoal_edge::protocol::{EdgeOptions, EdgeStatus, TableUpdate};
use shoal_edge::sockets::{NamedSockets, SocketSet};
use shoal_runtime::cgroup;
use shoal_world::World;
use shoal_world::task::{spawn_blocking, spawn_bounded};

/// The running binary, even if its file was replaced or removed.
const BINARY: &str = "/proc/self/exe";

/// What starting an edge server takes.
pub struct EdgeLauncher {
    /// The node's run directory.
    pub run: PathBuf,
    /// The control group of the process, outside that of the node's systemd unit.
    pub cgroup: PathBuf,
    /// Its options.
    pub options: EdgeOptions,
    /// The DNS sockets. The node process keeps them open, so that queries wait instead of failing during a restart.
    pub dns: SocketSet,
    /// For a server inside the node process.
    pub world: World,
}

impl EdgeLauncher {
    /// The sockets for a new server: those of `running`, and the DNS sockets.
    pub(super) async fn sockets(&self, running: Option<&mut EdgeLink>) -> io::Result<NamedSockets> {
        let sockets = SocketSet::default();
        if let Some(link) = running {
            sockets.extend(link.sockets().await?);
        }
        sockets.extend(self.dns.duplicate_all()?);
        sockets.duplicate_all()
    }

    /// Starts an edge process and returns when it serves.
    pub(super) async fn start(
        &self,
        sockets: &NamedSockets,
        tables: TableUpdate,
    ) -> io::Result<(EdgeLink, EdgeStatus)> {
        let (ours, theirs) = UnixStream::pair()?;
        // The child forks and exits at once; the runtime reaps it.
        let _child = Command::new(BINARY)
            .arg0("shoal")
            .arg("edge")
            .arg(std::path::absolute(&self.run)?)
            .env_clear()
            .current_dir("/")
            .stdin(OwnedFd::from(theirs.into_std()?))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        let mut link = EdgeLink::greet(ours).await?;
        if let Err(error) = cgroup::enter(&self.cgroup, link.greeting.pid) {
            tracing::warn!(%error, "the edge process remains in the cgroup of the node process");
        }
        match link.start(self.options.clone(), sockets, tables).await {
            Ok(status) => Ok((link, status)),
            Err(error) => Err(self.lost(link.greeting.pid, error).await),
        }
    }

    /// Starts a server inside this process and retires the edge process, if there is one.
    pub(super) async fn start_in_process(&self, sockets: NamedSockets, tables: TableUpdate) -> io::Result<EdgeLink> {
        let (stream, server) = EdgeLink::in_process(self.options.clone(), sockets, &self.run, self.world.clone())?;
        spawn_bounded(server);
        let mut link = EdgeLink::greet(stream).await?;
        link.update(tables).await?;
        if let Err(error) = files::unpublish(&self.run) {
            tracing::warn!(%error, "cannot remove the socket of the previous edge process");
        }
        Ok(link)
    }

    /// Kills the edge process if `error` says that it hangs, and describes the failure.
    pub(super) async fn lost(&self, pid: u32, error: io::Error) -> io::Error {
        if error.kind() == io::ErrorKind::TimedOut
            && let Err(error) = stop(&self.run).await
        {
            return error;
        }
        io::Error::new(error.kind(), format!("lost the connection to the edge process {pid}: {error}"))
    }
}

/// Connects to the edge process if one runs. One that hangs or cannot hand over its sockets is killed.
pub(super) async fn find(run: &Path) -> io::Result<Option<EdgeLink>> {
    use io::ErrorKind as Kind;
    let error = match EdgeLink::connect(run).await {
        Ok(link) => return Ok(Some(link)),
        Err(error) => error,
    };
    match error.kind() {
        // `InvalidInput`: the path is too long for a socket.
        Kind::NotFound | Kind::ConnectionRefused | Kind::InvalidInput => {}
        Kind::TimedOut
        | Kind::WouldBlock
        | Kind::Unsupported
        | Kind::InvalidData
        | Kind::UnexpectedEof
        | Kind::ConnectionReset => {
            tracing::warn!(%error, "cannot use the running edge process; stopping it");
        }
        // A failure of this process, such as a lack of descriptors, is no reason to stop the other.
        _ => return Err(error),
    }
    stop(run).await.map(|()| None)
}

/// The DNS sockets at the bridge address `ip`: those of the running edge process, or else new ones.
pub async fn dns_sockets(run: &Path, ip: IpAddr) -> io::Result<DnsSockets> {
    if let Some(mut link) = find(run).await? {
        let sockets = SocketSet::default();
        let inherited = link.sockets().await.map(|inherited| sockets.extend(inherited));
        match inherited.and_then(|()| DnsSockets::from_set(&sockets)) {
            Ok(dns) if dns.address.ip() == ip => return Ok(dns),
            Ok(_) => {}
            Err(error) => {
                tracing::warn!(%error, "the running edge process does not share its sockets; stopping it");
                stop(run).await?;
            }
        }
    }
    DnsSockets::bind(ip).await
}

/// Identifies the running binary by its file, which an upgrade replaces.
pub fn binary_identity() -> String {
    let file =
        std::fs::metadata(BINARY).map(|file| (file.dev(), file.ino(), file.len(), file.mtime(), file.mtime_nsec()));
    format!("{} {:?}", env!("CARGO_PKG_VERSION"), file.ok())
}

async fn stop(run: &Path) -> io::Result<()> {
    let run = run.to_owned();
    spawn_blocking(move || files::stop(&run)).await?
}
