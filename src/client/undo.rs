//! `shoal history` and `shoal undo`: clients of `/shoal/v1/undo/`.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use http::Method;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::arguments::objects::{HistoryFlags, UndoFlags};
use crate::client::{self, JSON, Session, escape, request, resources};
use crate::failure::Failure;
use crate::get::table::ObjectTable;
use shoal_procedure::undo::edit::EditedField;
use shoal_procedure::undo::entry::DeletionCause;
use shoal_procedure::undo::report::{
    HistoryItem, HistoryList, ObjectOutcome, ObjectReport, PREFIX, UndoReport, UndoRequest, UndoState,
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Runs `shoal history`.
pub fn history(flags: &HistoryFlags) -> Result<ExitCode, Failure> {
    let list: HistoryList = client::run(async {
        let session = Session::open(&flags.client).await?;
        let query = match &flags.object {
            Some(object) => {
                let UndoRequest { resource, namespace, name, .. } = identify(&session, object).await?;
                let [resource, namespace, name] = [resource, namespace, name].map(|part| escape(&part));
                format!("history?resource={resource}&namespace={namespace}&name={name}&reveal={}", flags.reveal)
            }
            None if flags.all_namespaces => "deletions?namespace=".to_owned(),
            None => format!("deletions?namespace={}", escape(&session.namespace)),
        };
        call(&session, &format!("{query}&limit={}", flags.limit), None).await
    })?;
    if flags.output.is_some() {
        std::println!("{}", serde_json::to_string_pretty(&list)?);
        return Ok(ExitCode::SUCCESS);
    }
    match &flags.object {
        Some(object) if list.items.is_empty() => eprintln!("No history of {object}."),
        Some(_) => println!("{}", list.items.iter().map(describe).collect::<Vec<_>>().join("\n\n")),
        None if list.items.is_empty() && flags.all_namespaces => eprintln!("No deletions."),
        None if list.items.is_empty() => eprintln!("No deletions in this namespace; -A also lists deleted namespaces."),
        None => print!("{}", deletions_table(&list.items)),
    }
    if list.has_more {
        eprintln!("There are older entries; --limit shows more.");
    }
    if list.keep_seconds == 0 {
        eprintln!("warning: no history is recorded: undo.keep is 0s, or an upgrade has not been finalized");
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs `shoal undo`.
pub fn undo(flags: &UndoFlags) -> Result<ExitCode, Failure> {
    let report = client::run(async {
        let session = Session::open(&flags.client).await?;
        let request = UndoRequest {
            revision: flags.revision,
            dry_run: flags.dry_run,
            force: flags.force,
            allow_empty_volumes: flags.allow_empty_volumes,
            accept_data_loss: flags.accept_data_loss,
            ..identify(&session, &flags.object).await?
        };
        repeat_until_decided(&session, flags, request).await
    })?;
    let is_all_unchanged = report.objects.iter().all(|object| object.outcome != ObjectOutcome::Restored);
    for object in &report.objects {
        let is_shown = match object.outcome {
            ObjectOutcome::Restored => report.dry_run,
            ObjectOutcome::Unchanged => is_all_unchanged && report.objects.first() == Some(object),
            _ => true,
        };
        if is_shown {
            println!("{}", outcome_line(object, report.dry_run));
        }
    }
    report.fields.iter().for_each(|field| println!("{}", diff(field)));
    match report.state {
        UndoState::Failed if report.dry_run => Err(Failure::new("some objects cannot be restored")),
        UndoState::Failed => {
            Err(Failure::new("some objects were not restored; fix the cause and run the command again"))
        }
        UndoState::Waiting if !report.dry_run => Err(Failure::new("timed out; run the command again to continue")),
        UndoState::Done | UndoState::Waiting => Ok(ExitCode::SUCCESS),
    }
}

/// Prints each restored object once. In the returned report, all of those are `Restored`.
async fn repeat_until_decided(
    session: &Session,
    flags: &UndoFlags,
    mut request: UndoRequest,
) -> Result<UndoReport, Failure> {
    let deadline = Instant::now() + flags.timeout;
    let action = if flags.purge { "purge" } else { "revert" };
    let mut shown = BTreeSet::new();
    let mut awaited = BTreeSet::new();
    let mut last_wait = String::new();
    loop {
        let mut report: UndoReport = call(session, action, Some(&serde_json::to_value(&request)?)).await?;
        if flags.dry_run {
            return Ok(report);
        }
        for object in &mut report.objects {
            if object.outcome == ObjectOutcome::Waiting {
                awaited.insert(qualified(object));
            } else if object.outcome == ObjectOutcome::Unchanged
                && (awaited.contains(&qualified(object)) || shown.contains(&qualified(object)))
            {
                object.outcome = ObjectOutcome::Restored;
                object.message.clear();
            }
            if object.outcome == ObjectOutcome::Restored && shown.insert(qualified(object)) {
                println!("{}", outcome_line(object, false));
            }
        }
        if report.state != UndoState::Waiting || Instant::now() >= deadline {
            return Ok(report);
        }
        // The others wait for this one.
        let is_cause = |object: &&ObjectReport| {
            object.outcome == ObjectOutcome::Waiting && !object.message.starts_with("waiting for")
        };
        let wait = report.objects.iter().find(is_cause).map(|object| outcome_line(object, false));
        if let Some(wait) = wait.filter(|wait| *wait != last_wait) {
            eprintln!("{wait}");
            last_wait = wait;
        }
        request.revision = report.revision;
        sleep(POLL_INTERVAL).await;
    }
}

/// Resolves `KIND/NAME`.
async fn identify(session: &Session, object: &str) -> Result<UndoRequest, Failure> {
    let parts = object.split_once('/').filter(|(kind, name)| !kind.is_empty() && !name.is_empty());
    let (kind, name) = parts
        .ok_or_else(|| Failure::usage(format!("expected KIND/NAME, such as deployment/web, but got {object:?}")))?;
    let (resource, is_namespaced) = match resources::one(&resources::discover(session).await?, kind) {
        Ok(found) if found.group.is_empty() => (found.plural, found.namespaced),
        Ok(found) => (format!("{}.{}", found.plural, found.group), found.namespaced),
        Err(failure) if kind.contains('.') => {
            return Err(Failure::new(format!(
                "{}. If its CRD was deleted, undo that first: shoal undo crd/NAME",
                failure.message()
            )));
        }
        Err(failure) => return Err(failure),
    };
    let namespace = if is_namespaced { session.namespace.clone() } else { String::new() };
    Ok(UndoRequest { resource, namespace, name: name.to_owned(), ..UndoRequest::default() })
}

async fn call<T: DeserializeOwned>(session: &Session, action: &str, body: Option<&Value>) -> Result<T, Failure> {
    let method = if body.is_some() { Method::POST } else { Method::GET };
    let request = request(method, &format!("{PREFIX}{action}"), JSON, body.map(|body| (JSON, body)))?;
    match session.client.request(request).await {
        Err(kube::Error::Api(status))
            if status.code == 404 && status.message.contains("could not find the requested") =>
        {
            Err(Failure::new("the server runs an older release, which has no undo history"))
        }
        response => response.map_err(|error| session.explain(error)),
    }
}

fn describe(item: &HistoryItem) -> String {
    let verb = match (item.undo_of, item.verb.as_str()) {
        (Some(revision), _) => format!("revision {revision} undone"),
        (None, "create") => "created".to_owned(),
        (None, "update") => "updated".to_owned(),
        (None, _) => match item.cause.unwrap_or_default() {
            DeletionCause::Request => "deleted",
            DeletionCause::Namespace => "deleted with its namespace",
            DeletionCause::Definition => "deleted with its CRD",
            DeletionCause::Owner => "deleted with its owner",
        }
        .to_owned(),
    };
    let tool =
        if item.manager.is_empty() || item.undo_of.is_some() { String::new() } else { format!(" ({})", item.manager) };
    let heading = printable(&format!("revision {}  {}  {verb} by {}{tool}", item.revision, time(item), item.user));
    let more = item.has_more_fields.then(|| "  (more fields changed)".to_owned());
    [heading].into_iter().chain(item.fields.iter().map(diff)).chain(more).collect::<Vec<_>>().join("\n")
}

/// One field as a diff. Of two texts with several lines, the lines that start or end both are omitted.
fn diff(field: &EditedField) -> String {
    let lines = |value: &Option<Value>| match value {
        None => Vec::new(),
        Some(Value::String(text)) if !text.trim().is_empty() => text.split('\n').map(printable).collect(),
        Some(other) => vec![printable(&other.to_string())],
    };
    let mut before = lines(&field.before);
    let mut after = lines(&field.after);
    if before != after {
        let same_start = before.iter().zip(&after).take_while(|(old, new)| old == new).count();
        before.drain(..same_start);
        after.drain(..same_start);
        while before.last().is_some_and(|last| Some(last) == after.last()) {
            before.pop();
            after.pop();
        }
    }
    let removed = before.iter().map(|line| format!("    - {line}"));
    let added = after.iter().map(|line| format!("    + {line}"));
    [format!("  {}", printable(&field.path))].into_iter().chain(removed).chain(added).collect::<Vec<_>>().join("\n")
}

fn deletions_table(items: &[HistoryItem]) -> String {
    let row = |item: &HistoryItem| {
        let object = format!("{}/{}", item.resource, item.name);
        [time(item), item.namespace.clone(), object, item.revision.to_string(), item.user.clone()]
            .map(|cell| printable(&cell))
            .to_vec()
    };
    ObjectTable::plain(&["deleted", "namespace", "object", "revision", "user"], items.iter().map(row).collect())
        .render(false)
}

fn outcome_line(object: &ObjectReport, dry_run: bool) -> String {
    let outcome = match object.outcome {
        ObjectOutcome::Restored => "restored",
        ObjectOutcome::Reverted => "reverted",
        ObjectOutcome::Purged => "purged",
        ObjectOutcome::Unchanged => "unchanged",
        ObjectOutcome::Skipped => "skipped",
        ObjectOutcome::Waiting => "waiting",
        ObjectOutcome::Failed => "failed",
    };
    let dry_run = if dry_run { " (dry run)" } else { "" };
    let separator = if object.message.is_empty() { "" } else { ": " };
    printable(&format!("{} {outcome}{dry_run}{separator}{}", qualified(object), object.message))
}

fn qualified(object: &ObjectReport) -> String {
    let parts = [&object.resource, &object.namespace, &object.name];
    parts.into_iter().filter(|part| !part.is_empty()).map(String::as_str).collect::<Vec<_>>().join("/")
}

fn time(item: &HistoryItem) -> String {
    shoal_model::Timestamp::parse(&item.time).map_or_else(|| item.time.clone(), shoal_model::Timestamp::rfc3339)
}

/// Other users wrote these texts, so they must not control the terminal.
fn printable(text: &str) -> String {
    text.chars()
        .map(|character| if character.is_control() && character != '\t' { '\u{fffd}' } else { character })
        .collect()
}
