//! The clock, tasks, signals and private files on Linux, macOS and Windows. A node has `shoal-world` instead.

use std::fs::OpenOptions;
use std::io;
use std::path::PathBuf;

use futures::FutureExt as _;

use shoal_model::Timestamp;

#[allow(clippy::disallowed_methods, reason = "the client does not run in the simulator")]
pub fn now() -> Timestamp {
    Timestamp::default() + std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default()
}

/// Spawns work that ends with its connection or with the command.
pub fn spawn_bounded(work: impl Future + Send + 'static) {
    tokio::spawn(work.map(drop).boxed());
}

/// Catches Ctrl-C and SIGTERM from now on. The future completes at the first one.
#[cfg(unix)]
pub fn termination() -> io::Result<impl Future<Output = ()>> {
    use tokio::signal::unix::{SignalKind, signal};

    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}

/// Catches Ctrl-C from now on. The future completes at the first one.
#[cfg(windows)]
pub fn termination() -> io::Result<impl Future<Output = ()>> {
    let mut interrupt = tokio::signal::windows::ctrl_c()?;
    Ok(async move { _ = interrupt.recv().await })
}

/// Options to write a file with mode 0600. On Windows, the file inherits the permissions of its directory.
pub fn private_file() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options
}

/// `~/.kube/config`, whether or not it exists.
pub fn home_kubeconfig() -> Option<PathBuf> {
    let below = |variable| std::env::var_os(variable).map(|home| PathBuf::from(home).join(".kube").join("config"));
    if cfg!(windows) {
        below("HOME").filter(|path| path.exists()).or_else(|| below("USERPROFILE"))
    } else {
        below("HOME")
    }
}
