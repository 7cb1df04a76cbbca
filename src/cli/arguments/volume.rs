//! Flags of `shoal volume`.

use clap::{Args, Subcommand};

/// What to do with local volumes.
#[derive(Debug, Subcommand)]
pub enum VolumeCommand {
    /// List local volumes with their nodes and moves
    #[command(visible_alias = "ls")]
    #[command(after_help = "Examples:\n  shoal volume list -A\n  shoal volume list -A --node node1 -o json")]
    List(VolumeListFlags),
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
