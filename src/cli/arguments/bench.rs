//! What can be typed about measurements.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// What to measure.
#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    /// Hollow workers in one process, under three voters and two standbys, in a network of their own. Needs root and `ip`
    Scale(ScaleFlags),
    /// Prints the runs that `scale --record` has noted as a table
    Report(ReportFlags),
}

/// Flags of `shoal bench scale`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  sudo shoal bench scale --nodes 100 --pods 1500\n\nWhat is printed: docs/SCALE.md")]
pub struct ScaleFlags {
    /// How many workers, 1 to 2000
    #[arg(long, value_name = "N", default_value_t = 30, value_parser = clap::value_parser!(u16).range(1..=2000))]
    pub nodes: u16,
    /// How many pods on all of them, at most 250 each
    #[arg(long, value_name = "P", default_value_t = 300)]
    pub pods: u32,
    /// How many workers join at the same time
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=2000))]
    pub at_once: u16,
    /// `network.node_prefix`: 27 has room for 2,048 nodes of 29 pods, 24 for 256
    #[arg(long, value_name = "BITS", default_value_t = 27)]
    pub node_prefix: u8,
    /// `mesh.patience`: all nodes share this machine's processors, and with 1 take each other for dead when those are busy
    #[arg(long, value_name = "FACTOR", default_value_t = 40, value_parser = clap::value_parser!(u8).range(1..=60))]
    pub patience: u8,
    /// Seconds from the last join until rest is measured: neighbours connect to each other for some 40
    #[arg(long, value_name = "SECONDS", default_value_t = 45)]
    pub settle: u16,
    /// Appends the figures to this file as a line of JSON, also those of a run that does not end
    #[arg(long, value_name = "FILE")]
    pub record: Option<PathBuf>,
}

/// Flags of `shoal bench report`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  shoal bench report runs.jsonl --svg docs/scale.svg")]
pub struct ReportFlags {
    /// What `shoal bench scale --record` has written; of several runs of one size the last counts
    #[arg(value_name = "FILE")]
    pub record: PathBuf,
    /// Draws how the figures grow into this file
    #[arg(long, value_name = "FILE")]
    pub svg: Option<PathBuf>,
}
