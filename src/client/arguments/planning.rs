//! Flags of `shoal recommend`, `shoal why` and `shoal plan`.

use std::path::PathBuf;

use clap::Args;

use super::ClientFlags;
use super::manifests::ManifestFlags;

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

/// Flags of `shoal why`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  shoal why\n  shoal why deployment/web\n  shoal why https://shop.example.com/cart\n  shoal why pod/web-7d4b9 --check"
)]
pub struct WhyFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// Workload, pod, Service, Ingress, route, claim, autoscaler or URL; by default, all applications in the namespace
    #[arg(value_name = "KIND/NAME|URL", conflicts_with = "all_namespaces")]
    pub subject: Option<String>,
    /// Diagnose the applications of all namespaces
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
    /// Output format
    #[arg(short, long, value_name = "FORMAT", value_parser = ["json"])]
    pub output: Option<String>,
    /// Exit with 1 if a pod has a problem, as the other forms always do
    #[arg(long)]
    pub check: bool,
    /// Show the scheduler's filters and scores even if the pod already has a node
    #[arg(long)]
    pub scheduling: bool,
}

/// Flags of `shoal plan`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  shoal plan -f app.yaml\n  shoal plan -f manifests/ -n shop")]
pub struct PlanFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// File, directory or URL of manifests, or - for standard input (repeatable)
    #[arg(short = 'f', long = "filename", value_name = "FILE", required_unless_present = "kustomize")]
    pub files: Vec<PathBuf>,
    /// How to find manifests
    #[command(flatten)]
    pub manifests: ManifestFlags,
}
