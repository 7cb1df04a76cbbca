//! What can be typed about the cluster: tokens, members, leaving.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::{ClientFlags, NodeFlags};
use crate::settings;
use shoal_api::cluster_admin::ADMIN_TTL;

/// Flags of `shoal token`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  shoal token create --ttl 1h --uses 2\n  shoal token list\n  shoal token revoke 3k9x2f"
)]
pub struct TokenFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// What to do
    #[command(subcommand)]
    pub command: TokenCommand,
}

/// What to do with tokens.
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Make a token that lets nodes join, and print it
    Create {
        /// How long it is good for, e.g. 90m, 24h or 7d
        #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = lifetime)]
        ttl: Duration,
        /// How many nodes it lets in [default: any number]
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000))]
        uses: Option<u32>,
    },
    /// List tokens, without their secrets
    List,
    /// End a token; nodes that joined with it stay
    Revoke {
        /// Its id, as `shoal token list` prints it
        #[arg(value_name = "ID")]
        id: String,
    },
}

/// Flags of `shoal user`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  shoal user create jane --group staff --ttl 8h > jane.kubeconfig\n  kubectl create rolebinding jane --clusterrole edit --user jane"
)]
pub struct UserFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// What to do
    #[command(subcommand)]
    pub command: UserCommand,
}

/// What to do with users.
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Make a certificate for a user, and print a kubeconfig with it. What the user may do is for roles to say
    Create {
        /// Its name
        #[arg(value_name = "NAME")]
        name: String,
        /// The group that it is in [default: none]
        #[arg(long, value_name = "GROUP")]
        group: Option<String>,
        /// How long the certificate is good for, e.g. 90m, 8h or 7d; at least 10m and at most a year
        #[arg(long, value_name = "DURATION", default_value = "8h", value_parser = lifetime)]
        ttl: Duration,
        /// Write the kubeconfig to a file that nobody else can read
        #[arg(short, long, value_name = "FILE")]
        output: Option<PathBuf>,
    },
}

/// Flags of `shoal authority`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  shoal authority rotate")]
pub struct AuthorityFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// What to do
    #[command(subcommand)]
    pub command: AuthorityCommand,
}

/// What to do with the authority.
#[derive(Debug, Subcommand)]
pub enum AuthorityCommand {
    /// Replace the authority by a new one: first every node trusts both, then the new one signs, then the old one goes.
    /// Kubeconfigs with certificates of the old one end with it
    Rotate,
}

/// Flags of `shoal control`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  shoal status                                  where they run\n  shoal control move default-scheduler node-b\n  shoal control move default-scheduler          to any voter"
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
    /// Let an actor run on a voter while that answers
    Move {
        /// Its name, as `shoal status` prints it
        #[arg(value_name = "ACTOR")]
        actor: String,
        /// The voter [default: any]
        #[arg(value_name = "NODE")]
        node: Option<String>,
    },
}

/// Flags of `shoal backup`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  shoal backup cluster.backup --passphrase-file passphrase.txt")]
pub struct BackupFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// Encrypt it under the first line of this file
    #[arg(long, value_name = "FILE", group = "keys")]
    pub passphrase_file: Option<PathBuf>,
    /// Encrypt it for this public key of age; may be repeated [default: the cluster's backup.recipients]
    #[arg(long, value_name = "KEY", group = "keys")]
    pub recipient: Vec<String>,
    /// Do not encrypt it, and do not warn about that
    #[arg(long, group = "keys")]
    pub plain: bool,
    /// Where to; only its owner may read it, Secrets are in it
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
}

/// Flags of `shoal restore`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  shoal restore cluster.backup --dry-run\n  shoal restore cluster.backup")]
pub struct RestoreFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// Change nothing, and say what would change
    #[arg(long)]
    pub dry_run: bool,
    /// Decrypt it with the first line of this file
    #[arg(long, value_name = "FILE", group = "keys")]
    pub passphrase_file: Option<PathBuf>,
    /// Decrypt it with a private key of this file, as age-keygen writes it
    #[arg(long, value_name = "FILE", group = "keys")]
    pub identity_file: Option<PathBuf>,
    /// Give up an interrupted restore: controllers resume on the objects as they are
    #[arg(long, conflicts_with_all = ["file", "dry_run", "keys"])]
    pub abandon: bool,
    /// A backup
    #[arg(value_name = "FILE", required_unless_present = "abandon")]
    pub file: Option<PathBuf>,
}

