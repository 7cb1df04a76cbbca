//! Flags of the commands that work on Kubernetes objects, as their kubectl counterparts do.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use super::manifests::ManifestFlags;
use super::{ClientFlags, duration};

/// Flags of `shoal apply`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  shoal apply -f app.yaml --wait --timeout 5m\n  shoal apply -f app.yaml --dry-run\n  cat pod.yaml | shoal apply -f -"
)]
pub struct ApplyFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// File, directory or URL of manifests, or - for standard input (repeatable)
    #[arg(short = 'f', long = "filename", value_name = "FILE", required_unless_present = "kustomize")]
    pub files: Vec<PathBuf>,
    /// How to find manifests
    #[command(flatten)]
    pub manifests: ManifestFlags,
    /// Take ownership of fields that another field manager has set
    #[arg(long)]
    pub force_conflicts: bool,
    /// Wait until the applied workloads are ready and Jobs have finished, and print their problems
    #[arg(long)]
    pub wait: bool,
    /// Maximum time to wait, such as 90s or 5m; a bare number is seconds
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = duration::or_seconds)]
    pub timeout: Duration,
    /// Show the result without changing anything; without a value, the mode is server
    #[arg(long, value_name = "MODE", value_enum, default_value = "none", default_missing_value = "server")]
    #[arg(num_args = 0..=1, require_equals = true)]
    pub dry_run: DryRunMode,
}

/// Flags of `shoal get`.
#[derive(Debug, Clone, Args)]
#[command(
    after_help = "Examples:\n  shoal get pods -A -o wide\n  shoal get deployment/hello -o yaml\n  shoal get nodes,services\n  shoal get pods -w"
)]
pub struct GetFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// TYPE [NAME...], TYPE/NAME..., TYPE,TYPE or all
    #[arg(value_name = "RESOURCE", required = true)]
    pub words: Vec<String>,
    /// List objects in all namespaces
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
    /// Label selector, such as app=hello
    #[arg(short = 'l', long, value_name = "LABELS")]
    pub selector: Option<String>,
    /// Field selector, such as status.phase=Running
    #[arg(long, value_name = "FIELDS")]
    pub field_selector: Option<String>,
    /// Output format: wide, yaml, json, name, jsonpath=TEMPLATE or custom-columns=HEADER:PATH,...
    #[arg(short, long, value_name = "FORMAT")]
    pub output: Option<String>,
    /// Watch for changes after listing
    #[arg(short, long)]
    pub watch: bool,
    /// Do not print the table header
    #[arg(long)]
    pub no_headers: bool,
}

/// Flags of `shoal describe`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  shoal describe deployment/hello\n  shoal describe nodes")]
pub struct DescribeFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// TYPE [NAME...] or TYPE/NAME...
    #[arg(value_name = "RESOURCE", required = true)]
    pub words: Vec<String>,
}

/// Flags of `shoal logs`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  shoal logs -f deployment/hello\n  shoal logs deployment/hello --since 10m --tail 20\n  shoal logs -l app=hello --prefix\n  shoal logs --deleted\n  shoal logs --deleted hello-7d9c5-x2k4p"
)]
pub struct LogsFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// Pod name, or TYPE/NAME of a workload or Service
    #[arg(value_name = "POD", required_unless_present_any = ["selector", "deleted"], conflicts_with = "selector")]
    pub target: Option<String>,
    /// Show the retained logs of deleted pods; without POD and --selector, list those pods
    #[arg(long, conflicts_with = "follow")]
    pub deleted: bool,
    /// UID of the deleted pod, if several had the same name [default: the newest]
    #[arg(long, value_name = "UID", requires = "deleted")]
    pub uid: Option<String>,
    /// Show the logs of all pods that match this label selector
    #[arg(short = 'l', long, value_name = "LABELS")]
    pub selector: Option<String>,
    /// Start each line with the name of its pod
    #[arg(long)]
    pub prefix: bool,
    /// Container name [default: the pod's only container]
    #[arg(short, long, value_name = "CONTAINER")]
    pub container: Option<String>,
    /// Stream new log lines
    #[arg(short, long)]
    pub follow: bool,
    /// Show the logs of the previous container instance
    #[arg(short, long)]
    pub previous: bool,
    /// Number of most recent lines to show [default: all, or 10 with --selector]
    #[arg(long, value_name = "LINES")]
    pub tail: Option<u64>,
    /// Show only lines newer than this duration, such as 10m
    #[arg(long, value_name = "DURATION", value_parser = duration::or_seconds)]
    pub since: Option<Duration>,
    /// Start each line with its timestamp
    #[arg(long)]
    pub timestamps: bool,
}

