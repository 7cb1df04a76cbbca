//! `shoal version`: the release and commit of this binary.

use std::process::ExitCode;

use serde_json::{Value, json};

use crate::arguments::lifecycle::VersionFlags;
use crate::doctor::QUICK_BUILD;
use shoal_model::version::{VERSION, commit, is_quick_build};

/// Runs the command.
pub fn run(flags: &VersionFlags) -> ExitCode {
    if flags.output.is_json() {
        std::println!("{:#}", to_json());
    } else {
        println!("shoal {VERSION} (commit {})", commit());
        if is_quick_build() {
            println!("{QUICK_BUILD}");
        }
    }
    ExitCode::SUCCESS
}

/// The output of `-o json`.
pub fn to_json() -> Value {
    json!({
        "version": VERSION,
        "commit": commit(),
        "quickBuild": is_quick_build(),
        "kubernetesVersion": shoal_kube::VERSION,
        "platform": format!("{}/{}", std::env::consts::OS, std::env::consts::ARCH),
    })
}
