//! The actions on a pod's ResourceClaims. `plan::pod::dynamic_resources` decides when they are due.

use ractor::ActorRef;

use super::context::PodContext;
use super::message::PodMessage;
use crate::agent::dra::claims;
use shoal_plan::pod::{ActionFailure, ActionOutcome, containers};
use shoal_runtime::{ContainerSpec, Error};

/// Prepares the claims.
pub async fn prepare(site: &PodContext) -> ActionOutcome {
    let result = Box::pin(claims::prepare(&site.parts.dra, &site.object, &site.pod)).await;
    outcome(result, "FailedPrepareDynamicResources", "prepare")
}

/// Unprepares the claims that no other pod uses.
pub async fn unprepare(site: &PodContext) -> ActionOutcome {
    let result = Box::pin(claims::unprepare(&site.parts.dra, site.uid())).await;
    outcome(result, "FailedUnprepareDynamicResources", "unprepare")
}

/// Adds the CDI devices of a container's claims to its spec.
pub fn add_devices(site: &PodContext, spec: &mut ContainerSpec) -> Result<(), String> {
    if let Some(slot) = containers::find(&site.pod, &spec.id.container) {
        spec.devices.cdi_names.extend(claims::cdi_names(&site.parts.dra, &site.pod, slot.container)?);
    }
    Ok(())
}

/// Sends the health of the pod's devices to its supervisor, at once and after each change.
pub async fn watch_health(site: PodContext, supervisor: ActorRef<PodMessage>) {
    let mut sent = None;
    loop {
        let (health, changed) = claims::health(&site.parts.dra, &site.pod);
        if sent.as_ref() != Some(&health) && supervisor.cast(PodMessage::ClaimHealth(health.clone())).is_err() {
            return;
        }
        sent = Some(health);
        changed.await;
    }
}

fn outcome(result: Result<(), Error>, reason: &'static str, verb: &str) -> ActionOutcome {
    match result {
        Ok(()) => ActionOutcome::Done,
        Err(error) => {
            let message = format!("Failed to {verb} dynamic resources: {error}");
            ActionOutcome::Failed(ActionFailure { reason, message })
        }
    }
}
