//! Repeats a settled probe without its pod's supervisor, for which one more success would change nothing.

use std::time::Duration;

use ractor::ActorRef;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use super::context::PodContext;
use super::message::PodMessage;
use super::perform::perform;
use shoal_plan::pod::{ActionOutcome, PodAction, ProbeResult, containers};
use shoal_world::tick;

/// Network probes that are due within this time run in one wake-up. Commands do not: they would compete for the CPU.
const BATCH_STEP: Duration = Duration::from_millis(250);

/// Runs the probe `action` once per `period` until a run does not pass or the sender of `stop` is dropped. A run that has
/// begun is completed. Returns the outcome of the last run.
pub async fn while_passing(
    site: &PodContext,
    action: &PodAction,
    period: Duration,
    mut stop: oneshot::Receiver<()>,
    myself: &ActorRef<PodMessage>,
) -> ActionOutcome {
    let is_batched = uses_network(site, action);
    loop {
        let began = site.parts.clock.now();
        let next = if is_batched { tick::deadline(period, BATCH_STEP) } else { Instant::now() + period };
        let outcome = perform(site, action, myself).await;
        let is_due = outcome == ActionOutcome::Probed(ProbeResult::Passed)
            && tokio::select! {
                biased;
                _ = &mut stop => false,
                () = sleep_until(next) => true,
            };
        if !is_due {
            // Sent before the outcome, so that the next run is scheduled from this one.
            let _ = myself.cast(PodMessage::Repeated(Box::new(action.clone()), began));
            return outcome;
        }
    }
}

fn uses_network(site: &PodContext, action: &PodAction) -> bool {
    let PodAction::Probe { container, kind, .. } = action else { return false };
    let probe = containers::find(&site.pod, container).and_then(|slot| kind.of(slot.container));
    probe.is_some_and(|probe| probe.exec.is_none())
}
