//! Waits until what was applied is ready, and says what it waits for.

use std::io::IsTerminal as _;
use std::time::Duration;

use serde_json::Value;
use tokio::time::Instant;

use super::ApplyTarget;
use super::readiness::{self, Readiness};
use crate::client::resources::{items, text};
use crate::client::{Session, warnings};
use crate::diagnosis::{self, describe_fault};
use crate::failure::Failure;
use shoal_model::diagnosis::{Defect, PathLink};

/// The pause after a round of reads, for each object that is not ready.
const POLL: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(1);
const DIAGNOSIS_INTERVAL: Duration = Duration::from_secs(3);
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of objects whose diagnosis is printed at the timeout.
const MAX_EXPLAINED: usize = 5;

/// An object that is not ready yet.
struct Awaited<'a> {
    target: &'a ApplyTarget,
    name: String,
    kind: Option<&'a str>,
    live: Value,
    missing: String,
    next_diagnosis: Instant,
    /// The reason and the container of each fault that was printed.
    printed: Vec<(String, Option<String>)>,
}

/// Waits for all objects at once, so that one that has failed is not hidden behind a slow one.
pub async fn until_ready(session: &Session, applied: &[ApplyTarget], timeout: Duration) -> Result<(), Failure> {
    let pending = wait(session, applied, Instant::now() + timeout).await;
    clear();
    let (seconds, mut failures) = (timeout.as_secs(), Vec::new());
    for (index, object) in pending?.iter().enumerate() {
        let Awaited { name, missing, .. } = object;
        let cause = if index < MAX_EXPLAINED { object.explain(session).await } else { String::new() };
        if object.kind == Some("Job") {
            warnings::print(&format!("{name} has not finished after {seconds} s: {missing}"));
            cause.lines().skip(1).for_each(|line| eprintln!("{line}"));
        } else {
            failures.push(format!("{name} is not ready after {seconds} s: {missing}{cause}"));
        }
    }
    if failures.is_empty() { Ok(()) } else { Err(Failure::new(failures.join("\n"))) }
}

/// Returns the objects that are not ready at the deadline.
async fn wait<'a>(
    session: &Session,
    applied: &'a [ApplyTarget],
    deadline: Instant,
) -> Result<Vec<Awaited<'a>>, Failure> {
    let mut pending: Vec<_> = applied.iter().map(Awaited::new).collect();
    loop {
        for mut object in std::mem::take(&mut pending) {
            if object.poll(session).await? {
                pending.push(object);
            }
        }
        if pending.is_empty() || Instant::now() >= deadline {
            return Ok(pending);
        }
        // One diagnosis per round limits the load on the server.
        let next = pending.iter_mut().min_by_key(|object| object.next_diagnosis);
        if let Some(object) = next.filter(|object| object.next_diagnosis <= Instant::now()) {
            object.print_new_faults(session).await?;
        }
        if let Some(first) = pending.first().filter(|_| std::io::stderr().is_terminal()) {
            crate::terminal::redraw(&format!("waiting for {}: {}", first.name, first.missing));
        }
        tokio::time::sleep(MAX_PAUSE.min(POLL * pending.len() as u32)).await;
    }
}

impl<'a> Awaited<'a> {
    fn new(target: &'a ApplyTarget) -> Self {
        Self {
            target,
            name: target.resource.qualified(&target.name),
            kind: readiness::workload_kind(&target.resource),
            live: Value::Null,
            missing: String::new(),
            next_diagnosis: Instant::now() + DIAGNOSIS_INTERVAL,
            printed: Vec::new(),
        }
    }

