//! The output flag that many commands share.

use clap::Args;

/// The `--output` flag of a command that prints either text or JSON.
#[derive(Debug, Clone, Default, Args)]
pub struct JsonOutputFlag {
    /// Output format
    #[arg(short, long, value_name = "FORMAT", value_parser = ["json"])]
    pub output: Option<String>,
}

impl JsonOutputFlag {
    /// Whether `-o json` was given.
    pub fn is_json(&self) -> bool {
        self.output.is_some()
    }
}
