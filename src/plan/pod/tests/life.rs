//! Plays a script on a pod and writes down the whole trace.

use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

use crate::cluster::fencing::PodPermission;
use crate::pod::disk::DiskUsage;
use crate::pod::observed::Terminated;
use crate::pod::volumes::MountedVolume;
use crate::pod::{ActionFailure, ActionOutcome, EndSignal, HookKind, Observed, PodAction, PodEvent, ProbeResult, step};
use shoal_model::Timestamp;

struct Life {
    pod: Pod,
    observed: Observed,
    now: Timestamp,
    failing: Vec<(String, ActionFailure)>,
    hanging: Vec<String>,
    written: u64,
    trace: Vec<String>,
    line: String,
}

/// Plays `script` (one command a line: `start`, `wait SECONDS`, `exit NAME CODE`, `fail ACTION REASON`, `hang ACTION`, `heal`,
/// `delete GRACE`, `gone`, `writes BYTES`, `change VOLUME`, `release` of what hangs, `fence run|hold|stop`) and compares the whole trace.
pub fn check(spec: Value, script: &str, expect: &str) {
    let pod = json!({ "metadata": { "name": "p", "namespace": "ns", "uid": "u", "generation": 1 }, "spec": spec });
    let now = Timestamp::parse("2026-01-01T00:00:00Z").unwrap();
    let observed = Observed { started_at: Some(now), ..Observed::default() };
    let pod = serde_json::from_value(pod).unwrap();
    let mut life =
        Life { pod, observed, now, failing: vec![], hanging: vec![], written: 0, trace: vec![], line: String::new() };
    for command in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        life.trace.push(format!("> {command}"));
        life.play(&command.split(' ').collect::<Vec<_>>());
        if !command.starts_with("fail") && !command.starts_with("hang") {
            life.settle();
        }
    }
    let expect: Vec<&str> = expect.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    assert_eq!(life.trace, expect, "\n{}", life.trace.join("\n"));
}

impl Life {
    fn play(&mut self, words: &[&str]) {
        match words {
            ["wait", seconds] => {
                let end = self.now + std::time::Duration::from_secs(seconds.parse().unwrap());
                while let Some(at) = step(&self.pod, &self.observed, self.now).wake_at.filter(|at| *at <= end) {
                    self.now = at;
                    self.settle();
                }
                self.now = end;
            }
            ["fence", verdict] => {
                let verdict = match *verdict {
                    "stop" => PodPermission::Stop,
                    "hold" => PodPermission::Hold,
                    _ => PodPermission::Run,
                };
                self.observed.fence(verdict, self.now);
            }
            ["gone"] => self.observed.orphaned = true,
            ["exit", name, code] => {
                let attempt = self.observed.view(name).current.as_ref().unwrap().attempt;
                let reason = if *code == "0" { "Completed" } else { "Error" };
                let end = Terminated {
                    finished_at: self.now,
                    code: code.parse().unwrap(),
                    reason: reason.into(),
                    ..Terminated::default()
                };
                self.observed.exited(name, attempt, end);
            }
            ["fail", action @ .., reason] => {
                let reason = Box::leak(reason.to_string().into_boxed_str());
                self.failing.push((action.join(" "), ActionFailure { reason, message: "why".to_owned() }));
            }
            ["hang", action @ ..] => self.hanging.push(action.join(" ")),
            ["start"] => {}
            // Each container has written so many bytes.
            ["writes", bytes] => self.written = bytes.parse().unwrap(),
            ["change", name] => self.observed.volumes_changed(&self.pod, |volume| volume.name == *name),
            ["release"] => {
                self.hanging.clear();
                for action in self.observed.in_flight.clone() {
                    self.finish(&action);
                }
            }
            ["heal"] => self.failing.clear(),
            ["delete", grace] => {
                self.pod.metadata.deletion_timestamp = Some(crate::pod::status::time(self.now));
                self.pod.metadata.deletion_grace_period_seconds = Some(grace.parse().unwrap());
            }
            other => panic!("{other:?}"),
        }
    }

    fn settle(&mut self) {
        for _ in 0..50 {
            let step = step(&self.pod, &self.observed, self.now);
            self.observed.reported = Some(step.status);
            self.tell_status();
            if step.actions.is_empty() {
                return;
            }
            for action in step.actions {
                self.act(&action);
            }
        }
        panic!("never settles\n{}", self.trace.join("\n"));
    }

    fn act(&mut self, action: &PodAction) {
        let name = print(action);
        self.trace.push(name.clone());
        let events = self.observed.began(&self.pod, action, self.now);
        self.tell(events);
        if action.is_note() || self.hanging.iter().any(|one| name.starts_with(one)) {
            return;
        }
        self.finish(action);
    }

