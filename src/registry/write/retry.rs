//! Repeats a write whose commit lost a race.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::queue::WriteQueues;
use crate::caller::Caller;
use crate::errors::MODIFIED;
use crate::slow_calls::on_slow;
use crate::target::ResourceRef;
use shoal_kube::status::Status;
use shoal_model::Backoff;

/// Maximum number of attempts of a write that conflicts on anything but the version of its own object.
pub const MAX_ATTEMPTS: usize = 16;

/// The first retries start at once: the commit that failed has already brought the replica up to date.
const IMMEDIATE_RETRIES: u32 = 3;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(32));

/// Time limits of a write, measured from its start.
struct Limits {
    /// After this time, it runs without a turn.
    queue: Duration,
    /// After this time, it starts no further attempt.
    retries: Duration,
}

/// The longest request timeout. A shorter one cancels the write earlier.
const CLIENT: Limits = Limits { queue: Duration::from_mins(1), retries: Duration::from_mins(1) };
/// Controllers and agents must not wait behind slow clients, and they plan again after a conflict.
const INTERNAL: Limits = Limits { queue: Duration::from_millis(500), retries: Duration::from_secs(10) };

/// Why an attempt committed nothing.
pub(crate) enum Failure {
    /// The final result of the write.
    Rejected(Status),
    /// Another write changed the object first.
    LostRace,
    /// A generated name or a commit guard conflicted. This may persist; the status is returned after [`MAX_ATTEMPTS`].
    Contended(Status),
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self::Rejected(status)
    }
}

/// Runs `attempt` until it no longer loses a race. If `queues` is set, it first waits for earlier writes to `target`.
pub(crate) async fn until_decided<T, F>(
    queues: Option<&WriteQueues>,
    caller: &Caller,
    target: &ResourceRef<'_>,
    mut attempt: impl FnMut() -> F,
) -> Result<T, Status>
where
    F: Future<Output = Result<T, Failure>>,
{
    let limits = if caller.is_internal() { INTERNAL } else { CLIENT };
    let deadline = Instant::now() + limits.retries;
    let queue = queues.map(|queues| (queues, target.key()));
    let mut turn = match &queue {
        Some((queues, key)) => match timeout(limits.queue, queues.wait(key)).await {
            Ok(Ok(turn)) => turn,
            Ok(Err(full)) if !caller.is_internal() => return Err(full),
            _ => None,
        },
        None => None,
    };
    let (mut lost_races, mut contentions) = (0_u32, 0);
    loop {
        // A webhook may call back into the API and write the same object, so a slow call must not keep the turn.
        match on_slow(pin!(attempt()), || drop(turn.take())).await {
            Ok(result) => return Ok(result),
            Err(Failure::Rejected(status)) => return Err(status),
            Err(Failure::Contended(status)) => {
                contentions += 1;
                if contentions == MAX_ATTEMPTS {
                    return Err(status);
                }
            }
            Err(Failure::LostRace) if Instant::now() >= deadline => return Err(target.conflict(MODIFIED)),
            Err(Failure::LostRace) => {
                if let Some(retry) = lost_races.checked_sub(IMMEDIATE_RETRIES) {
                    sleep(BACKOFF.delay(retry)).await;
                }
                lost_races += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use shoal_kube::resource::id;

    use super::*;
    use crate::identity::Identity;
    use crate::target::row;

    fn target() -> ResourceRef<'static> {
        ResourceRef::object(row(id::CONFIG_MAPS).unwrap(), "default", "hot")
    }

    #[tokio::test(start_paused = true)]
    async fn lost_races_are_retried_with_pauses_until_the_deadline() {
        for (identity, limits) in [(Identity::admin(), CLIENT), (Identity::node("n1"), INTERNAL)] {
            let (start, mut attempts) = (Instant::now(), 0);
            let lose = || {
                attempts += 1;
                ready(Err::<(), _>(Failure::LostRace))
            };
            let status = until_decided(None, &Caller::new(identity, 0), &target(), lose).await.unwrap_err();
            assert_eq!((status.code, start.elapsed().as_secs()), (409, limits.retries.as_secs()));
            assert!((100..2000).contains(&attempts), "{attempts}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_conflict_of_a_commit_guard_is_retried_a_limited_number_of_times() {
        let mut attempts = 0;
        let contend = || {
            attempts += 1;
            ready(Err::<(), _>(Failure::Contended(target().conflict("guard"))))
        };
        let status = until_decided(None, &Caller::new(Identity::admin(), 0), &target(), contend).await.unwrap_err();
        assert_eq!((status.code, attempts), (409, MAX_ATTEMPTS));
    }

    #[tokio::test(start_paused = true)]
    async fn a_controller_does_not_wait_for_a_slow_client() {
        let (queues, key, start) = (WriteQueues::default(), target().key(), Instant::now());
        let _slow = queues.wait(&key).await.unwrap();
        let controller = Caller::new(Identity::controller("test"), 0);
        until_decided(Some(&queues), &controller, &target(), || ready(Ok(()))).await.unwrap();
        assert_eq!(start.elapsed(), INTERNAL.queue);
    }
}
