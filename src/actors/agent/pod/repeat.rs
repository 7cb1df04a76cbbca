//! Repeats a settled probe without its pod's supervisor, for which one more success would change nothing.

use ractor::ActorRef;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use super::context::PodContext;
use super::message::PodMessage;
use super::perform::perform;
use shoal_plan::pod::{ActionOutcome, PodAction, ProbeResult};

/// Runs the probe `action` once per `period` until a run does not pass or the sender of `stop` is dropped. A run that has
/// begun is completed. Returns the outcome of the last run.
pub async fn while_passing(
    site: &PodContext,
    action: &PodAction,
    period: std::time::Duration,
    mut stop: oneshot::Receiver<()>,
    myself: &ActorRef<PodMessage>,
) -> ActionOutcome {
    loop {
        let began = site.parts.clock.now();
        let next = Instant::now() + period;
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