/// Flags of `shoal exec`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  shoal exec -it deployment/hello -- sh\n  shoal exec deployment/hello -- cat /etc/hosts"
)]
pub struct ExecFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// Pod name, or TYPE/NAME of a workload or Service
    #[arg(value_name = "POD")]
    pub target: String,
    /// Container name [default: the pod's first container]
    #[arg(short, long, value_name = "CONTAINER")]
    pub container: Option<String>,
    /// Pass standard input to the container
    #[arg(short = 'i', long)]
    pub stdin: bool,
    /// Allocate a terminal
    #[arg(short, long)]
    pub tty: bool,
    /// Command and its arguments, after --
    #[arg(value_name = "COMMAND", last = true, required = true)]
    pub command: Vec<String>,
}

/// Flags of `shoal history`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  shoal history deployment/web\n  shoal history --deleted -A")]
pub struct HistoryFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// Object whose changes are shown; it may have been deleted
    #[arg(value_name = "KIND/NAME", required_unless_present = "deleted", conflicts_with = "deleted")]
    pub object: Option<String>,
    /// List the deletions that can be undone
    #[arg(long)]
    pub deleted: bool,
    /// List the deletions of all namespaces, and of cluster-scoped objects such as Namespaces
    #[arg(short = 'A', long, conflicts_with = "object")]
    pub all_namespaces: bool,
    /// Show the values of a Secret
    #[arg(long, conflicts_with = "deleted")]
    pub reveal: bool,
    /// Maximum number of entries, 1 to 1000
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub limit: u16,
    /// Output format
    #[arg(short, long, value_name = "FORMAT", value_parser = ["json"])]
    pub output: Option<String>,
}

/// Flags of `shoal undo`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  shoal undo deployment/web\n  shoal undo namespace/shop --dry-run\n  shoal undo --purge secret/leaked"
)]
#[allow(clippy::struct_excessive_bools, reason = "independent command-line switches")]
pub struct UndoFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// Object whose change or deletion is undone
    #[arg(value_name = "KIND/NAME")]
    pub object: String,
    /// Entry to undo, from `shoal history`; with --purge, only its object is purged [default: the newest update or deletion]
    #[arg(long, value_name = "N")]
    pub revision: Option<u64>,
    /// Show the effect, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Overwrite later changes to the same fields, or restore workloads although some of their configuration failed
    #[arg(long)]
    pub force: bool,
    /// Restore a PersistentVolumeClaim with an empty volume if its data is gone
    #[arg(long)]
    pub allow_empty_volumes: bool,
    /// Replace the current data of a volume even if the trash has no space to keep it
    #[arg(long)]
    pub accept_data_loss: bool,
    /// Instead of undoing, forget the object's history, everything that was deleted with it, and their volume data
    #[arg(long, conflicts_with_all = ["force", "allow_empty_volumes", "accept_data_loss"])]
    pub purge: bool,
    /// How long to wait for terminating objects and for volumes
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration::or_seconds)]
    pub timeout: Duration,
}

/// Flags of `shoal delete`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  shoal delete -f app.yaml\n  shoal delete pods -l app=hello")]
pub struct DeleteFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// TYPE NAME... or TYPE/NAME...
    #[arg(value_name = "RESOURCE", required_unless_present_any = ["files", "kustomize"])]
    pub words: Vec<String>,
    /// File, directory or URL of manifests, or - for standard input (repeatable)
    #[arg(short = 'f', long = "filename", value_name = "FILE", conflicts_with = "words")]
    pub files: Vec<PathBuf>,
    /// How to find manifests
    #[command(flatten)]
    pub manifests: ManifestFlags,
    /// Label selector, such as app=hello
    #[arg(short = 'l', long, value_name = "LABELS")]
    pub selector: Option<String>,
    /// Delete all objects of the type in the namespace
    #[arg(long)]
    pub all: bool,
    /// Time for pods to terminate; a bare number is seconds [default: their `terminationGracePeriodSeconds`]
    #[arg(long, value_name = "DURATION", value_parser = duration::or_seconds)]
    pub grace_period: Option<Duration>,
    /// Do not fail if an object does not exist
    #[arg(long)]
    pub ignore_not_found: bool,
    /// Wait until the objects are deleted
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub wait: bool,
    /// Maximum time to wait, such as 90s or 5m; a bare number is seconds
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = duration::or_seconds)]
    pub timeout: Duration,
}

/// Flags of `shoal demo`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  sudo shoal demo\n  sudo shoal demo --port 8090\n  sudo shoal demo --delete")]
pub struct DemoFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// Remove the example from the cluster
    #[arg(long)]
    pub delete: bool,
    /// Port of the node on which the example is served
    #[arg(long, value_name = "PORT", default_value_t = 8080, conflicts_with = "delete")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    pub port: u16,
    /// Maximum time to wait for the node, and then for the example
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = duration::or_seconds)]
    pub timeout: Duration,
}

/// The values of `shoal apply --dry-run`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum DryRunMode {
    /// Apply the manifests
    None,
    /// Only parse the manifests and look up their kinds
    Client,
    /// Have the server validate the objects without storing them
    Server,
}
