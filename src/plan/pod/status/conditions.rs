//! The conditions that the node reports; those of others are kept.

use k8s_openapi::api::core::v1::{Pod, PodCondition, PodStatus};
use serde_json::Value;

use super::super::containers::{self, Role};
use super::super::observed::{Observed, Part};
use super::super::resize::state::{IN_PROGRESS, PENDING};
use super::super::restart_rules::{self, RESTARTING};
use super::super::shutdown::{TERMINATED, TERMINATED_MESSAGE};
use super::time;
use shoal_kube::json::text;
use shoal_model::Timestamp;

/// Conditions that the node owns, in the order that Kubernetes prints them.
const OWN: [&str; 5] = ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled"];

/// Conditions that the node owns and that exist only during a resize.
pub const RESIZE: [&str; 2] = [PENDING, IN_PROGRESS];

/// Condition of a pod that was ended for the sake of others.
const DISRUPTED: &str = "DisruptionTarget";
/// Its reason where the node has ended the pod.
const BY_NODE: &str = "TerminationByKubelet";

/// Whether the node says this condition.
pub fn is_own(condition: &Value) -> bool {
    let name = text(condition, "/type");
    is_always_own(name) || (name == DISRUPTED && text(condition, "/reason") == BY_NODE)
}

fn is_always_own(name: &str) -> bool {
    OWN.contains(&name) || RESIZE.contains(&name) || name == RESTARTING
}

struct Verdict {
    holds: bool,
    reason: &'static str,
    message: String,
}

/// Fills `status.conditions`, keeping transition times where a condition did not change.
pub fn fill(status: &mut PodStatus, pod: &Pod, observed: &Observed, now: Timestamp) {
    let before = status.conditions.take().unwrap_or_default();
    let theirs = pod.status.as_ref().and_then(|status| status.conditions.clone()).unwrap_or_default();
    let containers_ready = containers_ready(status, pod);
    let ready = ready(&containers_ready, pod, &theirs);
    let verdicts = [
        Verdict::plain(observed.sandbox == Part::Present && observed.network == Part::Present),
        initialized(status, pod, observed),
        ready,
        containers_ready,
        Verdict::plain(true),
    ];
    let own = OWN.iter().zip(verdicts).map(|(name, verdict)| {
        let known = before.iter().chain(&theirs).find(|condition| condition.type_ == *name);
        verdict.condition(name, known, pod.metadata.generation, now)
    });
    let terminated = (status.reason.as_deref() == Some(TERMINATED)).then_some(TERMINATED_MESSAGE);
    let evicted = observed.evicted.as_deref().or(terminated).map(|why| {
        let known = before.iter().chain(&theirs).find(|condition| condition.type_ == DISRUPTED);
        let verdict = Verdict { holds: true, reason: BY_NODE, message: why.to_owned() };
        verdict.condition(DISRUPTED, known, pod.metadata.generation, now)
    });
    let is_over = matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"));
    let resize = resize(observed).filter(|_| !is_over).map(|(name, verdict, generation)| {
        let known = before.iter().find(|condition| condition.type_ == name);
        verdict.condition(name, known, Some(generation), now)
    });
    let restarting = restart_rules::can_restart_all(pod).then(|| {
        let known = before.iter().find(|condition| condition.type_ == RESTARTING);
        restarting(status, observed).condition(RESTARTING, known, pod.metadata.generation, now)
    });
    let is_own = |name: &str| is_always_own(name) || (name == DISRUPTED && evicted.is_some());
    let foreign: Vec<_> = theirs.iter().filter(|condition| !is_own(&condition.type_)).cloned().collect();
    status.conditions = Some(own.chain(restarting).chain(resize).chain(foreign).chain(evicted).collect());
}

/// The resize conditions that hold, each with the generation that it is about.
fn resize(observed: &Observed) -> impl Iterator<Item = (&'static str, Verdict, i64)> {
    let pending = observed.resize.pending.iter().map(|pending| {
        (PENDING, Verdict { holds: true, reason: pending.reason, message: pending.message.clone() }, pending.generation)
    });
    let progress = observed.resize.progress.iter().filter(|progress| !progress.is_silent).map(|progress| {
        let failed = progress.error.clone().map(|message| Verdict { holds: true, reason: "Error", message });
        (IN_PROGRESS, failed.unwrap_or_else(|| Verdict::plain(true)), progress.generation)
    });
    pending.chain(progress)
}

