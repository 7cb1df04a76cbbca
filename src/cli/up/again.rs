//! A new beginning of the same process: what can only be done while no store is open, then the program once more, with the
//! same words. Nothing of the former tree can be left over that way, and containers notice as little as of any restart.

use std::convert::Infallible;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use crate::failure::Failure;
use shoal_actors::node::boot;
use shoal_actors::node::member_check::contacts::Contacts;
use shoal_actors::node::restart::Restart;
use shoal_actors::settings::NodeSettings;

/// This program where its file was replaced since.
const PROGRAM: &str = "/proc/self/exe";

/// Does what `restart` asks for and begins anew; returns only where that is impossible.
pub fn run(settings: &NodeSettings, restart: &Restart) -> Result<ExitCode, Failure> {
    match restart {
        Restart::Recover(rebuild) => match boot::rebuild(settings, rebuild) {
            Ok(revision) => {
                Contacts::record_recovery(&settings.data, rebuild.recovery);
                tracing::warn!(%revision, "recovered the quorum; this node is now the only voter");
            }
            // It starts as it was then.
            Err(error) => tracing::error!(failure = Failure::from(error).message(), "failed to recover the quorum"),
        },
        Restart::Rejoin => {}
        Restart::Out(_) => match begin()? {},
        Restart::Upgrade => return Ok(crate::upgrade::guard::begin(&settings.data)?),
        Restart::Renumber(raft_id) => {
            // The node then starts with its old ID and requests another.
            if let Err(error) = boot::renumber(settings, *raft_id) {
                tracing::error!(failure = Failure::from(error).message(), "failed to record the new Raft node ID");
            }
        }
    }
    eprintln!("the node process is starting again; containers keep running");
    match begin()? {}
}

fn begin() -> Result<Infallible, Failure> {
    let mut words = std::env::args_os();
    let program = std::env::current_exe().ok().filter(|path| path.exists());
    let mut command = Command::new(program.unwrap_or_else(|| PROGRAM.into()));
    if let Some(name) = words.next() {
        command.arg0(name);
    }
    Err(Failure::from(command.args(words).exec()).context("failed to restart the node process"))
}
