//! `shoal backup schedule`: stores the secrets and the settings of scheduled backups to a repository.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;

use http::Method;
use serde_json::json;

use super::access::read_repository_flags;
use super::repository::open_for_backup;
use crate::arguments::backup::BackupFlags;
use crate::client::{JSON, Session};
use crate::config::{Assignment, change, check_assignment};
use crate::failure::Failure;
use shoal_archive::{RepositoryLocation, RepositorySecrets};
use shoal_plan::cluster::backups::REPOSITORY_SECRET;

const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";
const SETTING: &str = "backup.repository";

/// Nothing is stored unless the settings are valid and the repository opens.
pub(super) async fn start(flags: &BackupFlags, path: &Path) -> Result<ExitCode, Failure> {
    let (location, secrets) = read_repository_flags(path, flags.passphrase_file.as_deref(), &flags.s3)?;
    let is_directory = matches!(location, RepositoryLocation::Directory(_));
    // A bucket keeps its spelling, because the parsed form is printed without the region.
    let setting = if is_directory { std::path::absolute(path)? } else { path.to_owned() };
    let assignments: Vec<Assignment> = [
        (SETTING, Some(setting.display().to_string())),
        ("backup.every", flags.every.clone()),
        ("backup.keep", flags.keep.map(|keep| keep.to_string())),
    ]
    .into_iter()
    .filter_map(|(key, value)| Some((key.to_owned(), Some(value?))))
    .collect();
    assignments.iter().try_for_each(|(key, value)| check_assignment(key, value.as_deref()))?;
    let session = Session::open(&flags.client).await?;
    let opened = open_for_backup(&session, flags, location, secrets.clone()).await;
    opened.map_err(|failure| failure.context("nothing was scheduled"))?;
    store_secret(&session, secrets).await?;
    change(&flags.client, &assignments, false).await?;
    if is_directory {
        eprintln!("note: the leader writes to this directory on its own machine; mount the same storage on all voters");
    }
    eprintln!("note: keep a copy of the passphrase outside the cluster; `shoal status` shows the last backup");
    Ok(ExitCode::SUCCESS)
}

/// The Secret stays, because it may be the only copy of the passphrase.
pub(super) async fn stop(flags: &BackupFlags) -> Result<ExitCode, Failure> {
    // Unlike an unset value, an empty one also overrides the voters' files.
    change(&flags.client, &[(SETTING.to_owned(), Some(String::new()))], false).await?;
    eprintln!("note: the repository and the Secret kube-system/{REPOSITORY_SECRET} are kept");
    Ok(ExitCode::SUCCESS)
}

async fn store_secret(session: &Session, secrets: RepositorySecrets) -> Result<(), Failure> {
    let RepositorySecrets { passphrase, s3_credentials, s3_ca } = secrets;
    if s3_credentials.as_ref().is_some_and(|keys| keys.to_lowercase().contains("aws_session_token")) {
        eprintln!("warning: the S3 keys have a session token, so backups will fail when it expires");
    }
    let entries = [("passphrase", Some(passphrase)), ("s3-credentials", s3_credentials), ("ca.crt", s3_ca)];
    let entries: BTreeMap<_, _> = entries.into_iter().filter_map(|(key, value)| Some((key, value?))).collect();
    let metadata = json!({ "name": REPOSITORY_SECRET });
    let secret = json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": entries });
    let path = format!("{SECRETS}/{REPOSITORY_SECRET}");
    let (method, path) = match session.find(&path).await? {
        Some(_) => (Method::PUT, path.as_str()),
        None => (Method::POST, SECRETS),
    };
    session.write(method, path, JSON, &secret).await.map(drop)
}
