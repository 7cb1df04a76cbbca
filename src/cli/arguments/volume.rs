//! Flags of `shoal volume`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::bucket::S3Flags;
use crate::confirm::Confirmation;

/// What to do with local volumes.
#[derive(Debug, Subcommand)]
pub enum VolumeCommand {
    /// List local volumes with their nodes and moves
    #[command(visible_alias = "ls")]
    #[command(after_help = "Examples:\n  shoal volume list -A\n  shoal volume list -A --node node1 -o json")]
    List(VolumeListFlags),
    /// List the copies of local volumes: live, automatic, staged, snapshot, trash and backup
    #[command(after_help = "Examples:\n  shoal volume copies\n  shoal volume copies data-postgres-0 -n shop")]
    Copies(VolumeCopiesFlags),
    /// Bring back the volumes and pods of a dead node on other nodes, from the automatic copies
    #[command(
        after_help = "Examples:\n  shoal volume rescue --node node3 --dry-run\n  shoal volume rescue --node node3"
    )]
    Rescue {
        /// The node whose machine is switched off or lost
        #[arg(long, value_name = "NODE")]
        node: String,
        /// Whether to ask, and the output
        #[command(flatten)]
        options: RescueOptions,
    },
    /// Bring back one claim's data from an automatic copy or a repository, and restart its pods
    #[command(after_help = "Examples:\n  shoal volume restore data-postgres-0 -n shop\n  \
        shoal volume restore data-postgres-0 -n shop --repository /mnt/backups --passphrase-file passphrase.txt")]
    Restore(VolumeRestoreFlags),
    /// Replace a volume's data with a copy from the trash; the current data goes to the trash
    #[command(after_help = "Examples:\n  shoal volume recover data-postgres-0 -n shop --copy 1798761600000000")]
    Recover(VolumeRecoverFlags),
    /// Move a volume to another node; its pods stop only for the last changes
    #[command(after_help = "Examples:\n  shoal volume move data-postgres-0 node2 -n shop")]
    Move(VolumeMoveFlags),
    /// Cancel a move that is not committed; the volume stays on its node
    #[command(after_help = "Examples:\n  shoal volume cancel data-postgres-0 -n shop")]
    Cancel {
        /// PersistentVolumeClaim, or pv/NAME
        claim: String,
    },
    /// Install the VolumeSnapshot API: its CRDs, roles for its users, and a default class
    #[command(after_help = "Examples:\n  shoal volume enable-snapshots")]
    EnableSnapshots,
}

/// Flags of `shoal volume list`.
#[derive(Debug, Args)]
pub struct VolumeListFlags {
    /// List the volumes of all namespaces, and those without a claim
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
    /// List only the volumes on this node
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Output format
    #[arg(short, long, value_name = "FORMAT", value_parser = ["json"])]
    pub output: Option<String>,
}

/// Flags of `shoal volume copies`.
#[derive(Debug, Args)]
pub struct VolumeCopiesFlags {
    /// PersistentVolumeClaim, which may be deleted, or pv/NAME [default: all data, or that of --namespace]
    pub claim: Option<String>,
    /// List the copies of all namespaces even if --namespace is given
    #[arg(short = 'A', long, conflicts_with = "claim")]
    pub all_namespaces: bool,
    /// A repository and its secrets
    #[command(flatten)]
    pub source: RepositoryFlags,
    /// Output format
    #[arg(short, long, value_name = "FORMAT", value_parser = ["json"])]
    pub output: Option<String>,
}

/// The repository that a command reads.
#[derive(Debug, Args)]
pub struct RepositoryFlags {
    /// Read the backups in this repository
    #[arg(long, value_name = "REPOSITORY", requires = "passphrase_file")]
    pub repository: Option<PathBuf>,
    /// File whose first line is the repository's passphrase
    #[arg(long, value_name = "FILE", requires = "repository")]
    pub passphrase_file: Option<PathBuf>,
    /// How to reach a bucket
    #[command(flatten)]
    pub s3: S3Flags,
}

/// Flags of `shoal volume rescue` and `shoal volume restore`.
#[derive(Debug, Args)]
#[command(mut_arg("yes", |flag| flag.help("Do not ask for confirmation; needed without a terminal")))]
pub struct RescueOptions {
    /// Show the age of each copy and its new node, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Whether to ask
    #[command(flatten)]
    pub confirmation: Confirmation,
    /// Output format
    #[arg(short, long, value_name = "FORMAT", value_parser = ["json"])]
    pub output: Option<String>,
}

/// Flags of `shoal volume restore`.
#[derive(Debug, Args)]
pub struct VolumeRestoreFlags {
    /// PersistentVolumeClaim, or pv/NAME
    pub claim: String,
    /// The automatic copy or the backup, as `shoal volume copies` names it [default: the newest]
    #[arg(long, value_name = "ID")]
    pub copy: Option<String>,
    /// Proceed even if the trash cannot hold the current data, which is then lost
    #[arg(long)]
    pub accept_data_loss: bool,
    /// A repository and its secrets
    #[command(flatten)]
    pub source: RepositoryFlags,
    /// Whether to ask, and the output
    #[command(flatten)]
    pub options: RescueOptions,
}

/// Flags of `shoal volume recover`.
#[derive(Debug, Args)]
pub struct VolumeRecoverFlags {
    /// PersistentVolumeClaim, or pv/NAME
    pub claim: String,
    /// The copy in the trash, as `shoal volume copies` names it
    #[arg(long, value_name = "ID")]
    pub copy: i64,
    /// Proceed even if the trash cannot hold the current data, which is then lost
    #[arg(long)]
    pub accept_data_loss: bool,
}

/// Flags of `shoal volume move`.
#[derive(Debug, Args)]
pub struct VolumeMoveFlags {
    /// PersistentVolumeClaim, or pv/NAME
    pub claim: String,
    /// Target node [default: the best other node for the volume's pods]
    pub node: Option<String>,
    /// Stop the pods even if a PodDisruptionBudget forbids it
    #[arg(long)]
    pub ignore_budgets: bool,
    /// Return after requesting the move; `shoal volume list` shows its progress
    #[arg(long)]
    pub no_wait: bool,
}
