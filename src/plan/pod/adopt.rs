//! What a restarted node finds of a pod: the runtime's containers, and what the API last reported.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::containers;
use super::disk::EVICTED;
use super::lost::LOST;
use super::observed::{ContainerView, Hook, Incarnation, IncarnationPhase, Observed, Part, Terminated};
use super::probe::{ProbeKind, ProbeTrack};
use super::shutdown::TERMINATED;
use shoal_model::{SharedSort as _, Timestamp};

/// One container as the runtime has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// Its name in the pod.
    pub name: String,
    /// Id of its image in the runtime.
    pub image: String,
    /// Its image as the pod spelled it; `None` if an earlier release created it.
    pub image_reference: Option<String>,
    /// What it is.
    pub incarnation: Incarnation,
}

/// Builds what is known of `pod` from the runtime's containers of it.
pub fn adopt(pod: &Pod, mut found: Vec<Found>, sandbox: bool, now: Timestamp) -> Observed {
    // What the API has may be a client's word, or from before the clock was set back.
    let by_now = |time: &Time| Timestamp::from(time.0).min(now);
    let started = pod.status.as_ref().and_then(|status| status.start_time.as_ref());
    let mut observed = Observed {
        started_at: Some(started.map_or(now, by_now)),
        sandbox: if sandbox { Part::Present } else { Part::Absent },
        addresses: addresses(pod),
        evicted: evicted(pod),
        claims: super::dynamic_resources::ClaimsView::of(pod),
        shutdown_by: pod.status.as_ref().filter(|status| status.reason.as_deref() == Some(TERMINATED)).map(|_| now),
        ..Observed::default()
    };
    found.shared_sort_by_key(|one| one.incarnation.attempt);
    let mut with_new_image = BTreeSet::new();
    for one in found {
        let view = observed.view_mut(&one.name);
        if view.image_reference.is_some() && view.image_reference != one.image_reference {
            with_new_image.insert(one.name);
        } else {
            with_new_image.remove(&one.name);
        }
        view.take(one.incarnation);
        view.image_reference = one.image_reference;
    }
    // The one before the newest is kept: its log is `logs --previous`.
    for view in observed.containers.values_mut() {
        view.removable.pop_last();
    }
    let added = super::ephemeral::containers(pod);
    for slot in containers::all_slots(pod, &added) {
        if let Some(view) = observed.containers.get_mut(slot.name()) {
            view.adopt_image(&slot, reported(pod, slot.name()));
        }
        let Some(reported) = reported(pod, slot.name()) else { continue };
        let view = observed.view_mut(slot.name());
        if view.current.as_ref().is_none_or(|current| failed_to_start(current, reported)) {
            view.lose(reported, now);
        } else {
            view.explain_ends(reported);
            view.resume(reported);
        }
    }
    observed.resume_restart_of_all(pod, &with_new_image);
    // Only now, because the call above orders starts and exits by the runtime's times.
    for (name, view) in &mut observed.containers {
        if let Some(reported) = reported(pod, name) {
            view.keep_start_times(reported, now);
        }
    }
    if !sandbox && observed.containers.values().any(|view| view.current.is_some()) {
        observed.sandbox_gone(pod, now);
    }
    observed
}

/// A runtime has a container whose start failed as one that was never started; the report knows of its end.
fn failed_to_start(found: &Incarnation, reported: &ContainerStatus) -> bool {
    let ended = reported_end(reported).is_some();
    ended && found.phase == IncarnationPhase::Created && u32::try_from(reported.restart_count) == Ok(found.attempt)
}

/// How the container of a status has ended. During a back-off, that is in `lastState`.
fn reported_end(reported: &ContainerStatus) -> Option<&ContainerStateTerminated> {
    let state = reported.state.as_ref()?;
    let is_backing_off =
        state.waiting.as_ref().is_some_and(|waiting| waiting.reason.as_deref() == Some("CrashLoopBackOff"));
    if is_backing_off { reported.last_state.as_ref()?.terminated.as_ref() } else { state.terminated.as_ref() }
}

