//! Moves all local volumes off a node, for `shoal drain` and `shoal leave`. The leader writes the requests, so a node
//! without credentials can empty itself.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::progress::{API_TIMEOUT, CLEANUP_TIMEOUT, MoveDisplay, label};
use shoal_plan::cluster::removal::{DrainProgress, DrainStep};
use shoal_plan::storage::moves::{EvacuationStep, LocalVolumeStatus, MoveState};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often moves are requested again for volumes that have appeared on the node meanwhile.
const MAX_ROUNDS: u32 = 5;
/// How long a request that fails, as during an election, is repeated. Also how long a cancellation is awaited.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends one step of a node's drain to the leader. `None` if a node of an older release has handled it.
pub trait SendDrainStep: AsyncFn(DrainStep) -> Result<Option<DrainProgress>, String> {}

impl<F: AsyncFn(DrainStep) -> Result<Option<DrainProgress>, String>> SendDrainStep for F {}

/// Returns once no local volume with lasting data is on the node. Dropping the future cancels no move.
///
/// # Errors
/// Names each volume that stays, and why. Its pods run on the node.
pub async fn evacuate(send: &impl SendDrainStep, ignore_budgets: bool) -> Result<(), String> {
    let start = if ignore_budgets { EvacuationStep::StartIgnoringBudgets } else { EvacuationStep::Start };
    let mut display = MoveDisplay::default();
    for _ in 0..MAX_ROUNDS {
        let started = step(send, start, REQUEST_TIMEOUT).await;
        if started.map_err(|why| format!("failed to move its local volumes: {why}"))?.is_empty() {
            return Ok(());
        }
        let remaining = follow(send, &mut display).await?;
        let stuck = remaining.iter().filter(|one| matches!(one.state, MoveState::Failed | MoveState::Committed));
        let stuck: Vec<_> = stuck.map(|one| format!("{}: {}", label(one), one.detail)).collect();
        if !stuck.is_empty() {
            return Err(format!("failed to move {}", stuck.join("; ")));
        }
    }
    Err("new local volumes keep appearing on the node".to_owned())
}

/// Cancels the moves off the node that are not committed, and waits briefly for them to end.
pub async fn cancel_evacuation(send: &impl SendDrainStep) -> Result<(), String> {
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    while step(send, EvacuationStep::Cancel, REQUEST_TIMEOUT).await?.iter().any(|one| one.state == MoveState::Moving) {
        if Instant::now() >= deadline {
            return Err("the moves were cancelled, and have not ended yet".to_owned());
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Prints the progress until no move is left to wait for. Returns the volumes that remain.
async fn follow(send: &impl SendDrainStep, display: &mut MoveDisplay) -> Result<Vec<LocalVolumeStatus>, String> {
    let mut moving_at = Instant::now();
    loop {
        let volumes = step(send, EvacuationStep::Report, API_TIMEOUT).await;
        let volumes = volumes.map_err(|why| format!("failed to follow the volume moves: {why}"))?;
        for volume in volumes.iter().filter(|one| matches!(one.state, MoveState::Moving | MoveState::Committed)) {
            display.show(volume);
        }
        let has = |state| volumes.iter().any(|one| one.state == state);
        if has(MoveState::Moving) {
            moving_at = Instant::now();
        } else if !has(MoveState::Committed) || moving_at.elapsed() >= CLEANUP_TIMEOUT {
            return Ok(volumes);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Repeats a step that fails, until `timeout`.
async fn step(
    send: &impl SendDrainStep,
    action: EvacuationStep,
    timeout: Duration,
) -> Result<Vec<LocalVolumeStatus>, String> {
    let deadline = Instant::now() + timeout;
    loop {
        match send(DrainStep::Volumes { action }).await {
            Ok(Some(progress)) => return Ok(progress.volumes),
            Ok(None) => return Err("a node of an older release handled the request".to_owned()),
            Err(why) if Instant::now() >= deadline => return Err(why),
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}
