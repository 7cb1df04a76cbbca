//! Flags of commands about this machine's node.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use shoal_client::image::arguments::{ImageListFlags, ImageRemoveFlags, PushFlags, ShareFlags};

use super::JsonOutputFlag;
use super::membership::JoinFlags;

/// Flags of `shoal up`; each overrides the setting of its name.
#[derive(Debug, Default, Args)]
#[command(after_help = "Examples:
  sudo shoal up
  sudo shoal up --join 10.0.0.1:6443 --token-file token
  shoal up --runtime hollow --data ./shoal-data

`shoal config show` lists every setting with its value and source.")]
pub struct UpFlags {
    /// Configuration file [default: /etc/shoal/config.toml]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Data directory, which holds all persistent state [default: /var/lib/shoal]
    #[arg(long, value_name = "DIR")]
    pub data: Option<String>,
    /// Listen address of the API (TCP) and the mesh (UDP) [default: 0.0.0.0:6443]
    #[arg(long, value_name = "ADDR:PORT")]
    pub listen: Option<String>,
    /// Name of the node [default: the host name]
    #[arg(long, value_name = "NODE")]
    pub name: Option<String>,
    /// IP address that the node advertises to other nodes
    #[arg(long, value_name = "IP")]
    pub address: Option<String>,
    /// How to get into a cluster
    #[command(flatten)]
    pub join: JoinFlags,
    /// Extra DNS name, wildcard or IP address for the API certificate (repeatable; the cluster setting `api.tls_sans`)
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub tls_san: Vec<String>,
    /// Container runtime: auto, containerd, cri, embedded or hollow (simulated containers)
    #[arg(long, value_name = "RUNTIME")]
    pub runtime: Option<String>,
    /// Socket of the containerd daemon
    #[arg(long, value_name = "PATH")]
    pub containerd_socket: Option<String>,
    /// Pod CIDR of this node [default: assigned by the cluster]
    #[arg(long, value_name = "CIDR")]
    pub pod_cidr: Option<String>,
    /// Override any setting, such as `--set store.history=2h` (repeatable)
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub set: Vec<String>,
    /// Serve the API and keep the pods, but run no scheduler, controller or autoscaler (for repairs)
    #[arg(long)]
    pub no_controllers: bool,
    /// Behave like kube-apiserver under envtest, for `shoal sandbox --no-controllers`
    #[arg(long, hide = true)]
    pub api_only: bool,
    /// Log filter, such as `debug` or `info,shoal::store=trace`
    #[arg(long, value_name = "FILTER")]
    pub log: Option<String>,
    /// Log format: auto, text or json
    #[arg(long, value_name = "FORMAT")]
    pub log_format: Option<String>,
}

/// Which node of this machine is meant.
#[derive(Debug, Args)]
pub struct NodeFlags {
    /// Configuration file [default: the file that the node was started with]
    #[arg(long, global = true, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Data directory of the node [default: /var/lib/shoal]
    #[arg(long, global = true, value_name = "DIR")]
    pub data: Option<String>,
}

/// Flags of `shoal image`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  shoal image push app:1\n  sudo shoal image list\n  sudo shoal image import app.tar --all-nodes\n  sudo shoal image prune --dry-run"
)]
pub struct ImageFlags {
    /// Which node
    #[command(flatten)]
    pub node: NodeFlags,
    /// What to do
    #[command(subcommand)]
    pub command: ImageCommand,
}

/// What to do with images.
#[derive(Debug, Subcommand)]
pub enum ImageCommand {
    Push(PushFlags),
    #[command(visible_alias = "ls")]
    List(ImageListFlags),
    /// Import the images of a Docker or OCI archive (tar, optionally compressed with gzip or zstd)
    Import {
        /// Archive file, or - for standard input
        #[arg(value_name = "FILE")]
        archive: PathBuf,
        /// Upload the archive to every node through the API (administrators only)
        #[arg(long)]
        all_nodes: bool,
        /// Kubeconfig file for --all-nodes [default: $KUBECONFIG, the local node's admin.kubeconfig, ~/.kube/config]
        #[arg(long, value_name = "FILE", requires = "all_nodes")]
        kubeconfig: Option<PathBuf>,
        /// Kubeconfig context for --all-nodes [default: the current context]
        #[arg(long, value_name = "NAME", requires = "all_nodes")]
        context: Option<String>,
        /// API address for --all-nodes [default: from the kubeconfig]
        #[arg(long, value_name = "URL", requires = "all_nodes")]
        server: Option<http::Uri>,
    },
    /// Pull images with the node's registry settings and credentials
    Pull {
        /// Image names
        #[arg(value_name = "IMAGE", required = true)]
        names: Vec<String>,
    },
    /// Remove the images that no pod on this node uses and that can be pulled again
    Prune {
        /// Also remove unused images that were imported from an archive
        #[arg(short, long)]
        all: bool,
        /// List the images without removing them
        #[arg(long)]
        dry_run: bool,
        /// Output format
        #[command(flatten)]
        output: JsonOutputFlag,
    },
    Rm(ImageRemoveFlags),
    Share(ShareFlags),
}
