//! `shoal upgrade-check up ARGS`, the hidden command with which a node tests a new binary. It changes nothing.

use std::ffi::OsString;
use std::process::ExitCode;

use crate::arguments::Command;
use crate::failure::Failure;
use crate::settings::Settings;
use crate::{help, up};
pub use shoal_actors::upgrade::verify::CHECK_COMMAND as COMMAND;
use shoal_actors::upgrade::verify::TrialRunReport;

/// Loads the settings as `shoal` would with `words`, and prints the version and the feature level.
pub fn run(words: &[OsString]) -> ExitCode {
    match check(words) {
        Ok(report) => {
            std::println!("{report}");
            ExitCode::SUCCESS
        }
        Err(failure) => failure.report(),
    }
}

fn check(words: &[OsString]) -> Result<String, Failure> {
    let line = std::iter::once("shoal".into()).chain(words.iter().cloned()).collect();
    let Command::Up(flags) = help::parse(line)?.command else {
        return Err(Failure::usage("expected the arguments of `shoal up`"));
    };
    Settings::load(&up::sources(flags)?)?;
    Ok(serde_json::to_string(&TrialRunReport::of_this_binary())?)
}
