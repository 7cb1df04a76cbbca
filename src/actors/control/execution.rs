//! Carries out the commands of one plan: in order, but side by side where order does not matter.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;

use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::Control;
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_model::{ObjectKey, Revision};
use shoal_plan::queue::Due;
use shoal_plan::{Command, Plan};
use shoal_registry::slow_calls::until_slow;
use shoal_registry::trace;

/// Commands of one plan that are under way at once.
pub const COMMANDS_AT_ONCE: usize = 64;
/// In the plan of a node, this many commands that wait for a slow webhook do not count against [`COMMANDS_AT_ONCE`].
const MAX_SLOW_COMMANDS: usize = 512;

/// How a plan ended.
pub struct Execution {
    pub(super) due: Due,
    /// The newest revision that its commands made.
    pub(super) revision: Revision,
    pub(super) verdict: CommandResult,
    /// The first command, by its name.
    pub(super) said: &'static str,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum CommandResult {
    /// Every command was carried out.
    Done,
    /// It was made from an old version of something: plan again.
    Stale,
    /// The namespace of the key is being deleted, and the plan creates an object in it. A retry cannot succeed.
    Obsolete,
    /// The API said no.
    Refused(Status),
}

/// Commands that must follow each other; the first decides whether the rest is tried.
type Unit = Vec<Command>;
/// The newest revision that a unit made, and the command that failed.
type UnitResult = (Revision, Option<(Command, Status)>);

pub(super) async fn carry(control: &Control, due: Due, plan: Plan) -> Execution {
    let mut revision = Revision(0);
    let said = plan.commands.first().map_or("nothing", Command::name);
    let span = trace::span(due.cause, "reconcile").with("user.name", &control.identity).with("shoal.object", &due.key);
    // The pods of a node belong to unrelated workloads. In other plans, more calls would only overload the slow webhook.
    let max_slow = if due.key.is(id::NODES) { MAX_SLOW_COMMANDS } else { 0 };
    for wave in waves(plan.commands) {
        let ends = run_wave(control, due.cause, wave, max_slow).await;
        revision = ends.iter().map(|(reached, _)| *reached).fold(revision, Revision::max);
        if let Some((command, status)) = ends.into_iter().find_map(|(_, failure)| failure) {
            if let Some(verdict) = lost_race(&due.key, &command, &status) {
                tracing::debug!(controller = %control.identity, key = %due.key, message = %status.message, "plan is out of date");
                return Execution { due, revision, verdict, said };
            }
            span.end(true);
            let noted = note_refusal(control, &due, &command, &status, revision).await;
            return Execution { due, revision: revision.max(noted), verdict: CommandResult::Refused(status), said };
        }
    }
    Execution { due, revision, verdict: CommandResult::Done, said }
}

/// The result if a command failed only because another writer was faster. Such a failure is no warning and no event.
fn lost_race(key: &ObjectKey, command: &Command, status: &Status) -> Option<CommandResult> {
    let created_in = if let Command::Create { namespace, .. } = command { Some(namespace.as_str()) } else { None };
    if status.causes.iter().any(|cause| cause.reason == "NamespaceTerminating") {
        // A key outside of the namespace outlives it, and may have further commands.
        let is_obsolete = created_in == Some(&*key.namespace);
        return Some(if is_obsolete { CommandResult::Obsolete } else { CommandResult::Stale });
    }
    let is_stale = match status.reason {
        Reason::Conflict | Reason::AlreadyExists => true,
        Reason::NotFound => {
            created_in.is_none() || status.about.as_ref().is_some_and(|about| about.kind == id::NAMESPACES.plural)
        }
        _ => false,
    };
    is_stale.then_some(CommandResult::Stale)
}

/// Runs [`COMMANDS_AT_ONCE`] units at a time, plus up to `max_slow` that have waited for a slow webhook.
async fn run_wave(control: &Control, cause: u64, wave: Vec<Unit>, max_slow: usize) -> Vec<UnitResult> {
    let slow = AtomicUsize::new(0);
    let mut ends = Vec::with_capacity(wave.len());
    let mut waiting = wave.into_iter();
    let mut running = FuturesUnordered::new();
    let limit = || COMMANDS_AT_ONCE + slow.load(Ordering::Relaxed).min(max_slow);
    poll_fn(|context| {
        loop {
            let free = limit().saturating_sub(running.len());
            for unit in waiting.by_ref().take(free) {
                running.push(run_counting_slow(control, cause, unit, &slow));
            }
            match running.poll_next_unpin(context) {
                Poll::Ready(Some(end)) => ends.push(end),
                Poll::Ready(None) => return Poll::Ready(()),
                Poll::Pending if waiting.len() > 0 && running.len() < limit() => {}
                Poll::Pending => return Poll::Pending,
            }
        }
    })
    .await;
    ends
}

async fn run_counting_slow(control: &Control, cause: u64, unit: Unit, slow: &AtomicUsize) -> UnitResult {
    let mut work = pin!(run(control, cause, unit));
    if let Some(end) = until_slow(&mut work).await {
        return end;
    }
    slow.fetch_add(1, Ordering::Relaxed);
    let end = work.await;
    slow.fetch_sub(1, Ordering::Relaxed);
    end
}

async fn run(control: &Control, cause: u64, unit: Unit) -> UnitResult {
    let mut reached = Revision(0);
    for command in unit {
        tracing::debug!(controller = %control.identity, cause = format!("{cause:016x}"), command = command.name(), "executed a controller's write");
        match control.executor.execute_planned(&control.identity, cause, command.clone()).await {
            Ok(revision) => reached = reached.max(revision.unwrap_or_default()),
            // An event that is not recorded is no reason to stop.
            Err(status) if matches!(command, Command::Event { .. }) => {
                tracing::debug!(controller = %control.identity, message = %status.message, "failed to record an event");
            }
            Err(status) => return (reached, Some((command, status))),
        }
    }
    (reached, None)
}

