//! The commands that the client and the full binary share.

use std::process::ExitCode;

use clap::Parser;

use crate::arguments::cluster::{MembersFlags, TokenFlags};
use crate::arguments::dashboard::DashboardFlags;
use crate::arguments::net::NetFlags;
use crate::arguments::objects::{HistoryFlags, UndoFlags};
use crate::arguments::planning::{PlanFlags, RecommendFlags, WhyFlags};
use crate::arguments::tools::{CompletionFlags, VersionFlags};
use crate::arguments::workloads::{PortForwardFlags, RestartFlags, ScaleFlags, TopFlags};
use crate::arguments::{ApplyFlags, DeleteFlags, DescribeFlags, ExecFlags, GetFlags, LogsFlags};
use crate::explain::Planners;
use crate::failure::Failure;
use crate::{
    apply, compose, dashboard, delete, describe, exec, get, help, logs, members, net, plan, port_forward, recommend,
    token, top, undo, version, why, workloads,
};

#[derive(Debug, Parser)]
pub enum ClientCommand {
    /// Build and run the application of a Compose file
    Compose(compose::ComposeFlags),
    /// Open the dashboard in a browser, logged in as the kubeconfig's user
    Dashboard(DashboardFlags),
    /// Create or update resources from manifests (server-side apply)
    Apply(ApplyFlags),
    /// Preview how applying manifests would change objects and pods
    Plan(PlanFlags),
    /// Explain why an application, a pod or a URL does not work
    Why(WhyFlags),
    /// Recommend CPU and memory requests from the usage history
    Recommend(RecommendFlags),
    /// List or show resources
    Get(GetFlags),
    /// Show the details and events of resources
    Describe(DescribeFlags),
    /// Show the logs of a container
    Logs(LogsFlags),
    /// Run a command in a container
    Exec(ExecFlags),
    /// Forward local ports to a pod
    PortForward(PortForwardFlags),
    /// Show the CPU and memory usage of pods or nodes
    Top(TopFlags),
    /// Set the number of replicas of a workload
    Scale(ScaleFlags),
    /// Replace the pods of a workload in a rollout
    Restart(RestartFlags),
    /// Delete resources
    Delete(DeleteFlags),
    /// Show who changed an object and how, or list recent deletions
    History(HistoryFlags),
    /// Revert a change, or restore a deleted object with its dependents and volume data
    Undo(UndoFlags),
    /// Create, list and revoke join tokens
    Token(TokenFlags),
    /// List the nodes of the cluster with their roles and versions
    Members(MembersFlags),
    /// Inspect Service routing and trace packets
    Net(NetFlags),
    /// Print a shell completion script
    Completion(CompletionFlags),
    /// Print the version and commit
    Version(VersionFlags),
}

impl ClientCommand {
    /// Runs the command. `root` returns all commands of the binary, for shell completion.
    pub fn run(&self, planners: &dyn Planners, root: fn() -> clap::Command) -> Result<ExitCode, Failure> {
        match self {
            Self::Compose(flags) => compose::run(flags),
            Self::Dashboard(flags) => dashboard::run(flags),
            Self::Apply(flags) => apply::run(flags),
            Self::Plan(flags) => plan::run(flags, planners),
            Self::Why(flags) => why::run(flags, planners),
            Self::Recommend(flags) => recommend::run(flags),
            Self::Get(flags) => get::run(flags),
            Self::Describe(flags) => describe::run(flags),
            Self::Logs(flags) => logs::run(flags),
            Self::Exec(flags) => exec::run(flags),
            Self::PortForward(flags) => port_forward::run(flags),
            Self::Top(flags) => top::run(flags),
            Self::Scale(flags) => workloads::scale(flags),
            Self::Restart(flags) => workloads::restart(flags),
            Self::Delete(flags) => delete::run(flags),
            Self::History(flags) => undo::history(flags),
            Self::Undo(flags) => undo::undo(flags),
            Self::Token(flags) => token::run(flags),
            Self::Members(flags) => members::run(flags),
            Self::Net(flags) => net::run(flags, planners),
            Self::Completion(flags) => help::print_completion(flags, &root()),
            Self::Version(flags) => Ok(version::run(flags)),
        }
    }
}
