//! Runs asynchronous entry points that use files. The target `volumes` also includes this file.

use std::path::Path;
use std::time::Duration;

use shoal_fuzz::sandbox::in_empty_directory;
use shoal_fuzz::{STACK_BYTES, split};
use tokio::runtime::Builder;
use tokio::time::timeout;

/// Separates the parts of an input.
pub const SEPARATOR: &[u8] = b"~~~~";

/// Calls `run` as [`in_empty_directory`] does, on a new runtime so that its threads have the same root directory.
/// `run` returns whether the input was accepted, which a seed must be.
pub fn confined(is_seed: bool, run: impl AsyncFnOnce(&Path) -> bool + Send) {
    let limit = Duration::from_millis(if is_seed { 8000 } else { 200 });
    in_empty_directory(|directory| {
        let runtime = Builder::new_current_thread().enable_all().thread_stack_size(STACK_BYTES).build();
        let result = runtime.expect("the runtime starts").block_on(async { timeout(limit, run(directory)).await });
        assert!(result == Ok(true) || !is_seed, "the seed was rejected: {result:?}");
    });
}

/// Removes and returns the first part of `bytes`. It is empty after the last part.
pub fn next_part<'a>(bytes: &mut &'a [u8]) -> &'a [u8] {
    let (part, rest) = split(bytes, SEPARATOR);
    *bytes = rest;
    part
}
