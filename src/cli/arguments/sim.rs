//! Flags of `shoal sim`.

use std::path::PathBuf;

use clap::Args;

use super::duration;

/// What `shoal sim` can simulate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Scenario {
    /// A single node that crashes
    Node,
    /// All workload kinds, PodDisruptionBudgets and quotas on a node that crashes
    Workloads,
    /// The autoscalers, with simulated load and missing metrics, on a node that crashes
    Autoscaling,
    /// Dynamic resource allocation on a node that crashes and whose disk stalls
    Devices,
    /// The mesh of several nodes on an unreliable network
    Mesh,
    /// Replicated stores under network partitions, power loss and disk loss
    Cluster,
    /// Complete nodes with pods under network partitions and power loss
    Nodes,
    /// Like nodes, with PersistentVolumeClaims and PersistentVolumes
    Storage,
    /// Like nodes, with workers whose caches must match the replicas
    Workers,
    /// Complete nodes with a fixed workload and one scripted outage per simulated minute
    Outages,
    /// The planner of `shoal upgrade`, with a crash of each node at every step
    Upgrade,
    /// The planner of `shoal undo`, with a crash at every step
    Undo,
    /// A move of local volumes between two modelled nodes, with a fault at every step
    Move,
    /// The repair and collection of pushed images on modelled nodes
    Images,
    /// The WireGuard tunnels of five nodes: switches, key rotations, crashes and partitions
    Encryption,
    /// SWIM membership only; very fast
    Gossip,
    /// Like gossip, with enough workers for bounded views, and scripted faults
    Large,
}

/// Flags of `shoal sim`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  shoal sim --seed 7\n  shoal sim --scenario cluster --nodes 5 --duration 10m")]
pub struct SimFlags {
    /// Seed for the workload and the faults; the same seed gives the same run [default: random]
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// Scenario to simulate
    #[arg(long, value_enum, default_value_t = Scenario::Node)]
    pub scenario: Scenario,
    /// Number of nodes, 3 to 9 [default: derived from the seed]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(3..=9))]
    pub nodes: Option<u64>,
    /// Number of additional workers in the workers scenario, 1 to 40
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u8).range(1..=40))]
    pub workers: u8,
    /// Simulated time with faults before the cluster must converge, 1m to 24h; a bare number is minutes
    #[arg(long, visible_alias = "duration", value_name = "DURATION", default_value = "5m")]
    #[arg(value_parser = duration::simulated_minutes)]
    pub minutes: u64,
    /// Write every step to this file
    #[arg(long, value_name = "FILE")]
    pub trace: Option<PathBuf>,
    /// Print the logs of the simulated nodes to standard error; the syntax is that of `log.filter`
    #[arg(long, value_name = "FILTER")]
    pub log: Option<String>,
    /// List the bugs that this build can inject (`SHOAL_MUTANT` selects one)
    #[arg(long)]
    pub list_mutants: bool,
}
