//! Flags of `shoal dashboard`.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};

use super::{ClientFlags, JsonOutputFlag};

/// Flags of `shoal dashboard`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sudo shoal dashboard
  shoal dashboard --kubeconfig jane.kubeconfig -n shop
  shoal dashboard --no-open --port 8080
  shoal dashboard sessions
  shoal dashboard revoke --user jane")]
pub struct DashboardFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// Port on 127.0.0.1; 0 selects a free port [default: 9780, or a free port if that is in use]
    #[arg(long, value_name = "PORT")]
    pub port: Option<u16>,
    /// Print the link without opening a browser
    #[arg(long)]
    pub no_open: bool,
    /// Without a subcommand, the dashboard is opened
    #[command(subcommand)]
    pub command: Option<DashboardCommand>,
}

/// Subcommands of `shoal dashboard`.
#[derive(Debug, Subcommand)]
pub enum DashboardCommand {
    /// List the sessions of users who logged in with a token or OIDC
    Sessions(JsonOutputFlag),
    /// Revoke one such session, or all sessions of a user
    Revoke(RevokeSessionFlags),
}

/// Flags of `shoal dashboard revoke`.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct RevokeSessionFlags {
    /// ID from `shoal dashboard sessions`
    #[arg(value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    pub id: Option<String>,
    /// Revoke all sessions of this user
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub user: Option<String>,
}
