//! Progress of a backup or restore on standard error: a redrawn line on a terminal, occasional lines elsewhere.

use std::io::{IsTerminal as _, Write as _, stderr};
use std::time::Duration;

use tokio::time::Instant;

const TERMINAL_INTERVAL: Duration = Duration::from_millis(250);
const LOG_INTERVAL: Duration = Duration::from_secs(2);

/// One phase of the work. Dropping it erases its line.
pub(crate) struct PhaseProgress {
    shown_at: Instant,
    is_drawn: bool,
}

impl PhaseProgress {
    pub(crate) fn start() -> Self {
        Self { shown_at: Instant::now(), is_drawn: false }
    }

    /// Shows the text, unless the previous one is recent.
    pub(crate) fn show(&mut self, text: impl FnOnce() -> String) {
        let is_terminal = stderr().is_terminal();
        if self.shown_at.elapsed() < if is_terminal { TERMINAL_INTERVAL } else { LOG_INTERVAL } {
            return;
        }
        self.shown_at = Instant::now();
        self.is_drawn = is_terminal;
        if is_terminal {
            crate::terminal::redraw(&text());
        } else {
            let _ = writeln!(stderr(), "{}", crate::terminal::escape(&text()));
        }
    }
}

impl Drop for PhaseProgress {
    fn drop(&mut self) {
        if self.is_drawn {
            crate::terminal::redraw("");
        }
    }
}

/// For example `12Mi`.
pub(super) fn format_size(bytes: u64) -> String {
    let units = [("Gi", 1u64 << 30), ("Mi", 1 << 20), ("Ki", 1 << 10)];
    let unit = units.iter().find(|(_, factor)| bytes >= *factor);
    unit.map_or_else(|| bytes.to_string(), |(unit, factor)| format!("{}{unit}", bytes / factor))
}

/// Like [`format_size`], for a sentence, in which a bare number would read as a count.
pub(crate) fn describe_size(bytes: u64) -> String {
    if bytes < 1 << 10 { format!("{bytes}B") } else { format_size(bytes) }
}

/// For example `1 pod` or `2 pods`.
pub(super) fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    #[test]
    fn size_in_a_sentence_always_has_a_unit() {
        assert_eq!([28, 1023, 1024].map(super::describe_size), ["28B", "1023B", "1Ki"]);
    }

    #[test]
    fn only_one_is_singular() {
        assert_eq!([0, 1, 2].map(|count| super::counted(count, "pod")), ["0 pods", "1 pod", "2 pods"]);
    }
}