    /// Reads the object, and returns whether to keep waiting for it.
    async fn poll(&mut self, session: &Session) -> Result<bool, Failure> {
        self.live = session.find(&self.target.path).await?.unwrap_or(Value::Null);
        match readiness::evaluate(self.kind, &self.live) {
            Readiness::Ready => Ok(false),
            Readiness::Skipped(why) => {
                clear();
                warnings::print(&format!("{} {why}", self.name));
                Ok(false)
            }
            Readiness::Failed(why) => {
                let cause = self.explain(session).await;
                Err(Failure::new(format!("{} failed: {why}{cause}", self.name)))
            }
            Readiness::Waiting(missing) => {
                if missing != self.missing && !std::io::stderr().is_terminal() {
                    eprintln!("waiting for {}: {missing}", self.name);
                }
                self.missing = missing;
                Ok(true)
            }
        }
    }

    /// Fails if the applied pods have a fault that waiting cannot repair.
    async fn print_new_faults(&mut self, session: &Session) -> Result<(), Failure> {
        for fault in self.faults(session).await {
            let details = describe_fault(&fault);
            // A broken route or Service does not keep the workload from becoming ready.
            let blocks_pods = (PathLink::Pod..=PathLink::Admission).contains(&fault.link);
            if fault.is_final && blocks_pods && readiness::has_only_new_pods(self.kind, &self.live) {
                return Err(Failure::new(format!("{} cannot become ready\n{details}", self.name)));
            }
            let key = (fault.reason, fault.container);
            if !self.printed.contains(&key) {
                clear();
                eprintln!("{} has a problem; still waiting\n{details}", self.name);
                self.printed.push(key);
            }
        }
        self.next_diagnosis = Instant::now() + DIAGNOSIS_INTERVAL;
        Ok(())
    }

    /// Why the object is not ready. Each line follows a newline.
    async fn explain(&self, session: &Session) -> String {
        let faults: Vec<String> = self.faults(session).await.iter().map(describe_fault).collect();
        if faults.is_empty() {
            return reasons(session, &self.live).await.unwrap_or_default();
        }
        format!("\n{}", faults.join("\n\n"))
    }

    /// Empty if there is no diagnosis, as on an older node: the wait must not depend on it.
    async fn faults(&self, session: &Session) -> Vec<Defect> {
        let Some(kind) = self.kind else { return Vec::new() };
        let request = diagnosis::request_for(kind, &self.target.namespace, &self.target.name);
        match tokio::time::timeout(DIAGNOSIS_TIMEOUT, diagnosis::fetch(session, &request)).await {
            Ok(Ok(found)) => found.applications.into_iter().flat_map(|application| application.findings).collect(),
            _ => Vec::new(),
        }
    }
}

/// Why the object's pods do not run, as their containers say.
async fn reasons(session: &Session, object: &Value) -> Option<String> {
    let labels = object.pointer("/spec/selector/matchLabels").or_else(|| object.pointer("/metadata/labels"))?;
    let selector: Vec<String> =
        labels.as_object()?.iter().filter_map(|(key, value)| Some(format!("{key}={}", value.as_str()?))).collect();
    let namespace = text(object, "/metadata/namespace");
    let selector = crate::client::escape(&selector.join(","));
    let path = format!("/api/v1/namespaces/{namespace}/pods?labelSelector={selector}");
    let pods = session.find(&path).await.ok()??;
    let mut out = String::new();
    for pod in items(&pods, "items") {
        for condition in items(pod.get("status")?, "conditions") {
            if text(condition, "/type") == "PodScheduled" && text(condition, "/status") == "False" {
                let name = text(pod, "/metadata/name");
                out.push_str(&format!("\n  pod {name}: Unschedulable {}", text(condition, "/message")));
            }
        }
        for status in items(pod.get("status")?, "containerStatuses") {
            let waiting = status.pointer("/state/waiting").or_else(|| status.pointer("/lastState/terminated"));
            let Some(waiting) = waiting else { continue };
            let (reason, message) = (text(waiting, "/reason"), text(waiting, "/message"));
            out.push_str(&format!("\n  pod {}: {reason} {message}", text(pod, "/metadata/name")));
        }
    }
    Some(out)
}

/// Erases the progress line.
fn clear() {
    if std::io::stderr().is_terminal() {
        crate::terminal::redraw("");
    }
}
