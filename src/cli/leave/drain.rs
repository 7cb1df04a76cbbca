//! The client side of a drain: repeats the eviction step until the node is empty or the time is up.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep};

use crate::failure::Failure;
use crate::status::endpoint::NodeEndpoint;
use shoal_plan::cluster::removal::{DrainProgress, DrainStep};

/// Time between two steps.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Cordons and drains `node`. Returns early if the node is declared dead.
///
/// # Errors
/// If pods remain after `timeout`. A step that fails, for example during an election, is repeated until then.
pub async fn run(endpoint: &NodeEndpoint, node: &str, timeout: Duration) -> Result<(), Failure> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    // An interruption is an error, so that the caller uncordons the node.
    tokio::select! {
        drained = evict_until_empty(endpoint, node, timeout) => return drained,
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    Err(Failure::new(format!("the drain was interrupted; node {node} is still a member")))
}

async fn evict_until_empty(endpoint: &NodeEndpoint, node: &str, timeout: Duration) -> Result<(), Failure> {
    let deadline = Instant::now() + timeout;
    let (mut since, mut printed) = (None, BTreeSet::new());
    loop {
        let obstacles = match endpoint.drain(node, DrainStep::Evict { since }).await {
            Ok(Some(progress)) if progress.is_away => "its node process does not respond".to_owned(),
            Ok(Some(progress)) if progress.remaining.is_empty() => return Ok(()),
            Ok(Some(progress)) => {
                since.get_or_insert(progress.revision);
                for notice in notices(&progress).filter(|notice| printed.insert(notice.clone())) {
                    eprintln!("{notice}");
                }
                obstacles(&progress)
            }
            Ok(None) => "the leader runs an older release that cannot drain".to_owned(),
            Err(failure) => failure.message().to_owned(),
        };
        if Instant::now() >= deadline {
            return Err(Failure::new(format!(
                "node {node} was not drained within {timeout:?} and is still a member: {obstacles}. \
                 Try again with a longer --timeout, or skip the drain with --force"
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// What the user should know about the remaining pods.
fn notices(progress: &DrainProgress) -> impl Iterator<Item = String> {
    progress.remaining.iter().map(|pod| match progress.blocked.get(pod) {
        Some(why) => format!("waiting to evict pod {pod}: {why}"),
        None if progress.bare.contains(pod) => {
            format!("warning: pod {pod} has no controller; it is evicted last and will not be recreated")
        }
        None => format!("evicting pod {pod}"),
    })
}

fn obstacles(progress: &DrainProgress) -> String {
    let describe = |pod: &String| match progress.blocked.get(pod) {
        Some(why) => format!("pod {pod} cannot be evicted ({why})"),
        None => format!("pod {pod} is still on the node"),
    };
    progress.remaining.iter().map(describe).collect::<Vec<_>>().join("; ")
}
