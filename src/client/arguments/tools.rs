//! Flags of the commands that generate shell completions and man pages, and of `shoal version`.

use std::path::PathBuf;

use clap::Args;

use super::JsonOutputFlag;

/// Flags of `shoal completion`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  source <(shoal completion bash)
  shoal completion zsh > \"${fpath[1]}/_shoal\"
  shoal completion fish > ~/.config/fish/completions/shoal.fish")]
pub struct CompletionFlags {
    /// Shell to generate the script for
    #[arg(value_name = "SHELL")]
    pub shell: clap_complete::Shell,
}

/// Flags of `shoal man`.
#[derive(Debug, Args)]
pub struct ManFlags {
    /// Directory for the pages; it is created if necessary
    #[arg(value_name = "DIR")]
    pub directory: PathBuf,
}

/// Flags of `shoal version`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  shoal version\n  shoal version -o json")]
pub struct VersionFlags {
    /// Text or JSON
    #[command(flatten)]
    pub output: JsonOutputFlag,
}
