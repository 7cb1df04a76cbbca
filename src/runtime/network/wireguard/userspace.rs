//! Starts and stops the `wireguard-go` process, which outlives the node process.
//!
//! `wireguard-go` expects its socket at a path that all network namespaces share. It gets a socket in the node's run
//! directory instead, and the shared path is a symbolic link that is needed only during the start, and by `wg`.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, setsid};
use socket2::{Domain, SockAddr, Socket, Type};
use tokio::process::Command;

use super::uapi;
use crate::cgroup;
use crate::volume::persistent::unless_missing;

/// Some releases of Debian and Ubuntu install the program under the second name, as `go install` does.
const PROGRAMS: [&str; 2] = ["wireguard-go", "wireguard"];
pub const SHARED_DIRECTORY: &str = "/var/run/wireguard";
const SOCKET_BACKLOG: i32 = 128;
const LOCK_ATTEMPTS: u32 = 500;
const LOCK_INTERVAL: Duration = Duration::from_millis(10);

/// The files of one device's process.
pub struct UserspaceProcess {
    pub socket: PathBuf,
    pid_file: PathBuf,
    shared_link: PathBuf,
    device: String,
}

impl UserspaceProcess {
    pub fn new(run: &Path, device: &str) -> Self {
        Self {
            socket: run.join("wg.sock"),
            pid_file: run.join("wg.pid"),
            shared_link: Path::new(SHARED_DIRECTORY).join(format!("{device}.sock")),
            device: device.to_owned(),
        }
    }

    /// Returns when the process responds. Call [`Self::stop`] first.
    pub async fn start(&self, program: &Path, group: Option<&Path>) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(SHARED_DIRECTORY)?;
        let _lock = lock_shared_directory().await;
        let listener = self.listen()?;
        // A real socket belongs to another program, and satisfies `wireguard-go` as well.
        if self.shared_link.is_symlink() {
            fs::remove_file(&self.shared_link)?;
        }
        if !self.shared_link.exists() {
            symlink(fs::canonicalize(&self.socket)?, &self.shared_link)?;
        }
        let pid = self.spawn(program, listener)?;
        fs::write(&self.pid_file, pid.to_string())?;
        if let Some(Err(error)) = group.map(|group| cgroup::enter(group, pid)) {
            tracing::warn!(%error, "wireguard-go remains in the cgroup of the node process");
        }
        uapi::read(&self.socket).await.map(drop)
    }

    /// Kills the process, if there is one, and removes its files.
    pub async fn stop(&self) -> io::Result<()> {
        // Not SIGTERM: the process may hang, or exit late and then unlink the socket of its successor.
        if let Some(pid) = self.pid() {
            let _ = kill(pid, Signal::SIGKILL);
        }
        if self.owns_shared_link() {
            let _lock = lock_shared_directory().await;
            if self.owns_shared_link() {
                unless_missing(fs::remove_file(&self.shared_link))?;
            }
        }
        unless_missing(fs::remove_file(&self.socket))?;
        unless_missing(fs::remove_file(&self.pid_file)).map(drop)
    }

    /// Whether a process was started since the last [`Self::stop`].
    pub fn has_files(&self) -> bool {
        self.pid_file.exists()
    }

    /// The recorded process, unless it has exited or its PID has been reused.
    pub fn pid(&self) -> Option<Pid> {
        let pid: i32 = fs::read_to_string(&self.pid_file).ok()?.parse().ok()?;
        let arguments = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
        let namespace = fs::read_link(format!("/proc/{pid}/ns/net")).ok()?;
        let is_here = namespace == fs::read_link("/proc/thread-self/ns/net").ok()?;
        (is_here && arguments.ends_with(&format!("\0--foreground\0{}\0", self.device))).then_some(Pid::from_raw(pid))
    }

    fn listen(&self) -> io::Result<OwnedFd> {
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.bind(&SockAddr::unix(&self.socket)?)?;
        // Before `listen`, because any client can read the private key.
        fs::set_permissions(&self.socket, Permissions::from_mode(0o600))?;
        socket.listen(SOCKET_BACKLOG)?;
        Ok(socket.into())
    }

    fn spawn(&self, program: &Path, listener: OwnedFd) -> io::Result<u32> {
        let mut command = Command::new(program);
        command.arg("--foreground").arg(&self.device).current_dir("/");
        command.env_clear().env("WG_UAPI_FD", "0").stdin(listener);
        // A pipe would kill the process after the node process has exited, and a file would grow without limit.
        command.stdout(Stdio::null()).stderr(Stdio::null());
        // SAFETY: one system call, which takes no lock and allocates nothing.
        unsafe { command.pre_exec(|| setsid().map(drop).map_err(io::Error::from)) };
        // Tokio reaps a child whose handle was dropped.
        command.spawn()?.id().ok_or_else(|| io::Error::other("the process has exited"))
    }

    /// Compares the directories, because the process may have removed its socket.
    fn owns_shared_link(&self) -> bool {
        let run = self.socket.parent().and_then(|run| fs::canonicalize(run).ok());
        fs::read_link(&self.shared_link).is_ok_and(|target| target.parent() == run.as_deref())
    }
}

/// Searches the absolute directories of `PATH`.
pub fn find_program() -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let directories: Vec<_> = std::env::split_paths(&path).filter(|directory| directory.is_absolute()).collect();
    let is_executable = |file: fs::Metadata| file.is_file() && file.permissions().mode() & 0o111 != 0;
    PROGRAMS.iter().find_map(|name| {
        directories.iter().map(|directory| directory.join(name)).find(|file| file.metadata().is_ok_and(is_executable))
    })
}

/// Keeps other nodes of this host from changing the link while a process starts, which could make it exit. Other users
/// may be able to hold the lock, so the caller proceeds without it after a while.
async fn lock_shared_directory() -> Option<Flock<File>> {
    for _ in 0..LOCK_ATTEMPTS {
        match Flock::lock(File::open(SHARED_DIRECTORY).ok()?, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => return Some(lock),
            Err((_, Errno::EWOULDBLOCK)) => tokio::time::sleep(LOCK_INTERVAL).await,
            Err(_) => break,
        }
    }
    None
}
