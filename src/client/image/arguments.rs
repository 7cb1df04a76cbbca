//! The flags of the commands for pushed images.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};

use crate::arguments::{ClientFlags, JsonOutputFlag};

const CONNECTION: &str = "Connection options";

/// Flags of `shoal image` in the client.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  shoal image push app:1\n  shoal image list --pushed")]
pub struct ImageFlags {
    #[command(subcommand)]
    pub command: PushedCommand,
}

/// The subcommands that need only a kubeconfig. The flags of each have its description.
#[derive(Debug, Subcommand)]
pub enum PushedCommand {
    Push(PushFlags),
    #[command(visible_alias = "ls")]
    List(ImageListFlags),
    Rm(ImageRemoveFlags),
    Share(ShareFlags),
}

// Unlike `ClientFlags`, this lacks `--data`, which `shoal image` has itself.
#[derive(Debug, Args)]
pub struct ClusterSelection {
    /// Namespace of the image [default: from the kubeconfig]
    #[arg(short, long, value_name = "NAMESPACE")]
    namespace: Option<String>,
    /// Kubeconfig file [default: $KUBECONFIG, the local node's admin.kubeconfig, ~/.kube/config]
    #[arg(long, value_name = "FILE", help_heading = CONNECTION)]
    kubeconfig: Option<PathBuf>,
    /// Kubeconfig context to use [default: the current context]
    #[arg(long, value_name = "NAME", help_heading = CONNECTION)]
    context: Option<String>,
    /// Address of the API server, such as that of another node [default: from the kubeconfig]
    #[arg(long, value_name = "URL", help_heading = CONNECTION)]
    server: Option<http::Uri>,
}

impl ClusterSelection {
    pub(super) fn with_data(&self, data: Option<&str>) -> ClientFlags {
        ClientFlags {
            kubeconfig: self.kubeconfig.clone(),
            context: self.context.clone(),
            data: data.map(Into::into),
            server: self.server.clone(),
            namespace: self.namespace.clone(),
        }
    }
}

/// Without `--pushed`, the command would ignore the selected cluster and act on the local node.
fn selection_requires_pushed() -> ArgGroup {
    ArgGroup::new("selection").args(["namespace", "kubeconfig", "context", "server"]).multiple(true).requires("pushed")
}

/// Store an image in the cluster, as shoal.local/NAMESPACE/NAME:TAG
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  shoal image push app:1\n  docker save app | shoal image push - app:2 -n shop")]
pub struct PushFlags {
    /// A Docker or OCI archive, `-` for standard input, or an image of docker, podman or buildah
    pub source: String,
    /// Name and tag in the cluster [default: the last part of the image's own name]
    pub name: Option<String>,
    #[command(flatten)]
    pub output: JsonOutputFlag,
    #[command(flatten)]
    pub cluster: ClusterSelection,
}

/// List images
#[derive(Debug, Args)]
#[command(group = selection_requires_pushed())]
pub struct ImageListFlags {
    /// List the images that were pushed to the cluster, instead of those on this node
    #[arg(long)]
    pub pushed: bool,
    /// List the pushed images of all namespaces
    #[arg(short = 'A', long, requires = "pushed")]
    pub all_namespaces: bool,
    #[command(flatten)]
    pub output: JsonOutputFlag,
    #[command(flatten)]
    pub cluster: ClusterSelection,
}

/// Remove an image
#[derive(Debug, Args)]
#[command(group = selection_requires_pushed())]
pub struct ImageRemoveFlags {
    /// Image name or ID
    #[arg(value_name = "IMAGE")]
    pub name: String,
    /// Remove the tag of an image that was pushed to the cluster, instead of an image on this node
    #[arg(long)]
    pub pushed: bool,
    #[command(flatten)]
    pub cluster: ClusterSelection,
}

/// Set the other namespaces that may run a pushed image
#[derive(Debug, Args)]
pub struct ShareFlags {
    /// Image name, without a tag: all of its tags are shared
    pub name: String,
    /// Namespaces, separated by commas, or `*` for all; replaces the previous list
    #[arg(long, value_name = "NAMESPACES", value_delimiter = ',', required_unless_present = "none")]
    pub with: Vec<String>,
    /// Stop sharing the image
    #[arg(long, conflicts_with = "with")]
    pub none: bool,
    #[command(flatten)]
    pub cluster: ClusterSelection,
}
