//! Tests of restart policies and reports, in virtual time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{RestartBackoff, RestartPolicy, TaskError, TaskState, Tasks};

#[derive(Clone, Copy)]
enum Ending {
    Return,
    Error,
    Panic,
}

async fn end_once(starts: Arc<AtomicU32>, ending: Ending) -> Result<(), TaskError> {
    if starts.fetch_add(1, Ordering::SeqCst) > 0 {
        std::future::pending::<()>().await;
    }
    match ending {
        Ending::Return => Ok(()),
        Ending::Error => Err("planted".into()),
        Ending::Panic => panic!("planted"),
    }
}

#[tokio::test(start_paused = true)]
async fn policy_decides_what_follows_each_ending() {
    let cases = [
        (RestartPolicy::Always, Ending::Return, 2, None),
        (RestartPolicy::Always, Ending::Error, 2, None),
        (RestartPolicy::Always, Ending::Panic, 2, None),
        (RestartPolicy::OnFailure, Ending::Return, 1, None),
        (RestartPolicy::OnFailure, Ending::Error, 2, None),
        (RestartPolicy::OnFailure, Ending::Panic, 2, None),
        (RestartPolicy::Fatal, Ending::Return, 1, None),
        (RestartPolicy::Fatal, Ending::Error, 1, Some("task t failed: planted")),
        (RestartPolicy::Fatal, Ending::Panic, 1, Some("task t failed: panicked: planted")),
    ];
    for (policy, ending, expected_starts, expected_fatal) in cases {
        let tasks = Tasks::default();
        let starts = Arc::new(AtomicU32::new(0));
        let counted = Arc::clone(&starts);
        let _task = tasks.spawn("t", policy, move || end_once(Arc::clone(&counted), ending));
        let fatal = timeout(Duration::from_secs(1), tasks.fatal_failure()).await.ok();
        assert_eq!((starts.load(Ordering::SeqCst), fatal.as_deref()), (expected_starts, expected_fatal));
    }
}

#[tokio::test(start_paused = true)]
async fn report_follows_a_task_through_panic_restart_and_abort() {
    let tasks = Tasks::default();
    let task = tasks.spawn("t", RestartPolicy::Always, std::future::pending);
    let state = || tasks.report().first().map(|task| (task.state, task.restarts, task.recent_failures));
    assert_eq!(state(), Some((TaskState::Running, 0, 0)));
    assert!(tasks.inject_panic("t"));
    assert!(!tasks.inject_panic("unknown"));
    sleep(RestartBackoff::FIRST / 2).await;
    assert_eq!(state(), Some((TaskState::Restarting, 0, 1)));
    sleep(RestartBackoff::FIRST).await;
    assert_eq!(state(), Some((TaskState::Running, 1, 1)));
    sleep(RestartBackoff::MAX).await;
    assert_eq!(state(), Some((TaskState::Running, 1, 0)));
    assert_eq!(tasks.report()[0].last_failure.as_deref(), Some("panicked: injected panic"));
    drop(task);
    sleep(Duration::from_millis(1)).await;
    assert_eq!(state(), None);
}

#[tokio::test(start_paused = true)]
async fn essential_task_is_fatal_except_during_shutdown() {
    for is_shutting_down in [false, true] {
        let tasks = Tasks::default();
        if is_shutting_down {
            tasks.begin_shutdown();
        }
        tasks.spawn_essential("t", end_once(Arc::default(), Ending::Panic)).detach();
        let fatal = timeout(Duration::from_secs(1), tasks.fatal_failure()).await;
        assert_eq!(fatal.is_err(), is_shutting_down);
    }
}

#[test]
fn backoff_doubles_up_to_its_limit_and_resets_after_a_long_run() {
    let mut backoff = RestartBackoff::default();
    let delays: Vec<_> = (0..9).map(|_| backoff.next_delay(Duration::ZERO).as_millis()).collect();
    assert_eq!(delays, [100, 200, 400, 800, 1_600, 3_200, 6_400, 10_000, 10_000]);
    assert_eq!(backoff.next_delay(Duration::from_secs(11)), Duration::from_millis(100));
}
