//! Progress on standard error: one line that is redrawn on a terminal, occasional lines elsewhere.

use std::cell::Cell;
use std::io::{IsTerminal as _, stderr};
use std::time::Duration;

const TERMINAL_INTERVAL: Duration = Duration::from_millis(250);
const LOG_INTERVAL: Duration = Duration::from_secs(2);
/// A longer line would wrap, and could not be redrawn.
const TERMINAL_COLUMNS: usize = 79;

/// The progress output of one command.
#[derive(Default)]
pub struct ProgressLine {
    is_drawn: Cell<bool>,
}

impl ProgressLine {
    /// Runs `work`, and meanwhile shows the text that `describe` returns.
    pub async fn show_during<T>(&self, work: impl Future<Output = T>, describe: impl AsyncFn() -> Option<String>) -> T {
        let is_terminal = stderr().is_terminal();
        let mut work = std::pin::pin!(work);
        let mut last = String::new();
        loop {
            let next = async {
                tokio::time::sleep(if is_terminal { TERMINAL_INTERVAL } else { LOG_INTERVAL }).await;
                describe().await
            };
            let text = tokio::select! {
                result = &mut work => {
                    self.clear();
                    return result;
                }
                text = next => text,
            };
            let Some(text) = text else { continue };
            if is_terminal {
                let hidden = text.chars().count().saturating_sub(TERMINAL_COLUMNS);
                crate::terminal::redraw(&text.chars().skip(hidden).collect::<String>());
                self.is_drawn.set(true);
            } else if text != last {
                eprintln!("{text}");
            }
            last = text;
        }
    }

    /// Erases the line, so that other output can follow.
    pub fn clear(&self) {
        if self.is_drawn.take() {
            crate::terminal::redraw("");
        }
    }
}

/// The progress of a transfer that ends with unpacking.
pub fn describe(done_bytes: u64, total_bytes: u64) -> String {
    match total_bytes {
        0 => "...".to_owned(),
        _ if done_bytes >= total_bytes => format!("{} done, unpacking", size(total_bytes)),
        _ => fraction(done_bytes, total_bytes),
    }
}

/// For example `12Mi of 48Mi (25%)`.
pub(super) fn fraction(done_bytes: u64, total_bytes: u64) -> String {
    let percent = u128::from(done_bytes) * 100 / u128::from(total_bytes.max(1));
    format!("{} of {} ({percent}%)", size(done_bytes), size(total_bytes))
}

/// For example `48Mi`.
pub fn size(bytes: u64) -> String {
    let units = [("Gi", 1u64 << 30), ("Mi", 1 << 20), ("Ki", 1 << 10)];
    let unit = units.iter().find(|(_, factor)| bytes >= *factor);
    unit.map_or_else(|| bytes.to_string(), |(unit, factor)| format!("{}{unit}", bytes / factor))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_described_before_during_and_after_a_transfer() {
        assert_eq!(describe(0, 0), "...");
        assert_eq!(describe(12 << 20, 48 << 20), "12Mi of 48Mi (25%)");
        assert_eq!(describe(49 << 20, 48 << 20), "48Mi done, unpacking");
    }
}