/// Lets the controller say that a command was refused, with what was written before in sight.
async fn note_refusal(control: &Control, due: &Due, command: &Command, status: &Status, written: Revision) -> Revision {
    // An event about an unreachable cluster could not be written either.
    if status.reason == Reason::ServiceUnavailable {
        return written;
    }
    let caught_up = control.cache.reached(written);
    if tokio::time::timeout(super::CACHE_PATIENCE, caught_up).await.is_err() {
        return written;
    }
    let now = control.world.clock.now();
    let said = {
        let snapshot = control.cache.snapshot();
        control.controller.refused(&due.key, command, &status.message, &snapshot, now)
    };
    match said {
        Ok(commands) => run(control, due.cause, commands).await.0,
        Err(error) => {
            tracing::error!(controller = %control.identity, key = %due.key, %error, "failed to report a rejected write");
            written
        }
    }
}

/// Splits commands into waves: the units of one wave are independent of each other, and each wave begins when the one
/// before it has ended well. Pods are independent; anything else is a wave of its own. Events stay with what they
/// follow, and the deletion of a pod with the status that says why.
fn waves(commands: Vec<Command>) -> Vec<Vec<Unit>> {
    let mut waves: Vec<Vec<Unit>> = Vec::new();
    let mut open = false;
    for command in commands {
        let is_event = matches!(command, Command::Event { .. });
        let independent = is_independent(&command);
        match waves.last_mut() {
            Some(wave) if is_event || follows(wave, &command) => match wave.last_mut() {
                Some(unit) => unit.push(command),
                None => wave.push(vec![command]),
            },
            Some(wave) if independent && open => wave.push(vec![command]),
            _ => waves.push(vec![vec![command]]),
        }
        if !is_event {
            open = independent;
        }
    }
    waves
}

/// Whether the command deletes the pod that the last one writes.
fn follows(wave: &[Unit], command: &Command) -> bool {
    let Some(last) = wave.last().and_then(|unit| unit.last()).filter(|last| is_pod_write(last)) else { return false };
    let (Command::Apply { key: written, .. } | Command::Patch { key: written, .. }) = last else { return false };
    matches!(command, Command::Delete { key, .. } if key == written)
}

/// Whether it applies to a pod or patches one.
fn is_pod_write(command: &Command) -> bool {
    matches!(command, Command::Apply { key, .. } | Command::Patch { key, .. } if key.is(id::PODS))
}

fn is_independent(command: &Command) -> bool {
    match command {
        Command::Apply { .. } | Command::Patch { .. } => is_pod_write(command),
        Command::Create { resource, .. } => *resource == id::PODS,
        Command::Delete { .. } | Command::Bind { .. } => true,
        Command::Update { .. } | Command::Event { .. } => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use shoal_kube::status::Cause;
    use shoal_plan::command::Regarding;

    fn command(letter: char) -> Command {
        let key = ObjectKey::new(id::PODS, "default", "a");
        match letter {
            'c' => Command::Create { resource: id::PODS, namespace: "default".into(), body: json!({}) },
            'd' => Command::Delete { key, uid: None, revision: None, propagation: None, grace_seconds: None },
            'b' => Command::Bind { key, uid: String::new(), node: String::new() },
            's' => shoal_plan::write::status_at(key, None, json!({})),
            'u' => Command::Update { key, subresource: None, revision: Revision(1), body: json!({}) },
            _ => Command::Event {
                regarding: Box::new(Regarding {
                    key,
                    api_version: String::new(),
                    kind: String::new(),
                    uid: String::new(),
                    field_path: String::new(),
                }),
                warning: false,
                reason: "Said".into(),
                message: String::new(),
            },
        }
    }

    fn check(commands: &str, expect: &[&[usize]]) {
        let waves = waves(commands.chars().map(command).collect());
        let sizes: Vec<Vec<usize>> = waves.iter().map(|wave| wave.iter().map(Vec::len).collect()).collect();
        assert_eq!(sizes, expect, "{commands}");
    }

    #[test]
    fn races_with_deletions_are_not_refusals() {
        let mut terminating = Status::forbidden("", "pods", "a", "the namespace is being terminated");
        terminating.causes.push(Cause { reason: "NamespaceTerminating", message: String::new(), field: String::new() });
        for (namespace, letter, status, expect) in [
            ("default", 'u', Status::not_found("", "pods", "a"), Some(CommandResult::Stale)),
            ("default", 'c', Status::not_found("", "namespaces", "default"), Some(CommandResult::Stale)),
            ("default", 'c', terminating.clone(), Some(CommandResult::Obsolete)),
            ("", 'c', terminating, Some(CommandResult::Stale)),
            ("default", 'c', Status::not_found("", "serviceaccounts", "a"), None),
            ("default", 'c', Status::forbidden("", "pods", "a", "exceeded quota"), None),
        ] {
            let key = ObjectKey::new(id::REPLICA_SETS, namespace, "a");
            assert_eq!(lost_race(&key, &command(letter), &status), expect, "{status}");
        }
    }

    #[test]
    fn pods_go_side_by_side_with_their_events_and_updates_alone() {
        check("cececu", &[&[2, 2, 1], &[1]]);
        check("uuee", &[&[1], &[3]]);
        check("edbe", &[&[1], &[1, 2]]);
        check("ucdu", &[&[1], &[1, 1], &[1]]);
        check("sdesdes", &[&[3, 3, 1]]);
        check("usdu", &[&[1], &[2], &[1]]);
    }
}
