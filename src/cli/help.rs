//! The command tree of the full binary, and its man pages.

#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{Command, CommandFactory as _};

use crate::arguments::Arguments;
use crate::arguments::tools::ManFlags;
use crate::failure::Failure;

/// Parses a command line, including the program name.
pub fn parse(words: Vec<OsString>) -> Result<Arguments, clap::Error> {
    shoal_client::help::parse(command(), words)
}

pub fn command() -> Command {
    shoal_client::help::adjust(Arguments::command())
}

/// Runs `shoal man`: writes shoal.1 and one page for each subcommand.
pub fn write_man_pages(ManFlags { directory }: &ManFlags) -> Result<ExitCode, Failure> {
    let written = std::fs::create_dir_all(directory).and_then(|()| clap_mangen::generate_to(command(), directory));
    written.map_err(|error| Failure::new(format!("failed to write man pages to {}: {error}", directory.display())))?;
    Ok(ExitCode::SUCCESS)
}
