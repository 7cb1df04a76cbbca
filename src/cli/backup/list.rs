//! `shoal backup list`: the automatic backups of the replicas, and the scheduled ones from the cluster's record.

use std::process::ExitCode;

use serde::Deserialize as _;
use serde_json::json;

use super::progress::format_size;
use crate::arguments::backup::BackupFlags;
use crate::client::{JSON, Session};
use crate::failure::Failure;
use crate::get::table::ObjectTable;
use shoal_kube::json::at;
use shoal_plan::cluster::automatic_backups::ReplicaBackups;
use shoal_plan::cluster::backups::{BackupHistory, BackupRecord, CONFIG_MAP, KEY, MAX_FILES, REPOSITORY_CONFIG_MAP};
use shoal_world::clock::{Clock as _, SystemClock};

pub(super) async fn run(session: &Session, flags: &BackupFlags) -> Result<ExitCode, Failure> {
    let mut history = read_history(session, CONFIG_MAP).await?.unwrap_or_default();
    let automatic =
        Vec::<ReplicaBackups>::deserialize(at(&session.get("/shoal/v1/status", JSON).await?, "/automaticBackups"));
    let automatic = automatic.unwrap_or_default();
    let status = history.status(SystemClock.now()).unwrap_or_default();
    let repository = read_history(session, REPOSITORY_CONFIG_MAP).await?.unwrap_or_default();
    let repository_status = repository.status(SystemClock.now());
    let has_repository = repository.schedule.is_some();
    history.files.extend(repository.files);
    history.files.extend(automatic.iter().flat_map(|replica| replica.files.clone()));
    history.files.sort();
    if flags.output.is_some() {
        let list = json!({
            "items": history.files, "schedule": status.schedule, "lastSuccess": status.last_success,
            "lastFailure": status.last_failure, "failuresTotal": status.failures_total, "problem": status.problem,
            "repository": repository_status, "automatic": automatic,
        });
        std::println!("{}", serde_json::to_string_pretty(&list)?);
        return Ok(ExitCode::SUCCESS);
    }
    if history.files.is_empty() {
        eprintln!("no backups found");
    } else {
        let columns = ["TIME", "NODE", "SIZE", "ENCRYPTED", "PATH"];
        print!("{}", ObjectTable::plain(&columns, history.files.iter().map(row).collect()).render(false));
    }
    if history.files.len() >= MAX_FILES {
        eprintln!("note: only the newest {MAX_FILES} backups are listed");
    }
    if !has_repository {
        eprintln!("note: no schedule saves volume data; run `shoal backup schedule REPOSITORY`");
    }
    for BackupRecord { node, path, .. } in automatic.iter().filter_map(|replica| replica.former.as_ref()) {
        eprintln!("note: the last backup of the former cluster of node {node} is {path}");
    }
    let failed = automatic.iter().filter_map(ReplicaBackups::failure);
    for problem in status.problem.into_iter().chain(repository_status.and_then(|status| status.problem)).chain(failed) {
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
