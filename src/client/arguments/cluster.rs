//! Flags of `shoal members` and `shoal token`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::{ClientFlags, JsonOutputFlag, duration};

/// Flags of `shoal members`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  shoal members\n  shoal members -o wide\n  shoal members -o json\n  shoal members --paths --node home"
)]
pub struct MembersFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// Output format
    #[arg(short, long, value_name = "FORMAT", value_parser = ["wide", "json"])]
    pub output: Option<String>,
    /// Do not print the header
    #[arg(long)]
    pub no_headers: bool,
    /// List one node's WireGuard paths to the other nodes
    #[arg(long)]
    pub paths: bool,
    /// The node whose paths to list [default: the node that responds]
    #[arg(long, value_name = "NAME", requires = "paths")]
    pub node: Option<String>,
}

/// Flags of `shoal token`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  shoal token create --ttl 1h --uses 2 --output token\n  shoal token create --ttl 90d --output worker-token\n  shoal token list\n  shoal token revoke 3k9x2f"
)]
pub struct TokenFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// What to do
    #[command(subcommand)]
    pub command: TokenCommand,
}

/// What to do with tokens.
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a join token and print it
    Create {
        /// Lifetime of the token, such as 90m, 24h or 7d. Above 24h, it admits only workers that are never promoted
        #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = lifetime)]
        ttl: Duration,
        /// Maximum number of nodes that can join with it [default: unlimited]
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000))]
        uses: Option<u32>,
        /// Let nodes become voters or standbys even if the token lasts more than a day. Such nodes can get the CA key and every Secret
        #[arg(long)]
        control: bool,
        /// Write the token to this file, with mode 0600, instead of printing it
        #[arg(short, long, value_name = "FILE", value_parser = output_file)]
        output: Option<PathBuf>,
    },
    /// List tokens, without their secrets
    #[command(visible_alias = "ls")]
    List(JsonOutputFlag),
    /// Revoke a token; nodes that joined with it remain members
    Revoke {
        /// Token ID, as shown by `shoal token list`
        #[arg(value_name = "ID")]
        id: String,
    },
}

pub fn lifetime(text: &str) -> Result<Duration, String> {
    let bounds = Duration::from_secs(1)..=shoal_model::well_known::MAX_TOKEN_TTL;
    let read = duration::with_units(text).ok().filter(|ttl| bounds.contains(ttl));
    read.ok_or_else(|| "expected a duration such as 90m, 24h or 7d, of at least 1s and at most 365d".into())
}

/// Other commands take a format after `-o`, so a file with the name of a format is almost certainly a mistake.
fn output_file(text: &str) -> Result<PathBuf, String> {
    if ["json", "yaml", "wide"].contains(&text) {
        return Err(format!("expected a file, not a format; write ./{text} for a file of that name"));
    }
    Ok(text.into())
}
