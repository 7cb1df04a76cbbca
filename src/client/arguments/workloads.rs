//! Flags of the commands that operate running workloads.

use std::time::Duration;

use clap::{Args, ValueEnum};

use super::connection::ClientFlags;
use super::duration;

/// Flags of `shoal scale`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  shoal scale deployment/hello --replicas 5 --wait
  shoal scale statefulsets --all --replicas 0")]
pub struct ScaleFlags {
    /// New number of replicas; 0 also stops a sleeping workload from waking
    #[arg(long, value_name = "N")]
    pub replicas: u32,
    /// Fail unless the workload has this number of replicas
    #[arg(long, value_name = "N")]
    pub current_replicas: Option<u32>,
    /// The workloads to scale
    #[command(flatten)]
    pub workloads: WorkloadFlags,
}

/// Flags of `shoal restart`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  shoal restart deployment/hello --wait\n  shoal restart deployments -l app=hello")]
pub struct RestartFlags {
    /// The workloads to restart
    #[command(flatten)]
    pub workloads: WorkloadFlags,
}

/// The flags that `shoal scale` and `shoal restart` share.
#[derive(Debug, Args)]
pub struct WorkloadFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// TYPE NAME... or TYPE/NAME...
    #[arg(value_name = "RESOURCE", required = true)]
    pub words: Vec<String>,
    /// Label selector, such as app=hello
    #[arg(short = 'l', long, value_name = "LABELS", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub selector: Option<String>,
    /// Select all objects of the type in the namespace
    #[arg(long, conflicts_with = "selector")]
    pub all: bool,
    /// Wait until the workloads are ready
    #[arg(long)]
    pub wait: bool,
    /// Maximum time to wait, such as 90s or 5m; a bare number is seconds
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = duration::or_seconds)]
    pub timeout: Duration,
}

/// Flags of `shoal top`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  shoal top nodes\n  shoal top pods -A --sort-by memory")]
pub struct TopFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// Type of the objects to show
    #[arg(value_name = "TYPE", value_enum, default_value = "pods")]
    pub resource: TopResource,
    /// Name of one pod or node
    #[arg(value_name = "NAME", conflicts_with_all = ["selector", "all_namespaces"])]
    pub name: Option<String>,
    /// Show the pods of all namespaces
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
    /// Label selector, such as app=hello
    #[arg(short = 'l', long, value_name = "LABELS")]
    pub selector: Option<String>,
    /// Show each container of a pod
    #[arg(long)]
    pub containers: bool,
    /// Show the highest usage first [default: sort by name]
    #[arg(long, value_name = "RESOURCE", value_parser = ["cpu", "memory"])]
    pub sort_by: Option<String>,
    /// Do not print the table header
    #[arg(long)]
    pub no_headers: bool,
}

/// The resources that have usage metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum TopResource {
    #[value(aliases = ["pod", "po"])]
    Pods,
    #[value(aliases = ["node", "no"])]
    Nodes,
}

/// Flags of `shoal port-forward`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  shoal port-forward service/hello 8000:80
  shoal port-forward deployment/hello :http
  shoal port-forward postgres-0 5432")]
pub struct PortForwardFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// Pod name, or TYPE/NAME of a workload or Service
    #[arg(value_name = "POD")]
    pub target: String,
    /// REMOTE, LOCAL:REMOTE, or :REMOTE for a free local port; REMOTE is a port number or name
    #[arg(value_name = "PORT", required = true)]
    pub ports: Vec<String>,
    /// IP addresses to listen on, separated by commas
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',', default_value = "localhost")]
    pub address: Vec<String>,
    /// Maximum time to wait for a running pod
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = duration::or_seconds)]
    pub pod_running_timeout: Duration,
}
