//! The commands and their flags, with one submodule per area. `crate::help` groups the commands for `--help`.

pub mod access;
pub mod backup;
pub mod bench;
pub mod bucket;
pub mod chaos;
pub mod cluster;
pub mod config;
pub mod import;
pub mod ingress;
pub mod lifecycle;
pub mod membership;
mod node;
pub mod sandbox;
mod sim;
pub mod volume;

use clap::{Args, Parser, Subcommand};

use access::{AuthorityFlags, KubeconfigFlags, UserFlags};
use backup::{BackupFlags, RestoreFlags};
use chaos::ChaosFlags;
use cluster::{AdmissionFlags, ControlFlags, RecoverFlags};
pub use lifecycle::{DoctorFlags, DownFlags, InstallFlags};
use membership::{DrainFlags, LeaveFlags};
pub use node::{ImageCommand, ImageFlags, NodeFlags, UpFlags};
pub use shoal_client::arguments::{ClientFlags, JsonOutputFlag, duration, manifests, net, objects, tools};
use shoal_client::command::ClientCommand;
pub use sim::{Scenario, SimFlags};

/// A container orchestrator with the Kubernetes API, in one binary.
#[derive(Debug, Parser)]
#[command(name = "shoal", version, max_term_width = 120, after_help = EXAMPLES)]
pub struct Arguments {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

const EXAMPLES: &str = "Examples:
  sudo shoal up                            start a node on this host
  sudo shoal demo                          run the built-in example
  sudo shoal dashboard                     open the dashboard in a browser
  sudo shoal get pods -A -o wide           list all pods
  sudo shoal up --join 10.0.0.1:6443 --token-file token
                                           join an existing cluster
  sudo shoal down                          stop the node and all of its pods";

/// What to do.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a node in the foreground
    Up(UpFlags),
    /// Stop the local node and all of its pods
    Down(DownFlags),
    /// Check this host's requirements and suggest fixes
    Doctor(DoctorFlags),
    /// Show, change and validate settings
    Config(config::ConfigFlags),
    /// Install the node as a systemd service
    Install(InstallFlags),
    /// Remove the node, its data and Shoal itself from this host
    Uninstall(lifecycle::UninstallFlags),
    /// Write an archive of diagnostics without Secrets or keys
    SupportBundle(lifecycle::SupportBundleFlags),
    /// Run the built-in example and print its address
    Demo(objects::DemoFlags),
    /// Run a temporary cluster for tests and CI
    Sandbox(sandbox::SandboxFlags),
    #[command(flatten)]
    Client(ClientCommand),
    /// Show the health of the cluster, its nodes and its applications
    Status(StatusFlags),
    /// Issue an administrator kubeconfig (run on a voter)
    Kubeconfig(KubeconfigFlags),
    /// Issue, list and revoke user certificates
    User(UserFlags),
    /// Rotate the cluster's certificate authority (CA)
    Authority(AuthorityFlags),
    /// Check which Ingress annotations the built-in proxy obeys
    Ingress(ingress::IngressFlags),
    /// Bypass admission webhooks and policies to repair them
    Admission(AdmissionFlags),
    /// List controllers, or pin one to a voter
    Control(ControlFlags),
    /// Back up the cluster's objects and volumes; list or verify backups
    Backup(BackupFlags),
    /// Restore a backup; deletes objects that are not in it
    Restore(RestoreFlags),
    /// Move objects and volume data in from k3s or another Kubernetes cluster
    Import(import::ImportFlags),
    /// Upgrade all nodes to another binary, or roll the upgrade back
    Upgrade(cluster::UpgradeFlags),
    /// Rebuild a permanently lost quorum from a surviving node's Raft log
    Recover(RecoverFlags),
    /// Move a node's pods and local volumes to other nodes, replacing pods before they stop
    Drain(DrainFlags),
    /// Drain a node and remove it from its cluster permanently
    Leave(LeaveFlags),
    /// List local volumes, and move them to other nodes
    Volume(VolumeFlags),
    /// Push images to the cluster; list, pull, import and remove those of the local node
    Image(ImageFlags),
    /// Run a utility of the built-in image (`shoal toolbox` lists them)
    Toolbox,
    /// Run a deterministic simulation with injected faults and check its invariants
    Sim(SimFlags),
    /// Test a temporary cluster of real processes under load and injected faults
    Chaos(ChaosFlags),
    /// Benchmark a temporary cluster
    #[command(subcommand)]
    Bench(bench::BenchCommand),
    /// Write the man pages to a directory
    #[command(hide = true)]
    Man(tools::ManFlags),
}

/// Flags of `shoal status`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  sudo shoal status\n  sudo shoal status --controllers\n  sudo shoal status --check -o json"
)]
pub struct StatusFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// Output format
    #[arg(short, long, value_name = "FORMAT", value_parser = ["json"])]
    pub output: Option<String>,
    /// Exit with 0 if the cluster is healthy, 1 if it is degraded, and 3 if it has no quorum
    #[arg(long)]
    pub check: bool,
    /// Like --check, but also exit with 1 if an application has a problem or the diagnosis is unavailable
    #[arg(long)]
    pub check_apps: bool,
    /// List all controllers; on a terminal, only unhealthy ones are listed by default
    #[arg(long)]
    pub controllers: bool,
}

/// Flags of `shoal volume`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  shoal volume list -A\n  shoal volume move data-postgres-0 node2 -n shop")]
pub struct VolumeFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// What to do
    #[command(subcommand)]
    pub command: volume::VolumeCommand,
}
