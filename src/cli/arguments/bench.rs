//! Flags of `shoal bench`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::{JsonOutputFlag, duration};

/// What to measure.
#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    /// Measure simulated workers with three voters and two standbys in a private network. Requires root and `ip`
    Scale(ScaleFlags),
    /// Show the runs recorded by `shoal bench scale --record` as a table
    Report(ReportFlags),
}

/// Flags of `shoal bench scale`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  sudo shoal bench scale --nodes 100 --pods 1500")]
pub struct ScaleFlags {
    /// Number of workers, 1 to 2000
    #[arg(long, value_name = "N", default_value_t = 30, value_parser = clap::value_parser!(u16).range(1..=2000))]
    pub nodes: u16,
    /// Total number of pods, at most 250 per worker
    #[arg(long, value_name = "P", default_value_t = 300)]
    pub pods: u32,
    /// Number of workers that join concurrently
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=2000))]
    pub at_once: u16,
    /// `network.node_prefix`: 27 allows 2,048 nodes with 29 pods each, 24 allows 256 nodes
    #[arg(long, value_name = "BITS", default_value_t = 27)]
    pub node_prefix: u8,
    /// `mesh.patience`: multiplies the failure detection timeouts of all nodes
    #[arg(long, value_name = "FACTOR", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=60))]
    pub patience: u8,
    /// Reserve this many CPUs for the replicas; the workers and the client get the others. 0: all share all CPUs
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub replica_cpus: u16,
    /// Time from the last join until the idle load is measured; a bare number is seconds
    #[arg(long, value_name = "DURATION", default_value = "45s", value_parser = duration::or_seconds)]
    pub settle: Duration,
    /// Append the results to this file as one line of JSON, even if the run fails
    #[arg(long, value_name = "FILE")]
    pub record: Option<PathBuf>,
}

/// Flags of `shoal bench report`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  shoal bench report runs.jsonl --svg scale.svg")]
pub struct ReportFlags {
    /// File written by `shoal bench scale --record`; the last run of each size and `--replica-cpus` is used
    #[arg(value_name = "FILE")]
    pub record: PathBuf,
    /// Write a chart of the results to this file
    #[arg(long, value_name = "FILE")]
    pub svg: Option<PathBuf>,
    /// Output format
    #[command(flatten)]
    pub output: JsonOutputFlag,
}
