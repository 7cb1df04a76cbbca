//! `shoal block-ranges`, the hidden command that `shoal-boot.service` runs before the host's network is up.

use std::ffi::OsString;
use std::process::ExitCode;

use crate::client;
use crate::failure::Failure;
use crate::upgrade::launcher;
use shoal_runtime::network::wireguard::block_ranges;

/// The first argument that selects the command.
pub const COMMAND: &str = "block-ranges";

/// Runs the command. Of the flags of `shoal up`, it reads those that locate the data directory.
pub fn run(flags: &[OsString]) -> ExitCode {
    let words: Vec<&str> = flags.iter().filter_map(|word| word.to_str()).collect();
    let data = launcher::find_data(&words);
    match client::run(async { block_ranges(&data).await.map_err(|error| Failure::new(error.to_string())) }) {
        Ok(ranges) => {
            for range in ranges {
                std::println!("{range} is unreachable until the node process has started");
            }
            ExitCode::SUCCESS
        }
        Err(failure) => failure.report(),
    }
}