/// The start time that a status has for the container `id`.
fn reported_start(reported: &ContainerStatus, id: &str) -> Option<Timestamp> {
    [&reported.state, &reported.last_state].into_iter().flatten().find_map(|state| {
        let (owner, time) = match &state.terminated {
            Some(end) => (&end.container_id, &end.started_at),
            None => (&reported.container_id, &state.running.as_ref()?.started_at),
        };
        time.as_ref().filter(|_| owner.as_deref() == Some(id)).map(|time| Timestamp::from(time.0))
    })
}

/// An eviction that the process before had begun.
fn evicted(pod: &Pod) -> Option<String> {
    let status = pod.status.as_ref().filter(|status| status.reason.as_deref() == Some(EVICTED))?;
    Some(status.message.clone().unwrap_or_default())
}

fn addresses(pod: &Pod) -> Vec<std::net::IpAddr> {
    let ips = pod.status.as_ref().and_then(|status| status.pod_ips.as_deref()).unwrap_or_default();
    ips.iter().filter_map(|ip| ip.ip.parse().ok()).collect()
}

fn reported<'a>(pod: &'a Pod, name: &str) -> Option<&'a ContainerStatus> {
    let status = pod.status.as_ref()?;
    let lists = [&status.container_statuses, &status.init_container_statuses, &status.ephemeral_container_statuses];
    lists.into_iter().flatten().flatten().find(|one| one.name == name)
}

impl ContainerView {
    /// Takes an incarnation in that is newer than those before.
    fn take(&mut self, one: Incarnation) {
        let Some(former) = self.current.replace(one) else { return };
        self.removable.insert(former.attempt);
        if let IncarnationPhase::Exited(end) = former.phase {
            self.last = Some(end);
        }
    }

    /// Takes over why containers have ended, and their last words: the runtime knows only codes.
    fn explain_ends(&mut self, reported: &ContainerStatus) {
        let told = [&reported.state, &reported.last_state].into_iter().flatten();
        let told: Vec<_> = told.filter_map(|state| state.terminated.as_ref()).collect();
        let current = self.current.as_mut().and_then(|current| match &mut current.phase {
            IncarnationPhase::Exited(end) => Some(end),
            IncarnationPhase::Created | IncarnationPhase::Running { .. } => None,
        });
        for end in current.into_iter().chain(&mut self.last) {
            if let Some(told) = told.iter().find(|told| told.container_id.as_ref() == Some(&end.printed_id)) {
                end.reason = told.reason.clone().unwrap_or_default();
                end.message = told.message.clone().unwrap_or_default();
            }
        }
    }

    /// Keeps `startedAt` as it was reported. That is the time of the runtime's response, which can be in a later second
    /// than the runtime's own record.
    fn keep_start_times(&mut self, reported: &ContainerStatus, now: Timestamp) {
        let current = self.current.as_mut().and_then(|current| match &mut current.phase {
            IncarnationPhase::Running { since } => Some((&current.printed_id, since)),
            IncarnationPhase::Exited(end) => Some((&current.printed_id, end.started_at.as_mut()?)),
            IncarnationPhase::Created => None,
        });
        let last = self.last.as_mut().and_then(|end| Some((&end.printed_id, end.started_at.as_mut()?)));
        for (id, started_at) in current.into_iter().chain(last) {
            if let Some(time) = reported_start(reported, id).filter(|time| *time <= now) {
                *started_at = time.max(*started_at);
            }
        }
    }

    /// A container of this view was reported to have run, and the runtime does not know it.
    fn lose(&mut self, reported: &ContainerStatus, now: Timestamp) {
        let Some(id) = reported.container_id.clone().filter(|id| !id.is_empty()) else { return };
        let attempt = u32::try_from(reported.restart_count).unwrap_or(0);
        let end = match reported_end(reported) {
            Some(ended) => Terminated {
                printed_id: id.clone(),
                started_at: ended.started_at.as_ref().map(|time| Timestamp::from(time.0)),
                finished_at: ended.finished_at.as_ref().map_or(now, |time| Timestamp::from(time.0).min(now)),
                code: ended.exit_code,
                signal: ended.signal,
                reason: ended.reason.clone().unwrap_or_default(),
                message: ended.message.clone().unwrap_or_default(),
            },
            None => Terminated {
                printed_id: id.clone(),
                finished_at: now,
                code: LOST,
                reason: "ContainerStatusUnknown".to_owned(),
                message: "The container could not be located when the pod was terminated".to_owned(),
                ..Terminated::default()
            },
        };
        let image_id = reported.image_id.clone();
        self.current = Some(Incarnation { attempt, printed_id: id, image_id, phase: IncarnationPhase::Exited(end) });
    }