fn restarting(status: &PodStatus, observed: &Observed) -> Verdict {
    match status.phase.as_deref() {
        Some("Succeeded") => Verdict::no("PodCompleted", String::new()),
        Some("Failed") => Verdict::no("PodFailed", String::new()),
        _ if observed.containers.values().any(|view| view.restarts_with_pod) => {
            let message = "container exited with restart policy rule".to_owned();
            Verdict { holds: true, reason: "RestartAllContainersStarted", message }
        }
        _ => Verdict::plain(false),
    }
}

fn initialized(status: &PodStatus, pod: &Pod, observed: &Observed) -> Verdict {
    if status.phase.as_deref() == Some("Succeeded") {
        return Verdict { reason: "PodCompleted", ..Verdict::plain(true) };
    }
    let is_restarting = containers::main_slots(pod).any(|slot| observed.view(slot.name()).restarts_with_pod);
    if is_restarting || containers::initialized(pod, observed) {
        return Verdict::plain(true);
    }
    let waiting: Vec<&str> = containers::init_slots(pod)
        .filter(|slot| {
            let view = observed.view(slot.name());
            match slot.role {
                Role::Sidecar => !containers::is_started(slot.container, view),
                Role::Init | Role::Main | Role::Ephemeral => !containers::succeeded(view),
            }
        })
        .map(|slot| slot.name())
        .collect();
    let message = format!("containers with incomplete status: [{}]", waiting.join(" "));
    Verdict { holds: false, reason: "ContainersNotInitialized", message }
}

fn containers_ready(status: &PodStatus, pod: &Pod) -> Verdict {
    match status.phase.as_deref() {
        Some("Succeeded") => return Verdict::no("PodCompleted", String::new()),
        Some("Failed") => return Verdict::no("PodFailed", String::new()),
        _ => {}
    }
    let statuses = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
    let ready: Vec<&str> = statuses.filter(|status| status.ready).map(|status| status.name.as_str()).collect();
    let unready: Vec<&str> = containers::slots(pod)
        .filter(|slot| slot.role != Role::Init && !ready.contains(&slot.name()))
        .map(|slot| slot.name())
        .collect();
    if unready.is_empty() {
        return Verdict::plain(true);
    }
    Verdict::no("ContainersNotReady", format!("containers with unready status: [{}]", unready.join(" ")))
}

fn ready(containers: &Verdict, pod: &Pod, theirs: &[PodCondition]) -> Verdict {
    if !containers.holds {
        return Verdict::no(containers.reason, containers.message.clone());
    }
    let gates = pod.spec.as_ref().and_then(|spec| spec.readiness_gates.as_deref()).unwrap_or_default();
    let complaints: Vec<String> = gates
        .iter()
        .filter_map(|gate| {
            let name = &gate.condition_type;
            match theirs.iter().find(|condition| condition.type_ == *name) {
                None => Some(format!("corresponding condition of pod readiness gate {name:?} does not exist.")),
                Some(condition) if condition.status == "True" => None,
                Some(condition) => {
                    Some(format!("the status of pod readiness gate {name:?} is not \"True\", but {}", condition.status))
                }
            }
        })
        .collect();
    if complaints.is_empty() {
        Verdict::plain(true)
    } else {
        Verdict::no("ReadinessGatesNotReady", complaints.join(", "))
    }
}

impl Verdict {
    fn plain(holds: bool) -> Self {
        Self { holds, reason: "", message: String::new() }
    }

    fn no(reason: &'static str, message: String) -> Self {
        Self { holds: false, reason, message }
    }

    fn condition(
        self,
        name: &str,
        known: Option<&PodCondition>,
        generation: Option<i64>,
        now: Timestamp,
    ) -> PodCondition {
        let status = if self.holds { "True" } else { "False" };
        let since = known.filter(|known| known.status == status).and_then(|known| known.last_transition_time.clone());
        let text = |text: String| Some(text).filter(|text| !text.is_empty());
        PodCondition {
            type_: name.to_owned(),
            status: status.to_owned(),
            reason: text(self.reason.to_owned()),
            message: text(self.message),
            last_probe_time: None,
            last_transition_time: since.or_else(|| Some(time(now))),
            observed_generation: generation,
        }
    }
}
