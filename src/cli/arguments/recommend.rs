//! Flags of `shoal recommend`.

use clap::Args;

use super::ClientFlags;

/// Flags of `shoal recommend`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  shoal recommend\n  shoal recommend deployment/web -o yaml")]
pub struct RecommendFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// One workload, such as deployment/web; by default, all in the namespace
    #[arg(value_name = "KIND/NAME", conflicts_with = "all_namespaces")]
    pub workload: Option<String>,
    /// Show the workloads of all namespaces
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
    /// Output format
    #[arg(short, long, value_name = "FORMAT", value_parser = ["json", "yaml"])]
    pub output: Option<String>,
}
