//! Flags for joining a cluster, draining its members and leaving it.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::ClientFlags;
use crate::confirm::Confirmation;
use crate::settings;
use shoal_plan::cluster::registration::initial::InitialNodeConfig;

/// Flags of `shoal drain`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  shoal drain node-c --dry-run         show what would happen to each pod and volume\n  shoal drain node-c                   empty the node; `kubectl uncordon node-c` returns it to service\n  shoal drain node-c --keep-volumes    leave its local volumes in place, for a reboot"
)]
#[expect(clippy::struct_excessive_bools, reason = "independent command-line switches")]
pub struct DrainFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// The node to drain
    #[arg(value_name = "NODE")]
    pub name: String,
    /// Maximum time for the drain, including volume moves; the pods that remain after it keep running
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = drain_timeout)]
    pub timeout: Duration,
    /// Also evict pods that have no controller; they are not recreated
    #[arg(long)]
    pub force: bool,
    /// Also evict pods with emptyDir volumes, whose data is deleted
    #[arg(long)]
    pub delete_emptydir_data: bool,
    /// Accepted as in kubectl; DaemonSet pods always stay
    #[arg(long, hide = true)]
    pub ignore_daemonsets: bool,
    /// Show what would happen, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// The parts of the drain to skip
    #[command(flatten)]
    pub options: DrainOptions,
}

/// Flags that `shoal drain` and `shoal leave` share.
#[derive(Debug, Args)]
pub struct DrainOptions {
    /// Evict Deployment pods without starting their replacements first; PodDisruptionBudgets still apply
    #[arg(long)]
    pub no_replace: bool,
    /// Leave local volumes on the node instead of moving them; their pods cannot run elsewhere
    #[arg(long)]
    pub keep_volumes: bool,
    /// Start even if a volume or a PodDisruptionBudget may block the drain; each move and eviction is still checked
    #[arg(long)]
    pub skip_checks: bool,
}

/// Flags of `shoal leave`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  sudo shoal leave              drain and remove the local node, which then exits\n  shoal leave node-c            drain and remove another node; a dead node is not drained\n  shoal leave node-c --force    remove it without a drain"
)]
pub struct LeaveFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// Configuration file of the local node [default: the file that it was started with]
    #[arg(long, value_name = "FILE", conflicts_with = "name")]
    pub config: Option<PathBuf>,
    /// The node to remove [default: the local node]
    #[arg(value_name = "NODE")]
    pub name: Option<String>,
    /// Maximum time for the drain; if pods remain after it, the command fails and the node stays a member
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = drain_timeout)]
    pub timeout: Duration,
    /// Skip the drain, give up the local volumes and ignore PodDisruptionBudgets; the quorum is still checked
    #[arg(long)]
    pub force: bool,
    /// Run the checks, show what would happen, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// The parts of the drain to skip
    #[command(flatten)]
    pub options: DrainOptions,
    /// Whether to ask first
    #[command(flatten)]
    pub confirmation: Confirmation,
}

/// How a node of `shoal up` gets into a cluster.
#[derive(Debug, Default, Args)]
pub struct JoinFlags {
    /// Join a cluster through this node; one reachable address is enough (repeatable)
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub join: Vec<String>,
    /// Join token from `shoal token create`; visible in the process list, so prefer --token-file or `SHOAL_TOKEN`
    #[arg(long, value_name = "TOKEN", conflicts_with = "token_file")]
    pub token: Option<String>,
    /// File that contains the join token; only its owner may have access to it
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<String>,
    /// Failure domain of the node (the label topology.kubernetes.io/zone)
    #[arg(long, value_name = "ZONE")]
    pub zone: Option<String>,
    /// Label that the node registers with; later changes with kubectl are kept (repeatable)
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',', value_parser = node_label)]
    pub node_label: Vec<String>,
    /// Taint that the node registers with; EFFECT is NoSchedule, PreferNoSchedule or NoExecute (repeatable)
    #[arg(long, value_name = "KEY[=VALUE]:EFFECT", value_delimiter = ',', value_parser = node_taint)]
    pub node_taint: Vec<String>,
}

fn node_label(text: &str) -> Result<String, String> {
    let parsed = InitialNodeConfig::parse(&[text.to_owned()], &[]);
    parsed.map(|_| text.to_owned()).map_err(|expected| format!("expected {expected}"))
}

fn node_taint(text: &str) -> Result<String, String> {
    let parsed = InitialNodeConfig::parse(&[], &[text.to_owned()]);
    parsed.map(|_| text.to_owned()).map_err(|expected| format!("expected {expected}"))
}

fn drain_timeout(text: &str) -> Result<Duration, String> {
    let bounds = Duration::from_secs(1)..=Duration::from_hours(7 * 24);
    let read = settings::duration(text).ok().filter(|timeout| bounds.contains(timeout));
    read.ok_or_else(|| "expected a duration from 1s to 7d, such as 90s, 10m or 1h".into())
}
