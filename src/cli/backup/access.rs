//! How the backup commands reach a repository and the nodes of a cluster.

use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use http::{Method, Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::Value;

use super::progress::{PhaseProgress, describe_size};
use crate::actors::QUORUM;
use crate::arguments::bucket::S3Flags;
use crate::client::{JSON, Session, escape};
use crate::failure::Failure;
use shoal_actors::cluster::backups::volumes::live_node;
use shoal_api::handlers::volume_job;
use shoal_archive::{JobStream, RepositoryLocation, RepositorySecrets, VolumeHosts};

/// Longer than the server waits for the node.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The variables that stand in for `--s3-credentials-file`.
const KEY_VARIABLES: [&str; 3] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];

/// Reaches the nodes through the API, and shows their progress.
pub(crate) struct ApiHosts<'a> {
    session: &'a Session,
    /// With the bytes that were processed so far.
    progress: Mutex<(PhaseProgress, u64)>,
}

/// Whether `path` names a repository instead of a backup file.
pub(super) fn is_repository(path: &Path) -> bool {
    path.is_dir() || is_bucket(path)
}

pub(super) fn is_bucket(path: &Path) -> bool {
    path.to_str().is_some_and(|text| text.starts_with("s3:") && text.contains("//"))
}

/// Parses a repository's location and reads its secrets. From then on, the command prints the repository's warnings.
pub(crate) fn read_repository_flags(
    location: &Path,
    passphrase_file: Option<&Path>,
    s3: &S3Flags,
) -> Result<(RepositoryLocation, RepositorySecrets), Failure> {
    let text = location.to_str().ok_or_else(|| Failure::usage("the repository's path is not UTF-8"))?;
    let location = RepositoryLocation::parse(text).map_err(|error| Failure::usage(error.to_string()))?;
    let missing = || Failure::usage("a repository is always encrypted with a passphrase; pass --passphrase-file");
    let read = |file: &Path| {
        shoal_world::text_file::read(file).map_err(|error| Failure::from(error).context(&file.display().to_string()))
    };
    let mut secrets = RepositorySecrets {
        passphrase: read(passphrase_file.ok_or_else(missing)?)?,
        s3_credentials: s3.s3_credentials_file.as_deref().map(read).transpose()?,
        s3_ca: s3.s3_ca_file.as_deref().map(read).transpose()?,
    };
    if matches!(location, RepositoryLocation::S3(_)) && secrets.s3_credentials.is_none() {
        let line = |name: &&str| std::env::var(name).ok().map(|value| format!("{name}={value}\n"));
        let lines: String = KEY_VARIABLES.iter().filter_map(line).collect();
        if lines.is_empty() {
            return Err(Failure::usage(
                "pass --s3-credentials-file, or set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            ));
        }
        secrets.s3_credentials = Some(lines);
    }
    crate::logging::show_repository_warnings();
    Ok((location, secrets))
}

impl<'a> ApiHosts<'a> {
    pub(crate) fn new(session: &'a Session) -> Self {
        Self { session, progress: Mutex::new((PhaseProgress::start(), 0)) }
    }

    /// Erases the progress line, so that other text can be printed.
    pub(super) fn erase_progress(&self) {
        self.progress.lock().0 = PhaseProgress::start();
    }

    async fn upgrade(&self, node: &str) -> Result<Box<dyn JobStream>, Failure> {
        let request = Request::builder().method(Method::POST).uri(volume_job::path(&escape(node)));
        let request = request.header(header::CONNECTION, "Upgrade").header(header::UPGRADE, volume_job::PROTOCOL);
        let response = self.session.client.send(request.body(kube::client::Body::empty())?).await;
        let response = response.map_err(|error| self.session.explain(error))?;
        match response.status() {
            StatusCode::SWITCHING_PROTOCOLS => Ok(Box::new(TokioIo::new(hyper::upgrade::on(response).await?))),
            StatusCode::NOT_FOUND => {
                Err(Failure::new("the server runs an older release, which cannot transfer volumes"))
            }
            code => {
                let status: Value =
                    serde_json::from_slice(&response.into_body().collect_bytes().await?).unwrap_or_default();
                Err(Failure::new(
                    status.get("message").and_then(Value::as_str).map_or_else(|| code.to_string(), str::to_owned),
                ))
            }
        }
    }
}

#[async_trait]
impl VolumeHosts for ApiHosts<'_> {
    async fn connect(&self, node: &str) -> Result<Box<dyn JobStream>, String> {
        let upgraded = tokio::time::timeout(CONNECT_TIMEOUT, self.upgrade(node)).await;
        upgraded.map_err(|_| "the API did not respond")?.map_err(|failure| failure.message().to_owned())
    }

    async fn locate(&self, volume: &str) -> Result<Option<String>, String> {
        let found = self.session.find(&format!("/api/v1/persistentvolumes/{}", escape(volume))).await;
        Ok(found.map_err(|failure| failure.message().to_owned())?.as_ref().and_then(live_node))
    }

    async fn image_node(&self) -> Result<String, String> {
        let quorum = self.session.get(QUORUM, JSON).await.map_err(|failure| failure.message().to_owned())?;
        Ok(quorum.get("leader").and_then(Value::as_str).ok_or("the cluster has no leader")?.to_owned())
    }

    fn report_progress(&self, bytes: u64) {
        let (progress, total) = &mut *self.progress.lock();
        *total = total.saturating_add(bytes);
        progress.show(|| format!("processed {} of volume data", describe_size(*total)));
    }
}