    /// A container that still is here: its hook has run and its probes go on from what was reported, where that was about
    /// this incarnation.
    fn resume(&mut self, reported: &ContainerStatus) {
        let Some(current) = &mut self.current else { return };
        if current.image_id.is_empty() {
            current.image_id.clone_from(&reported.image_id);
        }
        if u32::try_from(reported.restart_count) != Ok(current.attempt) {
            return;
        }
        if reported.state.as_ref().is_some_and(|state| state.running.is_some()) {
            self.post_start = Hook::Done;
        }
        if reported.started == Some(true) {
            self.resume_probe(ProbeKind::Startup);
        }
        if reported.ready {
            self.resume_probe(ProbeKind::Readiness);
        }
    }

    fn resume_probe(&mut self, kind: ProbeKind) {
        self.probes.insert(kind, ProbeTrack { verdict: Some(true), ..ProbeTrack::default() });
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(status: Value) -> Pod {
        let container = json!({ "name": "a", "image": "i", "readinessProbe": { "tcpSocket": { "port": 1 } },
            "lifecycle": { "postStart": { "exec": { "command": ["x"] } } } });
        let body = json!({ "spec": { "containers": [container] }, "status": { "containerStatuses": [status] } });
        serde_json::from_value(body).unwrap()
    }

    fn found(attempt: u32, ended: bool) -> Found {
        let printed_id = format!("r://{attempt}");
        let end =
            Terminated { printed_id: printed_id.clone(), code: 1, reason: "Error".into(), ..Terminated::default() };
        let phase =
            if ended { IncarnationPhase::Exited(end) } else { IncarnationPhase::Running { since: Timestamp(0) } };
        Found {
            name: "a".into(),
            image: String::new(),
            image_reference: None,
            incarnation: Incarnation { attempt, printed_id, image_id: String::new(), phase },
        }
    }

    #[test]
    fn a_container_that_was_made_after_the_last_report_takes_nothing_over_from_the_one_before() {
        let running = json!({ "running": { "startedAt": "2026-01-01T00:00:00Z" } });
        let ready = json!({ "name": "a", "image": "i", "imageID": "", "ready": true, "started": true, "restartCount": 1,
            "state": running });
        let resumed = |attempt| {
            let observed = adopt(&pod(ready.clone()), vec![found(attempt, false)], true, Timestamp(9));
            (observed.view("a").post_start, observed.view("a").probes.len())
        };
        assert_eq!(resumed(1), (Hook::Done, 2));
        assert_eq!(resumed(2), (Hook::Waiting, 0), "its hook has not run, and nobody has asked whether it is ready");
    }

    #[test]
    fn ends_keep_their_last_words_and_all_but_two_incarnations_go() {
        let end = |id: &str, reason: &str, message: &str| {
            let time = "2026-01-01T00:00:00Z";
            json!({ "terminated": { "containerID": id, "exitCode": 1, "reason": reason, "message": message, "startedAt": time,
                "finishedAt": time } })
        };
        let status = json!({ "name": "a", "image": "i", "imageID": "", "ready": false, "restartCount": 7,
            "state": end("r://7", "StartError", "no such program"), "lastState": end("r://5", "Error", "of another") });
        let all = [7, 3, 6, 0].map(|attempt| found(attempt, true)).into();
        let observed = adopt(&pod(status), all, true, Timestamp(9));
        let view = observed.view("a");
        let words = |end: Option<&Terminated>| end.map(|end| (end.reason.clone(), end.message.clone())).unwrap();
        assert_eq!(words(view.exited()), ("StartError".into(), "no such program".into()));
        assert_eq!(words(view.last.as_ref()), ("Error".into(), String::new()));
        assert_eq!(view.removable, [0, 3].into());
    }

    #[test]
    fn restart_all_is_resumed_only_if_the_stored_status_allows_for_one() {
        let instance = |name: &str, attempt: u32, image: &str, phase| Found {
            name: name.into(),
            image: String::new(),
            image_reference: Some(image.into()),
            incarnation: Incarnation {
                attempt,
                printed_id: format!("{name}{attempt}"),
                image_id: String::new(),
                phase,
            },
        };
        let exited = |code, at| {
            IncarnationPhase::Exited(Terminated { code, finished_at: Timestamp(at), ..Terminated::default() })
        };
        let rule = json!({ "action": "RestartAllContainers", "exitCodes": { "operator": "In", "values": [143] } });
        // The stored condition, the stored instance of `a`, its new image, and whether `done` runs again.
        for (restarting, stored, image, expected) in [
            ("False", "a1", "i", false),
            ("False", "a0", "new", false),
            ("False", "a0", "i", true),
            ("True", "a1", "i", true),
            ("True", "a0", "new", true),
        ] {
            let containers = json!([
                { "name": "a", "image": image, "restartPolicy": "Never", "restartPolicyRules": [rule] },
                { "name": "done", "image": "i" },
            ]);
            let status = json!({
                "conditions": [{ "type": "AllContainersRestarting", "status": restarting }],
                "containerStatuses": [{ "name": "a", "containerID": stored }],
            });
            let pod =
                serde_json::from_value(json!({ "spec": { "containers": containers }, "status": status })).unwrap();
            let all = vec![
                instance("done", 0, "i", exited(0, 1)),
                instance("a", 0, "i", exited(143, 2)),
                instance("a", 1, image, IncarnationPhase::Running { since: Timestamp(3) }),
            ];
            let observed = adopt(&pod, all, true, Timestamp(9));
            assert_eq!(observed.view("done").restarts_with_pod, expected, "{restarting} {stored} {image}");
        }
    }

    #[test]
    fn adoption_keeps_the_reported_start_times() {
        let status = json!({ "name": "a", "containerID": "r://1", "restartCount": 1,
            "state": { "running": { "startedAt": "1970-01-01T00:00:02Z" } },
            "lastState": { "terminated": { "containerID": "r://0", "exitCode": 1, "startedAt": "1970-01-01T00:00:01Z" } } });
        let start_times = |attempt, now| {
            let mut previous = found(attempt - 1, true);
            let IncarnationPhase::Exited(end) = &mut previous.incarnation.phase else { unreachable!() };
            end.started_at = Some(Timestamp(0));
            let observed = adopt(&pod(status.clone()), vec![previous, found(attempt, false)], true, Timestamp(now));
            let view = observed.view("a");
            let IncarnationPhase::Running { since } = view.current.as_ref().unwrap().phase else { unreachable!() };
            (view.last.as_ref().unwrap().started_at.unwrap().0, since.0)
        };
        assert_eq!(start_times(1, 9_000_000), (1_000_000, 2_000_000));
        assert_eq!(start_times(2, 9_000_000), (2_000_000, 0), "the status does not have the newest container");
        assert_eq!(start_times(1, 1_500_000), (1_000_000, 0), "a time in the future is ignored");
    }

    #[test]
    fn a_failed_start_stays_failed() {
        let state = json!({ "terminated": { "exitCode": 128, "reason": "StartError" } });
        let status = json!({ "name": "a", "containerID": "r://0", "restartCount": 0, "state": state });
        let mut created = found(0, false);
        created.incarnation.phase = IncarnationPhase::Created;
        assert_eq!(
            adopt(&pod(status), vec![created], true, Timestamp(9)).view("a").exited().unwrap().reason,
            "StartError"
        );
    }

    #[test]
    fn failed_start_in_back_off_stays_failed() {
        let status = json!({ "name": "a", "containerID": "r://1", "restartCount": 1,
            "state": { "waiting": { "reason": "CrashLoopBackOff" } },
            "lastState": { "terminated": { "exitCode": 128, "reason": "StartError" } } });
        let mut created = found(1, false);
        created.incarnation.phase = IncarnationPhase::Created;
        let observed = adopt(&pod(status), vec![created], true, Timestamp(9));
        assert_eq!(observed.view("a").exited().unwrap().reason, "StartError");
    }
}
