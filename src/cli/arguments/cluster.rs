//! Flags of `shoal control`, `shoal admission`, `shoal upgrade` and `shoal recover`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};

use super::{ClientFlags, JsonOutputFlag, duration};
use shoal_procedure::upgrade::operation::Checksum;
use shoal_registry::admission::bypass::MAX_DURATION;

/// Flags of `shoal control`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  shoal control list\n  shoal control move default-scheduler node-b   pin the scheduler to node-b\n  shoal control move default-scheduler          unpin it"
)]
pub struct ControlFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// What to do
    #[command(subcommand)]
    pub command: ControlCommand,
}

/// What to do with control actors.
#[derive(Debug, Subcommand)]
pub enum ControlCommand {
    /// List the controllers, the nodes that they run on and their state
    #[command(visible_alias = "ls")]
    List(JsonOutputFlag),
    /// Pin a controller to a voter for as long as that voter is reachable
    Move {
        /// Controller name, as shown by `shoal control list`
        #[arg(value_name = "CONTROLLER")]
        actor: String,
        /// Voter to run it on [default: any voter]
        #[arg(value_name = "NODE")]
        node: Option<String>,
    },
}

/// Flags of `shoal admission`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  shoal admission bypass --for 10m   repair a webhook that blocks writes\n  shoal admission bypass             show whether a bypass is in force\n  shoal admission bypass --end"
)]
pub struct AdmissionFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// What to do
    #[command(subcommand)]
    pub command: AdmissionCommand,
}

/// The subcommands of `shoal admission`.
#[derive(Debug, Subcommand)]
pub enum AdmissionCommand {
    /// Let administrators skip webhooks and policies, and controllers ignore failing webhooks
    Bypass {
        /// Start a bypass of this length, at most 1h
        #[arg(long = "for", value_name = "DURATION", value_parser = bypass_length)]
        length: Option<Duration>,
        /// End the bypass now
        #[arg(long, conflicts_with = "length")]
        end: bool,
        /// Output format
        #[command(flatten)]
        output: JsonOutputFlag,
    },
}

fn bypass_length(text: &str) -> Result<Duration, String> {
    let length = duration::with_units(text)?;
    if length.is_zero() || length > MAX_DURATION { Err("expected 1s to 1h".to_owned()) } else { Ok(length) }
}

/// Flags of `shoal upgrade`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("action").required(true).args(["file", "rollback", "finalize", "status"])))]
#[command(after_help = "Examples:
  shoal upgrade URL          upgrade every node from this release folder, one at a time
  shoal upgrade ./shoal      upgrade every node to this binary
  shoal upgrade --status     show each node's binary and the progress
  shoal upgrade --rollback   return to the binary from before the upgrade
  shoal upgrade --finalize   give up the rollback and enable the new features")]
pub struct UpgradeFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// URL or path of a release folder, or the new `shoal` binary
    #[arg(value_name = "SOURCE")]
    pub file: Option<PathBuf>,
    /// Require this SHA-256 checksum of the binary, or of the folder's SHA256SUMS
    #[arg(long, value_name = "HEX", conflicts_with_all = ["rollback", "finalize", "status"])]
    pub sha256: Option<Checksum>,
    /// Minisign signature of the binary [default: SOURCE.minisig, if it exists]
    #[arg(long, value_name = "FILE", conflicts_with_all = ["rollback", "finalize", "status"])]
    pub signature: Option<PathBuf>,
    /// Require a signature of this minisign key: the path of minisign.pub, or its second line
    #[arg(long, value_name = "KEY", conflicts_with_all = ["rollback", "finalize", "status"])]
    pub public_key: Option<String>,
    /// Return every node to the binary that it ran at the last finalization
    #[arg(long)]
    pub rollback: bool,
    /// With --rollback: change only this host's node, at its next start. Needs no running cluster
    #[arg(long, conflicts_with_all = ["file", "finalize", "status", "kubeconfig", "context", "server", "output"])]
    pub local: bool,
    /// Delete the previous binaries and raise the feature level. This cannot be undone
    #[arg(long)]
    pub finalize: bool,
    /// Show each node's binary, the feature level and the latest operation
    #[arg(long)]
    pub status: bool,
    /// Run the checks, including those of the file on every node, and restart nothing
    #[arg(long, conflicts_with_all = ["status", "local", "output"])]
    pub dry_run: bool,
    /// How long each node must stay healthy before the next one restarts
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration::or_seconds)]
    pub settle: Duration,
    /// Time after its restart at which a node that is not healthy returns to its former binary, 3s to 4m
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = duration::or_seconds)]
    pub health_timeout: Duration,
    /// Output format
    #[command(flatten)]
    pub output: JsonOutputFlag,
}

/// Flags of `shoal recover`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  shoal recover --dry-run        show which data and nodes would be kept\n  shoal recover --given-up b,c   continue without the nodes b and c"
)]
pub struct RecoverFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// Show the result without changing anything
    #[arg(long)]
    pub dry_run: bool,
    /// All nodes that are permanently lost; one that returns is reinitialized as an empty replica
    #[arg(long, value_name = "NODES", value_delimiter = ',', conflicts_with = "dry_run")]
    pub given_up: Vec<String>,
    /// Output format
    #[command(flatten)]
    pub output: JsonOutputFlag,
}
