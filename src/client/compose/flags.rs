//! The flags of `shoal compose`. They have the names and positions of Docker Compose's flags.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::arguments::{ClientFlags, duration};

/// Flags of `shoal compose`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  shoal compose up
  shoal compose -f compose.yaml -f production.yaml -n shop up
  shoal compose logs -f web
  shoal compose exec -T db psql -U postgres
  shoal compose convert > manifests.yaml")]
pub struct ComposeFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// Compose file, or - for standard input (repeatable) [default: compose.yaml and its override file]
    #[arg(short = 'f', long = "file", value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Project name [default: the name in the file, or that of the project directory]
    #[arg(short, long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub project_name: Option<String>,
    /// Base of relative paths [default: the directory of the first file]
    #[arg(long, value_name = "DIR")]
    pub project_directory: Option<PathBuf>,
    /// Enable the services of this profile (repeatable)
    #[arg(long = "profile", value_name = "NAME")]
    pub profiles: Vec<String>,
    /// File with variables for interpolation (repeatable) [default: .env]
    #[arg(long = "env-file", value_name = "FILE")]
    pub env_files: Vec<PathBuf>,
    #[command(subcommand)]
    pub command: ComposeCommand,
}

#[derive(Debug, Subcommand)]
pub enum ComposeCommand {
    /// Build and push images, create or update the services, and wait until they are ready
    Up(ComposeUpFlags),
    /// Delete the project's objects, except its volumes
    Down(ComposeDownFlags),
    /// List the project's pods and addresses
    Ps(ComposePsFlags),
    /// Print the logs of services
    Logs(ComposeLogsFlags),
    /// Run a command in a container of a service
    Exec(ComposeExecFlags),
    /// Print the merged and interpolated Compose file; needs no cluster
    Config(ComposeConfigFlags),
    /// Print the project as Kubernetes objects, including its Secrets; needs no cluster
    Convert {
        /// Output format
        #[arg(long, value_name = "FORMAT", default_value = "yaml", value_parser = ["yaml", "json"])]
        format: String,
    },
}

#[derive(Debug, Args)]
pub struct ComposeUpFlags {
    /// Services to start, with their dependencies [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    /// Run the services in the background, which is always the case
    #[arg(short, long)]
    pub detach: bool,
    /// Wait until the services are ready, which is always the case
    #[arg(long)]
    pub wait: bool,
    /// Build images, using the builder's cache; this is the default
    #[arg(long, conflicts_with = "no_build")]
    pub build: bool,
    /// Use the images that were built before
    #[arg(long)]
    pub no_build: bool,
    /// Program that builds images [default: the first that is installed]
    #[arg(long, value_name = "PROGRAM", value_parser = ["docker", "podman", "buildah"])]
    pub engine: Option<String>,
    /// Create the namespace if it does not exist
    #[arg(long)]
    pub create_namespace: bool,
    /// Replace the pods and repeat the tasks of the named services, or of all, even if they have not changed
    #[arg(long)]
    pub force_recreate: bool,
    /// Do not start or update the dependencies of the named services
    #[arg(long)]
    pub no_deps: bool,
    /// Delete the project's services that are no longer in the Compose file; their volumes are kept
    #[arg(long)]
    pub remove_orphans: bool,
    /// Maximum time to wait for each service, such as 90s or 10m; a bare number is seconds
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration::or_seconds)]
    pub wait_timeout: Duration,
}

#[derive(Debug, Args)]
pub struct ComposeDownFlags {
    /// Services to delete [default: all, in every profile]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    /// Also delete the project's volumes and their data; external volumes are kept
    #[arg(short, long, conflicts_with = "services")]
    pub volumes: bool,
    /// Also delete services that are no longer in the Compose file; this is the default
    #[arg(long, conflicts_with = "services")]
    pub remove_orphans: bool,
    /// Maximum time to wait for the deletion, such as 90s or 10m; a bare number is seconds
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration::or_seconds)]
    pub wait_timeout: Duration,
}

#[derive(Debug, Args)]
pub struct ComposePsFlags {
    /// Services to list [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    /// Also list pods that have completed
    #[arg(short, long)]
    pub all: bool,
    /// Print only the names of the pods
    #[arg(short, long)]
    pub quiet: bool,
    /// Output format; json prints one object per line
    #[arg(long, value_name = "FORMAT", default_value = "table", value_parser = ["table", "json"])]
    pub format: String,
}

#[derive(Debug, Args)]
pub struct ComposeLogsFlags {
    /// Services whose logs to print [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    /// Stream new log lines, also those of new pods
    #[arg(short, long)]
    pub follow: bool,
    /// Number of most recent lines to show for each pod
    #[arg(long, value_name = "LINES", default_value = "all")]
    pub tail: String,
    /// Show only lines newer than this duration, such as 10m
    #[arg(long, value_name = "DURATION", value_parser = duration::or_seconds)]
    pub since: Option<Duration>,
    /// Start each line with its timestamp
    #[arg(short, long)]
    pub timestamps: bool,
    /// Do not start each line with the name of its pod
    #[arg(long)]
    pub no_log_prefix: bool,
}

#[derive(Debug, Args)]
pub struct ComposeExecFlags {
    /// Service name
    #[arg(value_name = "SERVICE")]
    pub service: String,
    /// Command and its arguments
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true)]
    pub command: Vec<String>,
    /// Set a variable; NAME alone passes its local value (repeatable). The image must have env
    #[arg(short, long, value_name = "NAME=VALUE")]
    pub env: Vec<String>,
    /// Working directory of the command. The image must have sh
    #[arg(short, long, value_name = "DIR")]
    pub workdir: Option<String>,
    /// Do not allocate a terminal
    #[arg(short = 'T', long, alias = "no-TTY", conflicts_with = "tty")]
    pub no_tty: bool,
    /// Allocate a terminal, even if the output is redirected
    #[arg(short, long)]
    pub tty: bool,
    /// Pass standard input to the container, which is always the case
    #[arg(short, long)]
    pub interactive: bool,
    /// Position of the pod among the running replicas
    #[arg(long, value_name = "N", default_value = "1")]
    pub index: NonZeroUsize,
}

#[derive(Debug, Args)]
pub struct ComposeConfigFlags {
    /// Output format
    #[arg(long, value_name = "FORMAT", default_value = "yaml", value_parser = ["yaml", "json"])]
    pub format: String,
    /// Print only the names of the services
    #[arg(long, conflicts_with = "volumes")]
    pub services: bool,
    /// Print only the names of the volumes
    #[arg(long)]
    pub volumes: bool,
    /// Only validate the files
    #[arg(short, long)]
    pub quiet: bool,
}
