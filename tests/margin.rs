//! Waits that came close to their bounds: they are the ones that fail on a busier machine.

use std::io::Write as _;
use std::time::{Duration, Instant};

/// Names a file that gets a line for each wait that took more than a third of its bound.
const FILE: &str = "SHOAL_TEST_MARGINS";

/// If this variable is set, [`time_limit`] fails the test. `scripts/soak timing` sets it and runs each test alone.
const ENFORCE_TIME_LIMITS: &str = "ENFORCE_TIME_LIMITS";

/// Multiplies a timeout by `TEST_SLOWDOWN`, which is set on emulated CPUs.
pub fn scaled(timeout: Duration) -> Duration {
    timeout * std::env::var("TEST_SLOWDOWN").ok().and_then(|factor| factor.parse::<u32>().ok()).unwrap_or(1)
}

/// Prints a measured duration. Its limit is enforced only on request, because a busy machine can exceed any limit.
pub fn time_limit(what: &str, took: Duration, limit: Duration) {
    println!("{what}: {took:.1?} (limit {limit:?})");
    let enforced = std::env::var_os(ENFORCE_TIME_LIMITS).is_some();
    assert!(!enforced || took <= limit, "{what}: {took:?} exceeds the limit of {limit:?}");
}

/// Notes a wait that has ended in time.
pub fn note(what: &dyn std::fmt::Debug, deadline: Instant, bound: Duration) {
    let took = bound.saturating_sub(deadline.saturating_duration_since(Instant::now()));
    let Some(path) = std::env::var_os(FILE).filter(|_| took * 3 > bound) else { return };
    let line = format!("{took:.1?} of {bound:?} {} {what:?}\n", std::thread::current().name().unwrap_or_default());
    let file = std::fs::File::options().create(true).append(true).open(path);
    file.and_then(|mut file| file.write_all(line.as_bytes())).expect("the file of margins can be written");
}
