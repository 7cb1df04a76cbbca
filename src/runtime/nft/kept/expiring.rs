//! Set elements that the kernel removes after a timeout, even if this process has died.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use tokio::time::Instant;

/// The end of each element, by set and key.
#[derive(Default)]
pub(super) struct ExpiringElements(BTreeMap<String, BTreeMap<String, Instant>>);

impl ExpiringElements {
    pub fn insert(&mut self, set: String, key: String, timeout: Duration) {
        self.0.entry(set).or_default().insert(key, Instant::now() + timeout);
    }

    /// Forgets the expired elements, and returns commands that give the others their remaining time.
    pub fn commands(&mut self, table: &str) -> String {
        let now = Instant::now();
        let mut text = String::new();
        for (set, elements) in &mut self.0 {
            // Older kernels do not update the timeout of an existing element.
            let _ = writeln!(text, "flush set {table} {set}");
            elements.retain(|_, end| *end > now);
            for (key, end) in &*elements {
                // Rounded up, because a timeout below one tick of the kernel means no timeout.
                let millis = (*end - now).as_millis() + 10;
                let _ = writeln!(text, "add element {table} {set} {{ {key} timeout {millis}ms }}");
            }
        }
        text
    }
}
