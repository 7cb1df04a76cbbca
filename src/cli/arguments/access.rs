//! Flags of the commands that manage users, kubeconfigs and the cluster CA.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::{ClientFlags, JsonOutputFlag, NodeFlags};
use crate::confirm::Confirmation;
use crate::settings;
use shoal_api::handlers::cluster_admin::ADMIN_TTL;
use shoal_api::handlers::cluster_admin::access::{check_revocable_name, check_user_name};
use shoal_client::arguments::cluster::lifetime;
use shoal_model::authority::MAX_OVERLAP;

/// Flags of `shoal user`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  shoal user create jane --group staff --ttl 8h -n shop --output jane.kubeconfig
  kubectl create rolebinding jane --clusterrole edit --user jane -n shop
  shoal user list
  shoal user revoke jane")]
pub struct UserFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// The subcommand
    #[command(subcommand)]
    pub command: UserCommand,
}

/// Subcommands of `shoal user`.
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Issue a client certificate and print a kubeconfig with it. RBAC decides what the user may do
    Create(UserCreateFlags),
    /// List the users with unexpired certificates, and the revoked users
    #[command(visible_alias = "ls")]
    List(JsonOutputFlag),
    /// Revoke all certificates issued so far for a user and close the user's connections
    Revoke {
        /// User name
        #[arg(value_name = "NAME", value_parser = revocable_name)]
        name: String,
    },
}

/// Flags of `shoal user create`.
#[derive(Debug, Args)]
pub struct UserCreateFlags {
    /// User name
    #[arg(value_name = "NAME")]
    pub name: String,
    /// Group of the user (repeatable, or separated by commas)
    #[arg(long, value_name = "GROUP", value_delimiter = ',')]
    pub group: Vec<String>,
    /// Lifetime of the certificate, from 10m to 365d
    #[arg(long, value_name = "DURATION", default_value = "8h", value_parser = lifetime)]
    pub ttl: Duration,
    /// Write the kubeconfig to this file with mode 0600 [default: standard output]
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,
}

/// Flags of `shoal authority`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  shoal authority rotate --output new.kubeconfig
  shoal authority status
  shoal authority finish
  shoal authority rotate --overlap 0s    # after a key has leaked")]
pub struct AuthorityFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// The subcommand
    #[command(subcommand)]
    pub command: AuthorityCommand,
}

/// Subcommands of `shoal authority`.
#[derive(Debug, Subcommand)]
pub enum AuthorityCommand {
    /// Replace the cluster CA and write a new kubeconfig. Existing kubeconfigs and join tokens work until the overlap ends
    Rotate(RotateFlags),
    /// Show the trusted CAs and the state of a rotation
    Status(JsonOutputFlag),
    /// End the overlap now. Kubeconfigs from before the rotation and all join tokens stop working
    Finish(Confirmation),
}

/// Flags of `shoal authority rotate`.
#[derive(Debug, Args)]
pub struct RotateFlags {
    /// How long the old CA stays valid, at most 90d. Use 0s after a key has leaked
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = overlap)]
    pub overlap: Duration,
    /// Write the new kubeconfig to this file with mode 0600 [default: next to the kubeconfig in use]
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// The confirmation
    #[command(flatten)]
    pub confirmation: Confirmation,
}

/// Flags of `shoal kubeconfig`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sudo shoal kubeconfig --name alice --ttl 24h --output alice.kubeconfig
  sudo shoal kubeconfig --ttl 1h")]
pub struct KubeconfigFlags {
    /// The local node, which must be a voter
    #[command(flatten)]
    pub node: NodeFlags,
    /// User name of the administrator, for `shoal user list` and `shoal user revoke` [default: kubernetes-admin]
    #[arg(long, value_name = "NAME", value_parser = user_name)]
    pub name: Option<String>,
    /// Lifetime of the certificate, from 1m to 365d
    #[arg(long, value_name = "DURATION", default_value = "8h", value_parser = administration)]
    pub ttl: Duration,
    /// Write the kubeconfig to this file with mode 0600 [default: standard output]
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,
}

fn administration(text: &str) -> Result<Duration, String> {
    let read = settings::duration(text).ok().filter(|ttl| ADMIN_TTL.contains(ttl));
    read.ok_or_else(|| "expected a duration such as 90m, 24h or 7d, of at least 1m and at most 365d".into())
}

fn overlap(text: &str) -> Result<Duration, String> {
    let read = if text == "0" { Some(Duration::ZERO) } else { settings::duration(text).ok() };
    let read = read.filter(|overlap| *overlap <= MAX_OVERLAP);
    read.ok_or_else(|| "expected a duration such as 0s, 90m, 24h or 7d, of at most 90d".into())
}

fn revocable_name(text: &str) -> Result<String, String> {
    check_revocable_name(text).map(|()| text.to_owned())
}

fn user_name(text: &str) -> Result<String, String> {
    check_user_name(text).map(|()| text.to_owned())
}
