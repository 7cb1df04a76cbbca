//! `shoal version`: the release and commit of this binary.

use std::process::ExitCode;

use serde_json::{Value, json};

use crate::arguments::tools::VersionFlags;
use shoal_model::version::{VERSION, commit, is_quick_build};

/// What `version`, `doctor` and `install` print about the binary of `make up`.
pub const QUICK_BUILD: &str = "this is a quick build, which is several times slower and uses more memory; \
    for production, use `cargo build --release` or `make dist`";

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
        "kubernetesVersion": shoal_model::version::KUBERNETES,
        "platform": format!("{}/{}", std::env::consts::OS, std::env::consts::ARCH),
    })
}
