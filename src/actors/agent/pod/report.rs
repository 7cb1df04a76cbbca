//! What a pod supervisor writes: status when it changed and not more often than needed, events, and the last deletion.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, PodCondition, PodStatus};

use super::context::PodContext;
use super::message::WriteFailure;
use crate::agent::spec::resolv_conf;
use shoal_kube::status::Status;
use shoal_model::{Backoff, Revision};
use shoal_plan::Command;
use shoal_plan::command::Regarding;
use shoal_plan::pod::status::{configuration, retain_final_phase};
use shoal_plan::pod::{ActionFailure, ActionOutcome, PodEvent};
use shoal_plan::write::status_at;
use shoal_view::Stored as _;

/// How long a change that nobody waits for may wait for others to come with it.
const COALESCE: Duration = Duration::from_millis(100);
/// How long after a failed write the next one follows; twice as long after each further one, up to the second value.
const RETRY_AFTER: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_mins(1));
/// Tries of the last status write, each from the newest version.
const LAST_WRITE_TRIES: usize = 5;
/// How long a write that conflicted waits for the local store to show the newer version, and how often it checks.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(10);
/// Longest event message (Kubernetes' limit).
const MAX_EVENT_BYTES: usize = 1024;

/// Decides when a status is written.
#[derive(Debug)]
pub struct Reporter {
    /// What the API has, as far as is known here.
    written: Option<PodStatus>,
    writing: Option<PodStatus>,
    revision: Revision,
    due: bool,
    delayed: bool,
    /// The last write failed: the next one waits for its time, or for a newer version of the pod, however urgent it is.
    failed: bool,
    /// How many have failed in a row.
    failures: u32,
}

/// What to do about a status.
#[derive(Debug, PartialEq, Eq)]
pub enum Want {
    /// It is written, or will be.
    Nothing,
    /// Look again after this long.
    Later(Duration),
    /// Write it now.
    Write,
}

impl Reporter {
    /// Starts from what the API has.
    pub fn new(revision: Revision, status: Option<PodStatus>) -> Self {
        Self { written: status, writing: None, revision, due: false, delayed: false, failed: false, failures: 0 }
    }

    /// The newest revision known, for the next write.
    pub fn base(&self, seen: Revision) -> Revision {
        self.revision.max(seen)
    }

    /// A version of the pod was seen. One that somebody else has made, such as whoever marks pods of nodes in trouble, may
    /// have another status than the one that was written here.
    pub fn seen(&mut self, revision: Revision, status: Option<&PodStatus>) {
        if revision > self.revision {
            self.failed = false;
            self.revision = revision;
            self.written = status.cloned();
        }
    }

    /// The wait is over.
    pub fn due_now(&mut self) {
        self.due = true;
        self.delayed = false;
        self.failed = false;
    }

    /// Whether `status` is to be written now.
    pub fn want(&mut self, status: &PodStatus) -> Want {
        if self.writing.is_some() || self.failed || self.written.as_ref() == Some(status) {
            return Want::Nothing;
        }
        if self.due || is_urgent(self.written.as_ref(), status) {
            self.due = false;
            self.writing = Some(status.clone());
            return Want::Write;
        }
        if std::mem::replace(&mut self.delayed, true) { Want::Nothing } else { Want::Later(COALESCE) }
    }

    /// A write has ended; answers its failure.
    pub fn written(&mut self, result: Result<Option<Revision>, WriteFailure>, seen: Revision) -> Option<WriteFailure> {
        let status = self.writing.take();
        match result {
            Ok(revision) => {
                self.failures = 0;
                let revision = revision.unwrap_or(seen);
                if revision >= self.revision {
                    (self.written, self.revision) = (status, revision);
                }
                None
            }
            Err(failure) => {
                self.delayed = true;
                self.failed = true;
                self.failures = self.failures.saturating_add(1);
                Some(failure)
            }
        }
    }
}

impl Reporter {
    /// How long to wait after the last failure.
    pub fn retry_after(&self) -> Duration {
        RETRY_AFTER.delay(self.failures.saturating_sub(1))
    }
}

