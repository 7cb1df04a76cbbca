//! Flags of `shoal chaos`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::duration;

/// Flags of `shoal chaos`.
#[derive(Debug, Args)]
pub struct ChaosFlags {
    /// What to do
    #[command(subcommand)]
    pub command: ChaosCommand,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub enum ChaosCommand {
    /// Run a scenario on a temporary cluster. Requires root, `ip` and `nft`
    Run(ChaosRunFlags),
}

/// Flags of `shoal chaos run`.
#[derive(Debug, Clone, Args)]
#[command(
    after_help = "Exit code: 0 if all checks pass, 1 if a check or the run fails, 2 for a usage error.\n\nExamples (in the source tree):\n  sudo shoal chaos run config/chaos/rolling-kill.toml\n  sudo shoal chaos run config/chaos/cuts.toml --json run.json --html run.html\n  sudo shoal chaos run config/chaos/pauses.toml --duration 30s --logs logs"
)]
pub struct ChaosRunFlags {
    /// Scenario file
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Write the report to this file as JSON
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Write the report to this file as an HTML page
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Directory for the nodes' data, which must be empty or absent and is removed at the end [default: a temporary
    /// directory]
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Save the nodes' logs in this directory
    #[arg(long, value_name = "DIR")]
    pub logs: Option<PathBuf>,
    /// Number of nodes, 1 to 32 [default: from the scenario]
    #[arg(long, value_name = "N")]
    pub nodes: Option<u8>,
    /// Duration of the load, such as 30s; faults that end later are skipped [default: from the scenario]
    #[arg(long, value_name = "DURATION", value_parser = duration::or_seconds)]
    pub duration: Option<Duration>,
    /// Import this image archive into every node before the load starts; can be repeated
    #[arg(long, value_name = "FILE")]
    pub image: Vec<PathBuf>,
    /// Run the nodes with this `shoal` binary, for example another release [default: this binary]
    #[arg(long, value_name = "FILE")]
    pub node_binary: Option<PathBuf>,
    /// Run every other node, starting with the first, with this binary of an earlier release
    #[arg(long, value_name = "FILE")]
    pub old_binary: Option<PathBuf>,
    /// Seed that chooses the steps of a scenario with an operator [default: 1]
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
}
