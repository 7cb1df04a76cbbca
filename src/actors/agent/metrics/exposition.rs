//! Writes Prometheus' text format, for series whose values are read during the scrape.

use std::fmt::{Display, Write as _};
use std::time::Duration;

/// Upper bounds of the buckets of every duration, in seconds.
const BUCKETS: [f64; 15] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 120.0, 600.0];

/// A page of metrics. Writing to a string cannot fail, so the methods ignore the results.
#[derive(Default)]
pub struct Exposition {
    text: String,
    family: &'static str,
}

impl Exposition {
    /// Starts a family. The samples that follow belong to it.
    pub fn family(&mut self, name: &'static str, kind: &str, help: &str) -> &mut Self {
        self.family = name;
        let _ = writeln!(self.text, "# HELP {name} {help}.\n# TYPE {name} {kind}");
        self
    }

    /// Adds a sample. `labels` comes from [`labels`].
    pub fn sample(&mut self, labels: &str, value: impl Display) {
        let (open, close) = if labels.is_empty() { ("", "") } else { ("{", "}") };
        let _ = writeln!(self.text, "{}{open}{labels}{close} {value}", self.family);
    }

    /// Adds the samples of a histogram.
    pub fn histogram(&mut self, labels: &str, durations: &Durations) {
        let name = self.family;
        let (open, comma, close) = if labels.is_empty() { ("", "", "") } else { ("{", ",", "}") };
        let mut total = 0;
        for (bound, count) in BUCKETS.iter().zip(durations.buckets) {
            total += count;
            let _ = writeln!(self.text, "{name}_bucket{{{labels}{comma}le=\"{bound}\"}} {total}");
        }
        let _ = writeln!(self.text, "{name}_bucket{{{labels}{comma}le=\"+Inf\"}} {}", durations.count);
        let _ = writeln!(self.text, "{name}_sum{open}{labels}{close} {}", durations.sum.as_secs_f64());
        let _ = writeln!(self.text, "{name}_count{open}{labels}{close} {}", durations.count);
    }

    pub fn finish(self) -> String {
        self.text
    }
}

/// A histogram of durations.
#[derive(Debug, Clone, Default)]
pub struct Durations {
    buckets: [u64; BUCKETS.len()],
    count: u64,
    sum: Duration,
}

impl Durations {
    pub fn observe(&mut self, duration: Duration) {
        let seconds = duration.as_secs_f64();
        if let Some((_, count)) = BUCKETS.iter().zip(&mut self.buckets).find(|(bound, _)| seconds <= **bound) {
            *count += 1;
        }
        self.count += 1;
        self.sum += duration;
    }

    pub fn count(&self) -> u64 {
        self.count
    }
}

/// Formats and escapes label pairs, without the braces.
pub fn labels(pairs: &[(&str, &str)]) -> String {
    let escape = |value: &str| value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
    let pairs: Vec<String> = pairs.iter().map(|(name, value)| format!("{name}=\"{}\"", escape(value))).collect();
    pairs.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exposition_escapes_labels() {
        assert_eq!(labels(&[("a", "x\"y\\z\n"), ("b", "")]), r#"a="x\"y\\z\n",b="""#);
    }

    #[test]
    fn exposition_accumulates_buckets() {
        let mut durations = Durations::default();
        for millis in [5, 200, 700_000] {
            durations.observe(Duration::from_millis(millis));
        }
        let mut page = Exposition::default();
        page.family("t", "histogram", "Time").histogram("", &durations);
        let text = page.finish();
        for line in [r#"t_bucket{le="0.005"} 1"#, r#"t_bucket{le="600"} 2"#, r#"t_bucket{le="+Inf"} 3"#, "t_count 3"] {
            assert!(text.lines().any(|one| one == line), "{line} in {text}");
        }
    }
}
