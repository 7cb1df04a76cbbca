//! `shoal backup list`: the scheduled backups on all nodes, from the cluster's record.

use std::process::ExitCode;

use serde_json::json;

use super::progress::format_size;
use crate::arguments::backup::BackupFlags;
use crate::client::Session;
use crate::failure::Failure;
use crate::get::table::ObjectTable;
use shoal_kube::json::at;
use shoal_plan::cluster::backups::{BackupHistory, BackupRecord, CONFIG_MAP, KEY, MAX_FILES, REPOSITORY_CONFIG_MAP};
use shoal_world::clock::{Clock as _, SystemClock};

pub(super) async fn run(session: &Session, flags: &BackupFlags) -> Result<ExitCode, Failure> {
    let files = read_history(session, CONFIG_MAP).await?;
    if files.is_none() && session.find("/shoal/v1/status").await?.is_none() {
        return Err(Failure::new(
            "failed to list backups: the server runs an older release, which does not record them; upgrade it, or \
             look in backup.directory on each voter",
        ));
    }
    let mut history = files.unwrap_or_default();
    let status = history.status(SystemClock.now()).unwrap_or_default();
    let repository = read_history(session, REPOSITORY_CONFIG_MAP).await?.unwrap_or_default();
    let repository_status = repository.status(SystemClock.now());
    let is_scheduled = history.schedule.is_some() || repository.schedule.is_some();
    history.files.extend(repository.files);
    history.files.sort();
    if flags.output.is_some() {
        let list = json!({
            "items": history.files, "schedule": status.schedule, "lastSuccess": status.last_success,
            "lastFailure": status.last_failure, "failuresTotal": status.failures_total, "problem": status.problem,
            "repository": repository_status,
        });
        std::println!("{}", serde_json::to_string_pretty(&list)?);
        return Ok(ExitCode::SUCCESS);
    }
    if history.files.is_empty() {
        let advice = if is_scheduled {
            ""
        } else {
            "; set backup.repository, or backup.directory for only the objects, to schedule them"
        };
        eprintln!("no scheduled backups found{advice}");
    } else {
        let columns = ["TIME", "NODE", "SIZE", "ENCRYPTED", "PATH"];
        print!("{}", ObjectTable::plain(&columns, history.files.iter().map(row).collect()).render(false));
    }
    if history.files.len() >= MAX_FILES {
        eprintln!("note: only the newest {MAX_FILES} backups are listed");
    }
    for problem in status.problem.into_iter().chain(repository_status.and_then(|status| status.problem)) {
        eprintln!("warning: {problem}");
    }
    Ok(ExitCode::SUCCESS)
}

async fn read_history(session: &Session, name: &str) -> Result<Option<BackupHistory>, Failure> {
    let record = session.find(&format!("/api/v1/namespaces/kube-system/configmaps/{name}")).await?;
    Ok(record.map(|record| BackupHistory::parse(at(&record, "/data").get(KEY).and_then(|text| text.as_str()))))
}

fn row(file: &BackupRecord) -> Vec<String> {
    let encrypted = if file.encrypted { "yes" } else { "no" };
    vec![file.time.clone(), file.node.clone(), format_size(file.size_bytes), encrypted.to_owned(), file.path.clone()]
}
