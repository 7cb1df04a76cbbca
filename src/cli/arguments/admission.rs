//! Flags of `shoal admission`.

use std::time::Duration;

use clap::{Args, Subcommand};

use super::{ClientFlags, JsonOutputFlag, duration};
use shoal_registry::admission::bypass::MAX_DURATION;

/// Flags of `shoal admission`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  shoal admission bypass --for 10m   repair a webhook that blocks writes\n  shoal admission bypass             show whether a bypass is in force\n  shoal admission bypass --end"
)]
pub struct AdmissionFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// What to do
    #[command(subcommand)]
    pub command: AdmissionCommand,
}

/// The subcommands of `shoal admission`.
#[derive(Debug, Subcommand)]
pub enum AdmissionCommand {
    /// Let administrators skip webhooks and policies, and controllers ignore failing webhooks
    Bypass {
        /// Start a bypass of this length, at most 1h
        #[arg(long = "for", value_name = "DURATION", value_parser = bypass_length)]
        length: Option<Duration>,
        /// End the bypass now
        #[arg(long, conflicts_with = "length")]
        end: bool,
        /// Output format
        #[command(flatten)]
        output: JsonOutputFlag,
    },
}

fn bypass_length(text: &str) -> Result<Duration, String> {
    let length = duration::with_units(text)?;
    if length.is_zero() || length > MAX_DURATION { Err("expected 1s to 1h".to_owned()) } else { Ok(length) }
}
