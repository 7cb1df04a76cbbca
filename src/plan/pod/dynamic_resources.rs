//! A pod's ResourceClaims on its node: prepared before the sandbox is created, unprepared after the last container stops.
//!
//! The pod reaches no final phase and is not deleted until its claims are unprepared, because either makes the claim
//! controller release its devices.

mod state;

use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, PodStatus};

use super::action::{ActionOutcome, PodAction, PodEvent, Wake};
use crate::dra::claims;
use crate::dra::prepared::STATUS_PREFIX;
use shoal_model::Timestamp;
use state::ClaimsState;
pub use state::{ClaimHealth, ClaimsView};

/// The delays after failed calls. The limit is low because a driver that returns should be used soon.
const RETRY: shoal_model::Backoff = shoal_model::Backoff::new(Duration::from_millis(500), Duration::from_secs(15));

impl ClaimsView {
    /// The view of a pod that the node has just received or found again.
    pub fn of(pod: &Pod) -> Self {
        let state = if has_claims(pod) { ClaimsState::Uncertain } else { ClaimsState::Released };
        Self { state, ..Self::default() }
    }

    /// Requests the preparation if it is due. Returns whether containers may start.
    pub(super) fn prepare(&self, pod: &Pod, now: Timestamp, wake: &mut Wake, out: &mut Vec<PodAction>) -> bool {
        if self.state == ClaimsState::Prepared || !has_claims(pod) {
            return true;
        }
        match self.prepare.wait(now) {
            Some(at) => wake.at(at),
            None => out.push(PodAction::PrepareClaims),
        }
        false
    }

    /// Requests the release if it is due. No container of the pod runs.
    pub(super) fn unprepare(&self, now: Timestamp, wake: &mut Wake, out: &mut Vec<PodAction>) {
        match self.unprepare.wait(now) {
            _ if self.is_released() => {}
            Some(at) => wake.at(at),
            None => out.push(PodAction::UnprepareClaims),
        }
    }

    /// Records the outcome of [`PodAction::PrepareClaims`] or [`PodAction::UnprepareClaims`].
    pub(super) fn finished(&mut self, action: &PodAction, outcome: ActionOutcome, now: Timestamp) -> Vec<PodEvent> {
        let (backoff, reached) = match action {
            PodAction::PrepareClaims => (&mut self.prepare, ClaimsState::Prepared),
            _ => (&mut self.unprepare, ClaimsState::Released),
        };
        let ActionOutcome::Failed(failure) = outcome else {
            self.state = reached;
            return Vec::new();
        };
        backoff.fail_between(RETRY, now);
        self.state = ClaimsState::Uncertain;
        vec![PodEvent::about("", true, failure.reason, failure.message)]
    }

    /// The phase to report instead of `phase`: a final one waits until the claims are unprepared.
    pub(super) fn limit_phase<'a>(&self, phase: &'a str, reported: Option<&str>) -> &'a str {
        match (phase, reported) {
            _ if self.is_released() => phase,
            ("Succeeded" | "Failed", Some("Running")) => "Running",
            ("Succeeded" | "Failed", _) => "Pending",
            _ => phase,
        }
    }

    /// Replaces the entries for claims in each container's `allocatedResourcesStatus`.
    pub(super) fn fill_health(&self, status: &mut PodStatus) {
        if self.health.is_empty() {
            return;
        }
        for container in status.container_statuses.iter_mut().flatten() {
            let mut entries = container.allocated_resources_status.take().unwrap_or_default();
            entries.retain(|entry| !entry.name.starts_with(STATUS_PREFIX));
            if !self.is_released() {
                entries.extend(self.health.get(&container.name).into_iter().flatten().cloned());
            }
            container.allocated_resources_status = Some(entries).filter(|entries| !entries.is_empty());
        }
    }
}

fn has_claims(pod: &Pod) -> bool {
    claims::sources(pod).next().is_some()
}
