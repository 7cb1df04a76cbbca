//! Flags that `shoal apply`, `shoal plan` and `shoal delete` share for finding manifests.

use std::path::PathBuf;

use clap::Args;

/// How the arguments of `--filename` are expanded.
#[derive(Debug, Default, Args)]
pub struct ManifestFlags {
    /// Also read the subdirectories of a directory given with -f
    #[arg(short = 'R', long)]
    pub recursive: bool,
    /// Not supported. It is accepted so that the error can name the alternative
    #[arg(short = 'k', long, value_name = "DIRECTORY", hide = true)]
    pub kustomize: Option<PathBuf>,
}
