//! Explains why a container does not start, keeps exiting, or is not ready.

use std::time::Duration;

use serde_json::Value;

use crate::checks::{Advice, advise};
use crate::facts::{Facts, LONG_GRACE, Lookup, SHORT_GRACE, WarningEvent, condition, time};
use crate::kinds::reference;
use crate::wire::{Defect, PathLink, WantedLog};
use shoal_kube::json::{at, is_true, list, number, text};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

/// A container that ran for this long is not in a crash loop. The restart back-off uses the same time.
pub(crate) const STABLE_RUN: Duration = Duration::from_mins(10);
/// The least time that a container gets to become ready, in seconds.
const MIN_READINESS_SECONDS: i64 = 10;
/// The time that a start may take if nothing points to a mistake, in seconds.
const SLOW_START_SECONDS: i64 = 120;
/// The time that an init container may work. It equals the default progress deadline of a Deployment.
const MAX_INIT_TIME: Duration = Duration::from_mins(10);
/// Parts of the messages of network probes against a program that is still starting.
const STARTING_RESULTS: [&str; 8] = [
    "refused",
    "reset",
    "deadline",
    "statuscode: 425",
    "statuscode: 429",
    "statuscode: 502",
    "statuscode: 503",
    "SERVING",
];

const IMAGE_ADVICE: &[Advice] = &[
    ("invalidimagename", "InvalidImageName", "Write the image as registry/name:tag, with the name in lower case."),
    ("errimageneverpull", "ImageNotPresent", "Import the image with `shoal image import`, or change imagePullPolicy."),
    (
        "is not shared with",
        "ImageNotPushed",
        "Push the image, and share it with this namespace by `shoal image share`.",
    ),
    ("has not been pushed", "ImageNotPushed", "Push the image with `shoal image push`, or correct its name and tag."),
    ("is for the architecture", "WrongArchitecture", "Add a nodeSelector for the label kubernetes.io/arch."),
    ("was imported on this node", "ImagePullFailed", "The node has the image, but the policy Always needs a registry."),
    ("unauthorized|denied|forbidden", "ImagePullFailed", "Check the image's name, and the pod's imagePullSecrets."),
    ("", "ImagePullFailed", "Check the image's name and tag, and that the node can reach the registry."),
];
pub(crate) const CONFIGURATION_ADVICE: &[Advice] = &[
    ("find key|non-existent", "KeyNotFound", "Add the key to the ConfigMap or Secret, or correct the reference."),
    ("configmap \"", "ConfigMapNotFound", "Create the ConfigMap in the pod's namespace, or correct its name."),
    ("secret \"", "SecretNotFound", "Create the Secret in the pod's namespace, or correct its name."),
    ("runasnonroot|non-root", "RunsAsRoot", "Set securityContext.runAsUser to a user ID other than 0."),
];
const START_ADVICE: &[Advice] = &[
    ("exec format", "WrongArchitecture", "Build the image for the node's architecture. A script needs a #! line."),
    ("cannot allocate memory", "StartFailed", "Raise resources.limits.memory. Write 128Mi: 128m is less than a byte."),
    ("", "StartFailed", "Check that the command exists in the image, and check the mounts and the securityContext."),
];

struct Container<'c> {
    facts: &'c Facts<'c>,
    pod: &'c Object,
    body: &'c Value,
    name: &'c str,
    spec: &'c Value,
    status: &'c Value,
    is_init: bool,
}

/// The first fault among the containers of a pod.
pub(crate) fn first_fault(facts: &Facts<'_>, pod: &Object, body: &Value) -> Option<Defect> {
    let groups = [
        (true, "/spec/initContainers", "/status/initContainerStatuses"),
        (false, "/spec/containers", "/status/containerStatuses"),
    ];
    let mut containers = Vec::new();
    for (is_init, specs, statuses) in groups {
        for spec in list(body, specs) {
            let name = text(spec, "/name");
            let status = list(body, statuses).iter().find(|status| text(status, "/name") == name);
            containers.extend(status.map(|status| Container { facts, pod, body, name, spec, status, is_init }));
        }
    }
    // One container's crash often makes another fail its readiness probe.
    containers.iter().find_map(Container::failure).or_else(|| containers.iter().find_map(Container::readiness))
}

