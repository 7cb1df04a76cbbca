//! Flags of `shoal import`.

use std::path::PathBuf;

use clap::Args;

use super::ClientFlags;
use super::backup::parse_node_pair;
use crate::confirm::Confirmation;
use shoal_import::objects::parse_key;
use shoal_model::ObjectKey;

const EXAMPLES: &str = "Examples:
  shoal import --from /etc/rancher/k3s/k3s.yaml --dry-run
  shoal import --from /etc/rancher/k3s/k3s.yaml
  shoal import --from old.kubeconfig --namespace shop --map-node old1=new1
  shoal import --from old.kubeconfig --reverse

The import stops the source's workloads. It deletes none of your objects or data, and can be repeated.
--kubeconfig, --context and KUBECONFIG select the Shoal cluster.";

/// Flags of `shoal import`.
#[derive(Debug, Args)]
#[command(
    after_help = EXAMPLES,
    mut_arg("namespace", |flag| flag.help("Import only this namespace [default: the whole cluster]")),
    mut_arg("yes", |flag| flag.help("Do not ask for confirmation (required without a terminal)"))
)]
pub struct ImportFlags {
    /// Kubeconfig of the source cluster
    #[arg(long, value_name = "KUBECONFIG")]
    pub from: PathBuf,
    /// Context in the source's kubeconfig [default: its current context]
    #[arg(long, value_name = "NAME")]
    pub from_context: Option<String>,
    /// Report what would be imported, translated or left out, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Whether to ask
    #[command(flatten)]
    pub confirmation: Confirmation,
    /// Replace the source's node OLD with the node NEW (repeatable)
    #[arg(long, value_name = "OLD=NEW", value_parser = parse_node_pair)]
    pub map_node: Vec<(String, String)>,
    /// Leave this object out, and leave it running on the source (repeatable)
    #[arg(long, value_name = "RESOURCE/[NAMESPACE/]NAME", value_parser = parse_key)]
    pub skip: Vec<ObjectKey>,
    /// Import Traefik and its objects instead of translating them
    #[arg(long)]
    pub keep_traefik: bool,
    /// Copy already imported volumes again; their data in Shoal goes to the trash. Their pods must be stopped
    #[arg(long)]
    pub overwrite_volumes: bool,
    /// Image of the pods that read volumes on the source
    #[arg(long, value_name = "IMAGE")]
    pub copy_image: Option<String>,
    /// Shoal binary to run in those pods [default: this binary]
    #[arg(long, value_name = "FILE")]
    pub copy_binary: Option<PathBuf>,
    /// Start the workloads that an import stopped on the source. Does not change the Shoal cluster
    #[arg(long, conflicts_with_all = ["map_node", "skip", "keep_traefik", "overwrite_volumes"])]
    #[arg(conflicts_with_all = ["copy_image", "copy_binary"])]
    pub reverse: bool,
    /// Output format
    #[arg(short, long, value_name = "FORMAT", value_parser = ["json"])]
    pub output: Option<String>,
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
}
