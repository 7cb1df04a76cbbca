//! Removal of the `.deb` or `.rpm` package that owns the binary.

use std::process::{Command, Stdio};

use crate::failure::Failure;
use crate::install::layout::{InstallLayout, PACKAGED_BINARY};

/// The package manager that has installed the package `shoal`.
#[derive(Debug, Clone, Copy)]
pub enum PackageManager {
    Dpkg,
    Rpm,
}

impl PackageManager {
    /// `None` if the package does not own the binary.
    pub fn detect() -> Option<Self> {
        if query("dpkg-query", &["--search", PACKAGED_BINARY]).starts_with("shoal:") {
            return Some(Self::Dpkg);
        }
        (query("rpm", &["--query", "--queryformat", "%{NAME}", "--file", PACKAGED_BINARY]) == "shoal")
            .then_some(Self::Rpm)
    }

    /// Removes the package, and unless `keep_config` also its configuration file.
    pub fn remove(self, layout: &InstallLayout, keep_config: bool) -> Result<(), Failure> {
        let (program, action) = match self {
            Self::Dpkg if keep_config => ("dpkg", "--remove"),
            Self::Dpkg => ("dpkg", "--purge"),
            Self::Rpm => ("rpm", "-e"),
        };
        let cause = match Command::new(program).args([action, "shoal"]).stdin(Stdio::null()).status() {
            Ok(status) if status.success() => {
                // rpm renames a modified configuration file.
                if keep_config && !layout.config().exists() {
                    let _ = std::fs::rename(layout.config().with_extension("toml.rpmsave"), layout.config());
                }
                return Ok(());
            }
            Ok(status) => status.to_string(),
            Err(error) => error.to_string(),
        };
        Err(Failure::new(format!(
            "failed to remove the package ({cause}); the node is removed, so only `{program} {action} shoal` remains to be run"
        )))
    }
}

/// The output of a successful query; empty otherwise.
fn query(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output().ok();
    let output = output.filter(|output| output.status.success());
    output.map_or_default(|output| String::from_utf8_lossy(&output.stdout).into_owned())
}
