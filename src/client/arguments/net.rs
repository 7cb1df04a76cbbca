//! Flags of `shoal net`.

use clap::{Args, Subcommand};

use super::{ClientFlags, JsonOutputFlag};

/// Flags of `shoal net`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  shoal net table --node node-a\n  shoal net table -o json\n  shoal net trace web-7d4b9 db:5432"
)]
pub struct NetFlags {
    /// What to show
    #[command(subcommand)]
    pub command: NetCommand,
}

/// What to show of the network.
#[derive(Debug, Subcommand)]
pub enum NetCommand {
    /// List the Service addresses and their endpoints as a node routes them
    Table(NetTableFlags),
    /// Trace a pod's connection through DNS, Services and NetworkPolicies
    Trace(NetTraceFlags),
}

/// Flags of `shoal net table`.
#[derive(Debug, Args)]
pub struct NetTableFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// Node whose rules are shown [default: the first node]
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Output format
    #[command(flatten)]
    pub output: JsonOutputFlag,
    /// Do not print the header line
    #[arg(long)]
    pub no_headers: bool,
}

/// Flags of `shoal net trace`.
#[derive(Debug, Args)]
pub struct NetTraceFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// Source pod, as NAME or pod/NAME, or the IP address of an outside machine
    #[arg(value_name = "POD")]
    pub pod: String,
    /// Destination: a DNS name or an IP address, and a port
    #[arg(value_name = "DEST:PORT")]
    pub destination: String,
    /// Transport protocol
    #[arg(long, value_name = "PROTOCOL", default_value = "TCP", ignore_case = true, value_parser = ["TCP", "UDP", "SCTP"])]
    pub protocol: String,
    /// DNS domain of the cluster
    #[arg(long, value_name = "DOMAIN", default_value = "cluster.local")]
    pub domain: String,
}