/// Whether somebody waits for the change: readiness or phase are not what was last written, or a container ended.
fn is_urgent(written: Option<&PodStatus>, status: &PodStatus) -> bool {
    let ready = |status: &PodStatus| condition(status, "Ready").map(|one| one.status.clone());
    let Some(written) = written else { return false };
    let is_ready = ready(status).as_deref() == Some("True");
    let was_ready = ready(written).as_deref() == Some("True");
    let ends = matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"));
    is_ready != was_ready || (ends && status.phase != written.phase)
}

fn condition<'a>(status: &'a PodStatus, name: &str) -> Option<&'a PodCondition> {
    status.conditions.iter().flatten().find(|condition| condition.type_ == name)
}

/// Writes a status.
pub async fn write(site: &PodContext, status: &PodStatus) -> Result<Option<Revision>, WriteFailure> {
    let status = configuration(status).map_err(|error| WriteFailure::Other(error.to_string()))?;
    let command = status_at(site.object.key.clone(), Some(site.revision), status);
    site.parts.executor.execute(&site.identity(), site.cause, command).await.map_err(failure)
}

fn failure(status: Status) -> WriteFailure {
    match status.code {
        404 => WriteFailure::Gone,
        409 => WriteFailure::Conflict,
        _ => WriteFailure::Other(status.message),
    }
}

/// Writes the last status, then deletes the pod.
pub async fn delete(site: &PodContext, status: Option<PodStatus>) -> ActionOutcome {
    if let Some(status) = status.filter(|status| site.pod.status.as_ref() != Some(status))
        && let Err(reason) = write_last(site, &status).await
    {
        return failed(reason);
    }
    let uid = Some(site.uid().to_owned());
    let command = Command::Delete {
        key: site.object.key.clone(),
        uid,
        revision: None,
        propagation: None,
        grace_seconds: Some(0),
    };
    match site.parts.executor.execute(&site.identity(), site.cause, command).await {
        Ok(_) => ActionOutcome::Done,
        Err(status) if status.code == 404 => ActionOutcome::Done,
        Err(status) => failed(status.message),
    }
}

/// Writes a status over whatever version there is now; a pod that is gone needs none.
async fn write_last(site: &PodContext, status: &PodStatus) -> Result<(), String> {
    let (mut site, mut status) = (site.clone(), status.clone());
    for _ in 0..LAST_WRITE_TRIES {
        match write(&site, &status).await {
            Ok(_) | Err(WriteFailure::Gone) => return Ok(()),
            Err(WriteFailure::Other(reason)) => return Err(reason),
            Err(WriteFailure::Conflict) => {
                wait_for_newer_version(&site).await;
                let Some(record) = site.parts.objects.get(&site.object.key) else { return Ok(()) };
                let newest = record.object();
                if let Some(fault) = newest.fault() {
                    return Err(fault.to_string());
                }
                if newest.uid() != site.uid() {
                    return Ok(());
                }
                if let Some(stored) = &newest.view::<Pod>().map_err(|error| error.to_string())?.status {
                    retain_final_phase(&mut status, stored);
                }
                (site.revision, site.object) = (newest.revision, Arc::new(newest));
            }
        }
    }
    Err("too many conflicts while updating the pod's status".to_owned())
}

/// The local store of a follower or a worker receives the write that caused a conflict after the conflict is reported.
async fn wait_for_newer_version(site: &PodContext) {
    let deadline = tokio::time::Instant::now() + CATCH_UP_TIMEOUT;
    let is_stale = || site.parts.objects.get(&site.object.key).is_some_and(|record| record.modified <= site.revision);
    while is_stale() && tokio::time::Instant::now() < deadline {
        tokio::time::sleep(CATCH_UP_INTERVAL).await;
    }
}

fn failed(message: String) -> ActionOutcome {
    ActionOutcome::Failed(ActionFailure { reason: "FailedDelete", message })
}

