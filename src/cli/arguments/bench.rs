//! What can be typed about measurements.

use clap::{Args, Subcommand};

/// What to measure.
#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    /// Hollow workers in one process, under three voters and two standbys, in a network of their own. Needs root and `ip`
    Scale(ScaleFlags),
}

/// Flags of `shoal bench scale`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  sudo shoal bench scale --nodes 60 --pods 600\n\nWhat is printed: docs/SCALE.md")]
pub struct ScaleFlags {
    /// How many workers, 1 to 2000
    #[arg(long, value_name = "N", default_value_t = 30, value_parser = clap::value_parser!(u16).range(1..=2000))]
    pub nodes: u16,
    /// How many pods on all of them, at most 250 each
    #[arg(long, value_name = "P", default_value_t = 300)]
    pub pods: u32,
}
