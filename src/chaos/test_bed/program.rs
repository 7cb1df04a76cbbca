//! Programs: `ip` and `nft` for the ground, and this binary again, in the network of a node.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sched::{CloneFlags, setns};
use nix::sys::signal::Signal;

use shoal_cli::failure::Failure;
use shoal_cli::sandbox::program::remove_settings;
pub use shoal_cli::sandbox::program::{ip, outcome};

/// How long `nft` may take.
const QUICK: Duration = Duration::from_secs(20);

/// Where `ip netns` pins a namespace.
pub fn pin(namespace: &str) -> PathBuf {
    Path::new("/run/netns").join(namespace)
}

/// A program in a network namespace. Unlike with `ip netns exec`, mounts stay those of the machine, which the pins of pods
/// and `/sys/fs/cgroup` need. It gets no signals from the terminal, and dies with the thread that starts it.
///
/// # Errors
/// Where the namespace is gone.
pub fn within(namespace: &str, program: &Path) -> Result<Command, Failure> {
    use std::os::unix::process::CommandExt;
    let file = File::open(pin(namespace))?;
    let mut command = Command::new(program);
    // SAFETY: between fork and exec only system calls are made.
    unsafe {
        command.pre_exec(move || {
            setns(&file, CloneFlags::CLONE_NEWNET)?;
            nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?;
            Ok(())
        });
    }
    command.process_group(0).stdin(Stdio::null()).env("NO_COLOR", "1");
    remove_settings(&mut command);
    Ok(command)
}

/// Runs a command to its end, or kills it after `bound`.
///
/// # Errors
/// What it complains about.
pub async fn bounded(command: Command, bound: Duration) -> Result<String, Failure> {
    let mut command = tokio::process::Command::from(command);
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    match tokio::time::timeout(bound, command.output()).await {
        Ok(output) => outcome(&output?),
        Err(_) => Err(Failure::new(format!("timed out after {bound:?}"))),
    }
}

/// Gives `nft` of a namespace a script.
pub async fn nft(namespace: &str, script: &str) -> Result<(), Failure> {
    let mut command = within(namespace, Path::new("nft"))?;
    let (reader, mut writer) = std::io::pipe()?;
    // A script is shorter than a pipe holds.
    writer.write_all(script.as_bytes())?;
    drop(writer);
    command.args(["-f", "-"]).stdin(reader);
    bounded(command, QUICK).await.map(drop).map_err(|failure| failure.context("nft"))
}