/// Flags of `shoal recover`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  shoal recover --dry-run    says what would be kept, and what given up\n  shoal recover --given-up b,c"
)]
pub struct RecoverFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// Change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// The nodes that are given up, all of them: they will not run again, or begin anew
    #[arg(long, value_name = "NODES", value_delimiter = ',', conflicts_with = "dry_run")]
    pub given_up: Vec<String>,
}

/// Flags of `shoal kubeconfig`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  sudo shoal kubeconfig --ttl 1h --output for-jane\n  sudo shoal kubeconfig | ssh ci 'umask 077; cat >.kube/config'"
)]
pub struct KubeconfigFlags {
    /// Which node of this machine makes it; it must vote
    #[command(flatten)]
    pub node: NodeFlags,
    /// How long it is good for, e.g. 90m, 24h or 7d
    #[arg(long, value_name = "DURATION", default_value = "8h", value_parser = administration)]
    pub ttl: Duration,
    /// File that it is written to, for its owner alone [default: standard output]
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,
}

/// Flags of `shoal members`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  shoal members\n  shoal members -o wide\n  shoal members -o json")]
pub struct MembersFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// wide or json
    #[arg(short, long, value_name = "FORM", value_parser = ["wide", "json"])]
    pub output: Option<String>,
    /// Leave the header out
    #[arg(long)]
    pub no_headers: bool,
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
    /// Settings file of this machine's node, instead of the one that it was started with
    #[arg(long, value_name = "FILE", conflicts_with = "name")]
    pub config: Option<PathBuf>,
    /// The node to remove [default: this machine's]
    #[arg(value_name = "NODE")]
    pub name: Option<String>,
    /// Maximum time for the drain; if pods remain after it, the command fails and the node stays a member
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = drain_timeout)]
    pub timeout: Duration,
    /// Skip the drain and ignore PodDisruptionBudgets; the quorum is still checked
    #[arg(long)]
    pub force: bool,
}

/// How a node of `shoal up` gets into a cluster.
#[derive(Debug, Default, Args)]
pub struct JoinFlags {
    /// Join the cluster of the node there; several may be named, one that answers is enough (repeatable)
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub join: Vec<String>,
    /// What `shoal token create` printed; others on this machine see it, unlike `SHOAL_TOKEN` and --token-file
    #[arg(long, value_name = "TOKEN", conflicts_with = "token_file")]
    pub token: Option<String>,
    /// File that the token stands in
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<String>,
    /// Failure domain that the node stands in
    #[arg(long, value_name = "ZONE")]
    pub zone: Option<String>,
}

fn lifetime(text: &str) -> Result<Duration, String> {
    let bounds = Duration::from_secs(1)..=shoal_api::cluster_admin::MAX_TOKEN_TTL;
    let read = settings::duration(text).ok().filter(|ttl| bounds.contains(ttl));
    read.ok_or_else(|| "takes a duration such as 90m, 24h or 7d, of at least 1s and at most 365d".into())
}

fn drain_timeout(text: &str) -> Result<Duration, String> {
    let bounds = Duration::from_secs(1)..=Duration::from_hours(7 * 24);
    let read = settings::duration(text).ok().filter(|timeout| bounds.contains(timeout));
    read.ok_or_else(|| "takes a duration such as 90s, 10m or 1h, of at least 1s and at most 7d".into())
}

fn administration(text: &str) -> Result<Duration, String> {
    let read = settings::duration(text).ok().filter(|ttl| ADMIN_TTL.contains(ttl));
    read.ok_or_else(|| "takes a duration such as 90m, 24h or 7d, of at least 1m and at most 365d".into())
}
