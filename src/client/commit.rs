//! The build script: passes the git commit to the client-only binary, unless `SOURCE_COMMIT` is already set.

use std::env::var_os;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=commit.rs");
    // In the full binary, a new commit must not recompile this crate.
    if var_os("CARGO_FEATURE_STANDALONE").is_none() || var_os("SOURCE_COMMIT").is_some() {
        return;
    }
    println!("cargo::rerun-if-changed=../../.git/logs/HEAD");
    let output = Command::new("git").args(["--git-dir=../../.git", "rev-parse", "--short=7", "HEAD"]).output();
    if let Some(output) = output.ok().filter(|output| output.status.success()) {
        println!("cargo::rustc-env=SOURCE_COMMIT={}", String::from_utf8_lossy(&output.stdout).trim());
    }
}