    fn finish(&mut self, action: &PodAction) {
        let name = print(action);
        let failure = self.failing.iter().find(|(one, _)| name.starts_with(one)).map(|(_, failure)| failure.clone());
        let outcome = match (failure, action) {
            (Some(failure), PodAction::Probe { .. }) if failure.reason == "unknown" => {
                ActionOutcome::Probed(ProbeResult::Unknown("why".into()))
            }
            (Some(failure), PodAction::Probe { .. }) if failure.reason == "warning" => {
                ActionOutcome::Probed(ProbeResult::Warning("why".into()))
            }
            (Some(_), PodAction::Probe { .. }) => ActionOutcome::Probed(ProbeResult::Failed("why".into())),
            (Some(failure), _) => ActionOutcome::Failed(failure),
            (None, PodAction::EnsureImage { .. }) => {
                ActionOutcome::Image { id: "sha256:1".into(), printed: "img".into(), size_bytes: 1, pulled_in: None }
            }
            (None, PodAction::SetUpVolume { .. }) => ActionOutcome::Mounted(MountedVolume::default()),
            (None, PodAction::AttachNetwork) => ActionOutcome::Attached(vec!["10.0.0.2".parse().unwrap()]),
            (None, PodAction::CreateContainer { .. }) => ActionOutcome::Created { printed_id: "c".into(), user: None },
            (None, PodAction::Probe { .. }) => ActionOutcome::Probed(ProbeResult::Passed),
            (None, PodAction::MeasureDisk) => {
                let containers = self.observed.containers.keys().map(|name| (name.clone(), self.written)).collect();
                ActionOutcome::Measured(DiskUsage { containers, ..DiskUsage::default() })
            }
            (None, _) => ActionOutcome::Done,
        };
        let events = self.observed.finished(&self.pod, action, outcome, self.now);
        self.tell(events);
        if let PodAction::Signal { container, signal: EndSignal::Kill, .. } = action {
            self.play(&["exit", container, "137"]);
        }
    }

    /// Routine events are left out of the trace.
    fn tell(&mut self, events: Vec<PodEvent>) {
        for event in events.into_iter().filter(|event| !matches!(event.reason, "Pulled" | "Created" | "Started")) {
            self.trace.push(format!("  {}: {}", event.reason, event.message).trim().to_owned());
        }
    }

    fn tell_status(&mut self) {
        let status = self.observed.reported.clone().unwrap();
        let statuses = status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
        let states: Vec<String> = statuses
            .map(|one| {
                let state = one.state.clone().unwrap_or_default();
                let text = match (state.waiting, state.running, state.terminated) {
                    (Some(waiting), _, _) => waiting.reason.unwrap(),
                    (_, Some(_), _) if one.ready => "ready".into(),
                    (_, Some(_), _) => "running".into(),
                    (_, _, Some(end)) => format!("{}({})", end.reason.unwrap(), end.exit_code),
                    _ => "none".into(),
                };
                format!("{}#{}={text}", one.name, one.restart_count)
            })
            .collect();
        let ready = status.conditions.iter().flatten().any(|one| one.type_ == "Ready" && one.status == "True");
        let line = format!("= {} {}{}", status.phase.unwrap(), states.join(" "), if ready { " READY" } else { "" });
        if line != self.line {
            self.trace.push(line.clone());
            self.line = line;
        }
    }
}

fn print(action: &PodAction) -> String {
    match action {
        PodAction::EnsureImage { container, attempt, .. } => format!("EnsureImage {container}#{attempt}"),
        PodAction::CreateContainer { container, attempt, .. } => format!("Create {container}#{attempt}"),
        PodAction::StartContainer { container, attempt } => format!("Start {container}#{attempt}"),
        PodAction::RunHook { container, hook: HookKind::PostStart, .. } => format!("PostStart {container}"),
        PodAction::RunHook { container, hook: HookKind::PreStop, .. } => format!("PreStop {container}"),
        PodAction::Probe { container, kind, .. } => format!("{} {container}", kind.title()),
        PodAction::BeginStop { container, grace, .. } => format!("Stop {container} within {}s", grace.as_secs()),
        PodAction::TellBackoff { container, attempt, .. } => format!("TellBackoff {container}#{attempt}"),
        PodAction::Signal { container, signal, .. } => format!("{signal:?} {container}"),
        PodAction::RemoveContainer { container, attempt } => format!("Remove {container}#{attempt}"),
        PodAction::SetUpVolume { volume, generation } => format!("SetUp {volume}@{generation}"),
        PodAction::TearDownVolume { volume } => format!("TearDown {volume}"),
        other => format!("{other:?}"),
    }
}
