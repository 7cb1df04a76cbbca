//! `shoal edge RUN`, the hidden command with which a node starts its edge process.

use std::path::Path;
use std::process::ExitCode;

use tracing_subscriber::EnvFilter;

use shoal_actors::edge_process;

/// Runs the edge process of the run directory `run`.
pub fn run(run: &Path) -> ExitCode {
    let outcome = edge_process::main(run, |options, buffer| {
        let lines = tracing_subscriber::fmt().with_env_filter(EnvFilter::new(&options.filter));
        let lines = lines.with_ansi(false).with_writer(move || buffer.clone());
        let _ = if options.is_json { lines.json().flatten_event(true).try_init() } else { lines.try_init() };
        // The process has no standard error.
        std::panic::set_hook(Box::new(|panic| tracing::error!(%panic, "a task of the edge process panicked")));
    });
    outcome.map_or_else(
        |error| {
            eprintln!("error: the edge process, which only `shoal up` can start, failed: {error}");
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}