impl Container<'_> {
    fn failure(&self) -> Option<Defect> {
        let last = at(self.status, "/lastState/terminated");
        if let Some(running) = self.status.pointer("/state/running") {
            return self.while_running(running, last).or_else(|| self.stuck_init(running));
        }
        if let Some(exit) = self.status.pointer("/state/terminated") {
            let is_sidecar = self.is_init && text(self.spec, "/restartPolicy") == "Always";
            let policy = at(self.spec, "/restartPolicy").as_str().unwrap_or(text(self.body, "/spec/restartPolicy"));
            let is_looping = !self.is_init && policy == "Always" && !last.is_null();
            let has_failed = !is_sidecar && number(exit, "/exitCode") != 0;
            return (has_failed || is_looping).then(|| self.exit(exit, WantedLog::Current));
        }
        let cause = text(self.status, "/state/waiting/message");
        match text(self.status, "/state/waiting/reason") {
            "ContainerCreating" | "PodInitializing" if self.is_between_crashes(last) => {
                Some(self.exit(last, WantedLog::Previous))
            }
            "" | "ContainerCreating" | "PodInitializing" | "RestartingAllContainers" => None,
            "AwaitingConfirmation" | "AwaitingPredecessor" => None,
            "CrashLoopBackOff" => Some(self.exit(last, WantedLog::Previous).with_evidence("State: CrashLoopBackOff")),
            reason @ ("NodeOutOfService" | "AwaitingRestore") => {
                Some(self.fault(PathLink::Node, reason, &format!("cannot start: {cause}"), "Check the pod's node."))
            }
            reason if reason.contains("Image") => Some(self.image(&format!("{reason}: {cause}"))),
            reason => Some(self.start_failure(if cause.is_empty() { reason } else { cause })),
        }
    }

    /// A container in a crash loop runs, and may be ready, between its crashes.
    fn while_running(&self, running: &Value, last: &Value) -> Option<Defect> {
        let last_run = time(last, "/finishedAt").since(time(last, "/startedAt"));
        let has_outlived_last_run = self.facts.since(running, "/startedAt") > last_run + SHORT_GRACE;
        let was_lost = text(last, "/reason").contains("Unknown");
        if last.is_null() || last_run >= STABLE_RUN || has_outlived_last_run || was_lost {
            return self.killed(running).map(|fault| Defect { wanted_log: Some(WantedLog::Current), ..fault });
        }
        let is_looping = number(self.status, "/restartCount") > 1 || self.killed(last).is_some();
        is_looping.then(|| self.exit(last, WantedLog::Previous))
    }

    /// Whether the container is being created again after one of several short runs.
    fn is_between_crashes(&self, last: &Value) -> bool {
        number(self.status, "/restartCount") > 1
            && self.facts.since(last, "/startedAt") < STABLE_RUN
            && !text(last, "/reason").contains("Unknown")
            && (!self.is_init || number(last, "/exitCode") != 0)
    }

    fn stuck_init(&self, running: &Value) -> Option<Defect> {
        if !self.is_init || text(self.spec, "/restartPolicy") == "Always" {
            return None;
        }
        let parts = list(self.spec, "/command").iter().chain(list(self.spec, "/args"));
        let command = parts.filter_map(Value::as_str).collect::<Vec<_>>().join(" ");
        let is_endless =
            ["sleep infinity", "sleep forever", "tail -f /dev/null"].iter().any(|end| command.ends_with(end));
        let is_polling = command.contains("sleep ") && (command.contains("until ") || command.contains("while "));
        let (allowance, cure) = if is_endless || !list(self.spec, "/ports").is_empty() {
            (LONG_GRACE, "An init container must exit. To run it as a sidecar, set its restartPolicy to Always.")
        } else if is_polling || self.name.contains("wait") {
            let allowance = Duration::from_secs(SLOW_START_SECONDS.unsigned_abs());
            (allowance, "Check the name, the port and the state of the dependency that it waits for.")
        } else {
            (MAX_INIT_TIME, "Read its log to see whether it makes progress.")
        };
        let elapsed = self.facts.since(running, "/startedAt");
        (elapsed > allowance).then(|| {
            let what = "has not finished, so the other containers cannot start.";
            let mut fault = self.fault(PathLink::Container, "InitContainerStuck", what, cure);
            fault.wanted_log = Some(WantedLog::Current);
            fault.with_evidence(&format!("Running for {} s", elapsed.as_secs())).with_evidence(&command)
        })
    }

    fn image(&self, cause: &str) -> Defect {
        let (reason, cure) = advise(IMAGE_ADVICE, cause);
        let what = format!("cannot get the image {}.", text(self.spec, "/image"));
        let mut fault = self.fault(PathLink::Image, reason, &what, cure).with_evidence(cause);
        fault.is_final = reason == "InvalidImageName";
        for name in list(self.body, "/spec/imagePullSecrets").iter().map(|secret| text(secret, "/name")) {
            if matches!(self.facts.secret(&ObjectKey::new(id::SECRETS, &self.pod.key.namespace, name)), Lookup::Missing)
            {
                fault.evidence.push(format!("The Secret {name} in imagePullSecrets does not exist."));
            }
        }
        let is_pushed = text(self.spec, "/image").strip_prefix("shoal.local/").is_some_and(|path| path.contains('/'));
        if is_pushed && reason == "ImagePullFailed" {
            "Check that a node in `shoal image list --pushed` is up, or push the image again."
                .clone_into(&mut fault.cure);
        } else if !is_pushed && !fault.is_final && text(self.spec, "/imagePullPolicy") == "Always" {
            fault.cure.push_str(" For an imported image, set imagePullPolicy to IfNotPresent.");
        }
        fault
    }

    fn start_failure(&self, cause: &str) -> Defect {
        let (link, (reason, cure)) = match advise(CONFIGURATION_ADVICE, cause) {
            ("", _) => (PathLink::Container, advise(START_ADVICE, cause)),
            advice => (PathLink::Configuration, advice),
        };
        self.fault(link, reason, &format!("cannot start: {cause}"), cure)
    }

    fn exit(&self, exit: &Value, log: WantedLog) -> Defect {
        let mut fault = match text(exit, "/reason") {
            "StartError" | "ContainerCannotRun" => return self.start_failure(text(exit, "/message")),
            "OOMKilled" => {
                let limit = [at(self.spec, "/resources/limits/memory"), at(self.body, "/spec/resources/limits/memory")];
                let limit = limit.into_iter().find_map(Value::as_str).map(|limit| format!(" at its limit of {limit}"));
                let cure = if limit.is_some() {
                    "Raise resources.limits.memory, or reduce the application's usage."
                } else {
                    "The node ran out of memory. Set resources.requests.memory to the application's usage."
                };
                let what = format!("ran out of memory{} (OOMKilled).", limit.unwrap_or_default());
                self.fault(PathLink::Container, "OOMKilled", &what, cure)
            }
            _ => self.killed(exit).unwrap_or_else(|| self.own_exit(number(exit, "/exitCode"))),
        };
        fault.wanted_log = Some(log);
        let (code, restarts) = (number(exit, "/exitCode"), number(self.status, "/restartCount"));
        fault
            .with_evidence(&format!("Last exit code {code}; restarts: {restarts}"))
            .with_evidence(text(exit, "/message"))
    }

    fn own_exit(&self, code: i64) -> Defect {
        let has_probe = self.spec.get("livenessProbe").is_some() || self.spec.get("startupProbe").is_some();
        let meaning = match code {
            0 => " and is restarted",
            126 => " (the command is not executable)",
            127 => " (the command was not found)",
            134 => " (SIGABRT)",
            137 => " (SIGKILL)",
            139 => " (SIGSEGV)",
            143 => " (SIGTERM)",
            _ => "",
        };
        let cure = match code {
            0 | 137 | 143 if has_probe => "Read the pod's events and log. A probe may have stopped the container.",
            0 => "Keep its process in the foreground, or run it as a Job.",
            126 | 127 => "Correct the command, or add the program to the image.",
            _ => "Read the container's log, and correct the application or its configuration.",
        };
        let reason = if code == 0 { "ContainerExited" } else { "ContainerCrashed" };
        self.fault(PathLink::Container, reason, &format!("exited with code {code}{meaning}."), cure)
    }

    /// The probe or the hook for which the node stopped a run of the container.
    fn killed(&self, run: &Value) -> Option<Defect> {
        // Times have whole seconds. In the second of a restart, an event may be about the run before.
        let is_certain = |event: &&WarningEvent| run.get("exitCode").is_some() || event.at > time(run, "/startedAt");
        if let Some(event) = self.event(run, "PostStartHook failed").filter(is_certain) {
            let (what, cure) = ("is stopped because its postStart hook fails.", "Correct lifecycle.postStart.");
            return Some(
                self.fault(PathLink::Container, "PostStartHookFailed", what, cure).with_evidence(&event.message),
            );
        }
        let event = self.event(run, " probe, will be restarted").filter(is_certain)?;
        Some(self.probe(if event.message.contains("failed startup") { "Startup" } else { "Liveness" }))
    }

    fn readiness(&self) -> Option<Defect> {
        let running = self.status.pointer("/state/running")?;
        // As in Kubernetes, a probe that cannot run has no result, so the container is never restarted for it.
        let last_startup = self.event(running, "Startup probe ").filter(|_| !is_true(self.status, "/started"));
        if last_startup.is_some_and(|event| event.message.contains("probe errored"))
            && self.facts.since(running, "/startedAt") > LONG_GRACE
        {
            let message = format!("The startup probe of container {} cannot run, so it gets no traffic.", self.name);
            return Some(Defect { message, ..self.probe("Startup") });
        }
        let probe = self.spec.get("readinessProbe")?;
        if is_true(self.status, "/ready") || !is_true(self.status, "/started") {
            return None;
        }
        let mut seconds = seconds_to_fail(probe).max(number(probe, "/initialDelaySeconds") + MIN_READINESS_SECONDS);
        if let Some(startup) = self.spec.get("startupProbe") {
            // The status does not say when the startup probe passed, so count the failures since then.
            let failures = self.event(running, "Readiness probe failed").map_or(0, |event| event.count);
            if failures.saturating_mul(number(probe, "/periodSeconds")) < seconds {
                seconds = seconds.saturating_add(seconds_to_fail(startup));
            }
        } else if self.may_be_starting(running, probe) {
            let declared = number(self.spec, "/livenessProbe/initialDelaySeconds");
            seconds = seconds.max(number(probe, "/initialDelaySeconds") + SLOW_START_SECONDS).max(declared);
        }
        let is_overdue = self.facts.since(running, "/startedAt") > Duration::from_secs(seconds.unsigned_abs());
        is_overdue.then(|| Defect { wanted_log: Some(WantedLog::Current), ..self.probe("Readiness") })
    }

    /// Whether a slow start explains the failures of a readiness probe. A wrong path gets a response, and a wrong port
    /// usually differs from the declared ones.
    fn may_be_starting(&self, running: &Value, probe: &Value) -> bool {
        let was_ready = condition(self.body, "ContainersReady", "False").is_some_and(|unready| {
            time(unready, "/lastTransitionTime").since(time(running, "/startedAt")) > SHORT_GRACE
        });
        if was_ready {
            return false;
        }
        let result = self.event(running, "Readiness probe ").map_or("", |event| event.message.as_str());
        if probe.get("exec").is_some() {
            return !result.contains("probe errored") && !result.contains("not found");
        }
        if result.is_empty() || result.contains("refused") {
            return !self.probes_other_port(probe);
        }
        STARTING_RESULTS.iter().any(|part| result.contains(part))
    }

    /// Whether the container declares ports, and neither a declaration nor a parameter in the pod has the probe's.
    fn probes_other_port(&self, probe: &Value) -> bool {
        let fields = ["/httpGet/port", "/tcpSocket/port", "/grpc/port"];
        let Some(port) = fields.iter().find_map(|field| at(probe, field).as_i64()) else { return false };
        let port = port.to_string();
        let has_port = |container: &Value| {
            let texts = ["/ports", "/command", "/args", "/env"].map(|field| at(container, field).to_string());
            texts.concat().split(|it: char| !it.is_ascii_digit()).any(|digits| digits == port)
        };
        let mut containers = list(self.body, "/spec/containers").iter().chain(list(self.body, "/spec/initContainers"));
        !list(self.spec, "/ports").is_empty() && !containers.any(has_port)
    }

    fn probe(&self, title: &str) -> Defect {
        let kind = title.to_lowercase();
        let effect = if title == "Readiness" { "gets no traffic" } else { "is restarted" };
        let allowance = if title == "Startup" { "raise failureThreshold" } else { "give it a startupProbe" };
        let probe = at(self.spec, &format!("/{kind}Probe"));
        // Events are rate-limited, so the last one may be from an earlier run.
        let result = self.event(&Value::Null, &format!("{title} probe ")).map_or("", |event| event.message.as_str());
        let check = match result {
            _ if result.contains("deadline") || result.contains("timed out") => {
                "the application's load, and timeoutSeconds"
            }
            _ if probe.get("exec").is_some() => "the probe's command",
            _ if result.contains("statuscode: 4") => "the probe's path and scheme, and that the path needs no login",
            _ if result.contains("statuscode: 5") => "the application's log and its dependencies",
            _ if result.contains("refused") => {
                "that the application listens on the probe's port, and not only on localhost"
            }
            _ => "the probe's port, path and scheme",
        };
        let cure = if result.contains("probe errored") {
            format!("Check {check}.")
        } else {
            format!("Check {check}. If the application starts slowly, {allowance}.")
        };
        let what = format!("fails its {kind} probe, so it {effect}.");
        let mut fault = self.fault(PathLink::Probe, &format!("{title}ProbeFailed"), &what, &cure).with_evidence(result);
        for handler in ["httpGet", "tcpSocket", "grpc", "exec"] {
            fault.evidence.extend(probe.get(handler).map(|action| format!("{kind}Probe.{handler}: {action}")));
        }
        let ports: Vec<_> =
            list(self.spec, "/ports").iter().map(|port| at(port, "/containerPort").to_string()).collect();
        if !ports.is_empty() {
            fault.evidence.push(format!("Declared ports: {}", ports.join(", ")));
        }
        fault
    }

    /// The container's newest event that contains `phrase`, since the start of `run`.
    fn event(&self, run: &Value, phrase: &str) -> Option<&WarningEvent> {
        let (since, suffix) = (time(run, "/startedAt"), format!("{{{}}}", self.name));
        let mut events = self.facts.warnings(self.pod).iter();
        events.find(|event| event.at >= since && event.field_path.ends_with(&suffix) && event.message.contains(phrase))
    }

    fn fault(&self, link: PathLink, reason: &str, what: &str, cure: &str) -> Defect {
        let message = format!("{} {} {what}", if self.is_init { "Init container" } else { "Container" }, self.name);
        Defect {
            container: Some(self.name.into()),
            ..Defect::new(link, reason, reference(&self.pod.key), message, cure)
        }
    }
}

/// The time from the start of a container until a probe that always fails reaches its threshold.
fn seconds_to_fail(probe: &Value) -> i64 {
    number(probe, "/initialDelaySeconds") + number(probe, "/periodSeconds") * (number(probe, "/failureThreshold") - 1)
}
