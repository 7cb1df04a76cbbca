//! Flags of the commands that check, install, stop and remove the local node.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::{ClientFlags, JsonOutputFlag, NodeFlags};
use crate::confirm::Confirmation;

/// Flags of `shoal down`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  sudo shoal down\n  sudo shoal down --reset\n  sudo shoal down --purge")]
pub struct DownFlags {
    /// Which node
    #[command(flatten)]
    pub node: NodeFlags,
    /// Also delete the data directory: the node's cluster data, keys, images and local volumes
    #[arg(long)]
    pub purge: bool,
    /// Also set the node's keys and cluster data aside, so that it can join again; keeps images and local volumes
    #[arg(long, conflicts_with = "purge")]
    pub reset: bool,
    /// Whether to ask before --purge or --reset
    #[command(flatten)]
    pub confirmation: Confirmation,
}

/// Flags of `shoal doctor`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  sudo shoal doctor\n  sudo shoal doctor -o json")]
pub struct DoctorFlags {
    /// Output format
    #[command(flatten)]
    pub output: JsonOutputFlag,
    /// Which node
    #[command(flatten)]
    pub node: NodeFlags,
}

/// Flags of `shoal install`.
#[derive(Debug, Args)]
#[command(after_help = "\
Validates the flags, writes them to /etc/shoal/config.toml, stores a join token in /etc/shoal/token, copies the binary
to /usr/local/bin unless a package provides it, and enables shoal.service. Run it again to upgrade or to change flags.

Examples:
  sudo shoal install --now
  sudo shoal install --now -- --join 10.0.0.1:6443 --token-file token --node-label disk=ssd
  shoal install --units ./staged -- --name node-a")]
pub struct InstallFlags {
    /// Also start or restart the service, and wait until the node is Ready
    #[arg(long)]
    pub now: bool,
    /// Only check that this host can run the node; change nothing
    #[arg(long, conflicts_with = "now")]
    pub check: bool,
    /// Maximum time that --now waits
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = timeout)]
    pub timeout: Duration,
    /// Write the unit and all other files below this directory; nothing is enabled or started
    #[arg(long, value_name = "DIR")]
    pub units: Option<PathBuf>,
    /// Flags of `shoal up`, after --
    #[arg(value_name = "FLAGS", last = true)]
    pub flags: Vec<String>,
}

/// Flags of `shoal uninstall`.
#[derive(Debug, Args)]
#[command(after_help = "\
Stops the node and its pods, and removes the service, network configuration, data, local volumes, configuration, binary
and package. Backups and other files that Shoal did not create are kept. In a cluster, run `shoal leave` first.

Examples:
  sudo shoal uninstall
  sudo shoal uninstall --keep-data --yes
  shoal uninstall --units ./staged")]
pub struct UninstallFlags {
    /// Keep the data directory and the configuration, so that a new installation resumes as the same node
    #[arg(long)]
    pub keep_data: bool,
    /// Undo only `shoal install --units DIR`; systemd and the host's default node are not touched
    #[arg(long, value_name = "DIR")]
    pub units: Option<PathBuf>,
    /// Data directory of the node [default: from the installed configuration]
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Whether to ask first
    #[command(flatten)]
    pub confirmation: Confirmation,
}

/// Flags of `shoal support-bundle`.
#[derive(Debug, Args)]
#[command(after_help = "\
The archive has the node's status, settings, log and network state, and the cluster's workload objects. It has no
Secrets, keys or container logs. Environment values, commands, ConfigMap data and annotations are redacted.

Examples:
  sudo shoal support-bundle
  sudo shoal support-bundle --output bundle.tar.gz")]
pub struct SupportBundleFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// Archive to write [default: shoal-support-TIME.tar.gz]
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// Maximum time for each item
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = timeout)]
    pub timeout: Duration,
}

fn timeout(text: &str) -> Result<Duration, String> {
    let bounds = Duration::from_secs(1)..=Duration::from_hours(24);
    let timeout = crate::settings::duration(text).ok().filter(|timeout| bounds.contains(timeout));
    timeout.ok_or_else(|| "expected a duration from 1s to 24h, such as 90s or 10m".into())
}
