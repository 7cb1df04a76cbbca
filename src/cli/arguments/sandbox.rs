//! Flags of `shoal sandbox`.

use std::ffi::OsString;

use clap::Args;

/// Flags of `shoal sandbox`.
#[derive(Debug, Args)]
#[command(after_help = "Exit code: that of the command, or 1 if the cluster fails.

Examples:
  shoal sandbox --hollow -- go test ./...
  sudo shoal sandbox --nodes 3 -- ./e2e.sh
  shoal sandbox --no-controllers")]
pub struct SandboxFlags {
    /// Number of nodes, 1 to 16
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=16))]
    pub nodes: u8,
    /// Simulate the containers, which needs no root
    #[arg(long)]
    pub hollow: bool,
    /// Run no scheduler or workload controller, for tests that write status themselves. Implies --hollow
    #[arg(long, conflicts_with = "nodes")]
    pub no_controllers: bool,
    /// A setting for all nodes; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    pub set: Vec<String>,
    /// Command to run with KUBECONFIG set. Without one, the cluster runs until Ctrl-C
    #[arg(last = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

impl SandboxFlags {
    pub fn runs_containers(&self) -> bool {
        !self.hollow && !self.no_controllers
    }
}
