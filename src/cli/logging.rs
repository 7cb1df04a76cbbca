//! Log lines and colours: who gets which.

use std::io::IsTerminal;

use tracing::{Event, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use super::failure::Failure;
use super::settings::{LogFormat, LogSettings, log_filter};
pub use shoal_client::terminal::{colours_stderr, colours_stdout};

fn filter(directives: &str) -> Result<EnvFilter, Failure> {
    EnvFilter::try_new(log_filter::directives(directives))
        .map_err(|error| Failure::new(format!("log.filter {directives:?} is invalid: {error}")))
}

/// Sends what simulated nodes log to standard error, each line with the time of the simulation.
pub fn start_simulated(directives: &str) -> Result<(), Failure> {
    struct Simulated;
    impl FormatTime for Simulated {
        fn format_time(&self, out: &mut Writer<'_>) -> std::fmt::Result {
            write!(out, "{:13.6}", shoal_sim::mesh::time::reached().as_secs_f64())
        }
    }
    let lines = tracing_subscriber::fmt().with_env_filter(filter(directives)?).with_writer(std::io::stderr);
    let outcome = lines.with_ansi(false).with_timer(Simulated).try_init();
    outcome.map_err(|error| Failure::new(format!("failed to set up logging: {error}")))
}

/// Prints the warnings of a backup repository, such as those about a bucket that is retried, as a command's own.
pub fn show_repository_warnings() {
    struct Warning;
    impl<S, N> FormatEvent<S, N> for Warning
    where
        S: Subscriber + for<'a> LookupSpan<'a>,
        N: for<'a> FormatFields<'a> + 'static,
    {
        fn format_event(
            &self,
            context: &FmtContext<'_, S, N>,
            mut out: Writer<'_>,
            event: &Event<'_>,
        ) -> std::fmt::Result {
            if std::io::stderr().is_terminal() {
                crate::terminal::redraw("");
            }
            write!(out, "warning: ")?;
            context.field_format().format_fields(out.by_ref(), event)?;
            writeln!(out)
        }
    }
    let lines = tracing_subscriber::fmt().with_env_filter("shoal_archive=warn").with_writer(std::io::stderr);
    // It fails only if logging is already set up.
    let _ = lines.with_ansi(false).event_format(Warning).try_init();
}

/// Sends `tracing` to standard error.
pub fn start(settings: &LogSettings) -> Result<(), Failure> {
    let filter = filter(&settings.filter)?;
    let lines = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    let outcome = match settings.format {
        LogFormat::Json => lines.json().flatten_event(true).try_init(),
        LogFormat::Text => lines.with_ansi(false).try_init(),
        LogFormat::Auto => lines.with_ansi(colours_stderr()).try_init(),
    };
    outcome.map_err(|error| Failure::new(format!("failed to set up logging: {error}")))
}