/// Records events; one that cannot be recorded is dropped.
pub async fn tell(site: &PodContext, events: Vec<PodEvent>) {
    for event in events {
        let mut message = event.message;
        if message.len() > MAX_EVENT_BYTES {
            let end = (0..=MAX_EVENT_BYTES).rev().find(|at| message.is_char_boundary(*at)).unwrap_or(0);
            message.truncate(end);
        }
        let regarding = Box::new(Regarding {
            key: site.object.key.clone(),
            api_version: "v1".to_owned(),
            kind: "Pod".to_owned(),
            uid: site.uid().to_owned(),
            field_path: field_path(site, &event.container),
        });
        let command = Command::Event { regarding, warning: event.warning, reason: event.reason.into(), message };
        if let Err(error) = site.parts.executor.execute(&site.identity(), site.cause, command).await {
            tracing::debug!(pod = %site.object.key, %error, "failed to record an event");
        }
    }
}

fn field_path(site: &PodContext, container: &str) -> String {
    if container.is_empty() {
        return String::new();
    }
    if shoal_plan::pod::ephemeral::find(&site.pod, container).is_some() {
        return format!("spec.ephemeralContainers{{{container}}}");
    }
    let init = site.pod.spec.as_ref().and_then(|spec| spec.init_containers.as_deref()).unwrap_or_default();
    let list = if init.iter().any(|one| one.name == container) { "initContainers" } else { "containers" };
    format!("spec.{list}{{{container}}}")
}

/// Tells what the pod asks for and does not get: more servers or domains than resolvers look at.
pub async fn caveats(site: &PodContext) {
    let warning = |reason, message| PodEvent::about("", true, reason, message);
    let omitted = resolv_conf(site).1.into_iter().map(|message| warning("DNSConfigForming", message));
    tell(site, omitted.collect()).await;
}

/// Tells that an image is being pulled; what came of it is told when it has ended.
pub async fn pulling(site: &PodContext, container: &str, image: &str) {
    tell(site, vec![PodEvent::about(container, false, "Pulling", format!("Pulling image {image:?}"))]).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn running() -> PodStatus {
        PodStatus { phase: Some("Running".into()), ..PodStatus::default() }
    }

    #[test]
    fn a_write_that_failed_is_made_again_at_its_time_or_from_a_newer_version() {
        let status = |phase: &str| PodStatus { phase: Some(phase.into()), ..PodStatus::default() };
        let mut reporter = Reporter::new(Revision(3), Some(running()));
        for again in [Reporter::due_now as fn(&mut Reporter), |reporter| reporter.seen(Revision(4), Some(&running()))] {
            assert_eq!(reporter.want(&status("Failed")), Want::Write, "it is urgent");
            assert!(reporter.written(Err(WriteFailure::Conflict), Revision(3)).is_some());
            reporter.seen(Revision(3), None);
            assert_eq!(reporter.want(&status("Failed")), Want::Nothing, "it would only fail again");
            again(&mut reporter);
        }
        assert_eq!(reporter.want(&status("Failed")), Want::Write);
        let waits = |failures| Reporter { failures, ..Reporter::new(Revision(0), None) }.retry_after().as_millis();
        assert_eq!(
            [1, 2, 3, 40].map(waits),
            [500, 1_000, 2_000, 60_000],
            "one that is refused is not written for ever"
        );
    }

    #[test]
    fn a_status_that_somebody_else_has_changed_is_written_again() {
        let ready = |status: &str| {
            let ready = PodCondition { type_: "Ready".into(), status: status.into(), ..PodCondition::default() };
            PodStatus { conditions: Some(vec![ready]), ..PodStatus::default() }
        };
        let mut reporter = Reporter::new(Revision(3), Some(ready("False")));
        assert_eq!(reporter.want(&ready("True")), Want::Write);
        // What was there before arrives late.
        reporter.seen(Revision(3), Some(&ready("False")));
        assert!(reporter.written(Ok(Some(Revision(5))), Revision(3)).is_none());
        reporter.seen(Revision(5), Some(&ready("True")));
        assert_eq!(reporter.want(&ready("True")), Want::Nothing);
        reporter.seen(Revision(6), Some(&ready("False")));
        assert_eq!(reporter.want(&ready("True")), Want::Write);
        // So does a change that is seen before the answer to the write before it.
        reporter.seen(Revision(8), Some(&ready("False")));
        assert!(reporter.written(Ok(Some(Revision(7))), Revision(6)).is_none());
        assert_eq!(reporter.want(&ready("True")), Want::Write);
    }
}
