//! Waits for a condition without occupying a core.
//!
//! One start of kubectl costs about 130 ms of CPU time. During a wait, the harnesses therefore send a `kubectl get` with
//! machine-readable output through an API client (`query`). Outside a wait, they always run kubectl itself.

mod query;
mod template;

use std::cell::Cell;
use std::fmt::Debug;
use std::thread::sleep;
use std::time::Duration;

use tokio::time::Instant;

pub use query::Query;

const MIN_INTERVAL: Duration = Duration::from_millis(100);
const MAX_INTERVAL: Duration = Duration::from_millis(500);

thread_local! {
    static IS_WAITING: Cell<bool> = const { Cell::new(false) };
}

/// Repeats `check` until it succeeds. Returns its last error after `limit`.
pub fn until<T, E>(what: &dyn Debug, limit: Duration, mut check: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    let start = Instant::now();
    let limit = crate::margin::scaled(limit);
    loop {
        match attempt(&mut check) {
            Ok(found) => {
                crate::margin::note(what, (start + limit).into_std(), limit);
                return Ok(found);
            }
            Err(error) if start.elapsed() > limit => return Err(error),
            // A long wait ends at most 5 % late.
            Err(_) => sleep((start.elapsed() / 20).clamp(MIN_INTERVAL, crate::margin::scaled(MAX_INTERVAL))),
        }
    }
}

/// Repeats `check` for `duration`. Returns its first error.
pub fn throughout<E>(duration: Duration, mut check: impl FnMut() -> Result<(), E>) -> Result<(), E> {
    let end = Instant::now() + duration;
    while Instant::now() < end {
        attempt(&mut check)?;
        sleep(MIN_INTERVAL);
    }
    Ok(())
}

/// The API request that replaces this kubectl command, if the calling thread is waiting and there is one.
pub fn query_for(kubectl_args: &[&str]) -> Option<Query> {
    IS_WAITING.get().then(|| Query::parse(kubectl_args))?
}

fn attempt<T>(check: impl FnOnce() -> T) -> T {
    let was_waiting = IS_WAITING.replace(true);
    let outcome = check();
    IS_WAITING.set(was_waiting);
    outcome
}
