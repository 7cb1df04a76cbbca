//! The flags that select a cluster and a namespace.

use std::path::PathBuf;

use clap::Args;

/// The help section of the flags that select a cluster.
const CONNECTION: &str = "Connection options";

/// How to reach the API.
#[derive(Debug, Clone, Default, Args)]
pub struct ClientFlags {
    /// Kubeconfig file [default: $KUBECONFIG, the local node's admin.kubeconfig, ~/.kube/config]
    #[arg(long, global = true, value_name = "FILE", help_heading = CONNECTION)]
    pub kubeconfig: Option<PathBuf>,
    /// Kubeconfig context to use [default: the current context]
    #[arg(long, global = true, value_name = "NAME", help_heading = CONNECTION)]
    pub context: Option<String>,
    /// Data directory of the local node; its admin.kubeconfig is used
    #[arg(long, global = true, value_name = "DIR", help_heading = CONNECTION)]
    pub data: Option<PathBuf>,
    /// Address of the API server, such as that of another node [default: from the kubeconfig]
    #[arg(long, global = true, value_name = "URL", help_heading = CONNECTION)]
    pub server: Option<http::Uri>,
    /// Namespace [default: from the kubeconfig]
    #[arg(short, long, global = true, value_name = "NAMESPACE")]
    pub namespace: Option<String>,
}
