//! The client of `shoal upgrade`. The leader executes the operation, so it continues if this process ends.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use http::{Method, Request, header};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::display;
use crate::arguments::cluster::UpgradeFlags;
use crate::arguments::duration::whole_seconds;
use crate::client::{self, JSON, Session};
use crate::failure::Failure;
use crate::settings::{Sources, data_directory};
use crate::up;
use shoal_actors::upgrade::directory::UpgradeDirectory;
use shoal_actors::upgrade::verify;
use shoal_api::handlers::cluster_admin::upgrade::{DRY_RUN_SUFFIX, PATH, UpgradeDryRun, UpgradeOptions};
use shoal_api::handlers::image_upload::CHUNK_BYTES;
use shoal_procedure::upgrade::node::UpgradeStatus;
use shoal_procedure::upgrade::operation::{
    Checksum, HealthGate, MAX_BINARY_BYTES, MAX_SIGNATURE_BYTES, UpgradeOperation, UpgradePhase,
};

const POLL_INTERVAL: Duration = Duration::from_millis(400);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the API may be unavailable. The node that serves it restarts too, and may have to return.
const OUTAGE_TIMEOUT: Duration = Duration::from_mins(6);
/// How long a dry run waits for the nodes to fetch and verify the binary.
const DRY_RUN_TIMEOUT: Duration = Duration::from_mins(15);

/// A binary that has passed the client's checks.
struct LocalBinary {
    path: PathBuf,
    sha256: Checksum,
    size_bytes: u64,
    signature: Option<String>,
}

/// Runs the command.
pub fn run(flags: &UpgradeFlags) -> Result<ExitCode, Failure> {
    if flags.local {
        return roll_back_locally(flags);
    }
    let gate = HealthGate {
        settle_seconds: whole_seconds(flags.settle),
        timeout_seconds: whole_seconds(flags.health_timeout),
    };
    gate.validate().map_err(Failure::usage)?;
    let binary = flags.file.as_deref().map(|path| {
        inspect(path, flags).map_err(|failure| failure.context(&format!("cannot upgrade to {}", path.display())))
    });
    let binary = binary.transpose()?;
    client::run(async {
        let session = Session::open(&flags.client).await?;
        if flags.status {
            let status = fetch_status(&session).await?;
            if flags.output.is_json() {
                std::println!("{:#}", json!(status));
            } else {
                print!("{}", display::status(&status));
            }
            return Ok(ExitCode::SUCCESS);
        }
        let mut options = UpgradeOptions { gate, ..UpgradeOptions::default() };
        let path = match binary {
            Some(binary) => {
                upload(&session, &binary).await?;
                options.size_bytes = Some(binary.size_bytes);
                options.signature = binary.signature;
                format!("{PATH}/binaries/{}/start", binary.sha256)
            }
            None if flags.rollback => format!("{PATH}/rollback"),
            None => format!("{PATH}/finalize"),
        };
        if flags.dry_run {
            return dry_run(&session, &format!("{path}{DRY_RUN_SUFFIX}"), options).await;
        }
        let request = client::request(Method::POST, &path, JSON, Some((JSON, &json!(options))))?;
        let started: UpgradeOperation = serde_json::from_value(send(&session, request).await?)?;
        let (status, ended) = follow(&session, &started).await?;
        conclude(flags, &status, &ended)
    })
}

fn inspect(path: &Path, flags: &UpgradeFlags) -> Result<LocalBinary, Failure> {
    let file = std::fs::metadata(path)?;
    if !file.is_file() || file.len() > MAX_BINARY_BYTES {
        return Err(Failure::new(format!("expected a regular file of at most {} MiB", MAX_BINARY_BYTES >> 20)));
    }
    verify::architecture(path)?;
    let sha256 = verify::checksum(path)?;
    if let Some(expected) = flags.sha256.as_ref().filter(|expected| **expected != sha256) {
        return Err(Failure::new(format!("its SHA-256 checksum is {sha256}, not {expected}")));
    }
    let beside = Some(path.with_added_extension("minisig")).filter(|beside| beside.exists());
    let signature = flags.signature.clone().or(beside).map(|path| {
        read_signature(&path).map_err(|failure| failure.context(&format!("cannot read {}", path.display())))
    });
    Ok(LocalBinary { path: path.to_owned(), sha256, size_bytes: file.len(), signature: signature.transpose()? })
}

fn read_signature(path: &Path) -> Result<String, Failure> {
    let file = std::fs::metadata(path)?;
    if !file.is_file() || file.len() > MAX_SIGNATURE_BYTES as u64 {
        return Err(Failure::new("it is not a minisign signature"));
    }
    Ok(std::fs::read_to_string(path)?)
}

/// Sends the binary to the node that serves the API, unless the cluster does not need it.
async fn upload(session: &Session, binary: &LocalBinary) -> Result<(), Failure> {
    let status = fetch_status(session).await?;
    let mut reports = status.nodes.iter().filter_map(|node| node.report.as_ref());
    // The request to start either joins the running operation or is refused.
    if reports.any(|report| report.running.sha256 == binary.sha256)
        || status.operation.is_some_and(|one| one.is_running())
    {
        return Ok(());
    }
    eprintln!(
        "uploading {} ({} MiB, SHA-256 {})",
        binary.path.display(),
        binary.size_bytes.div_ceil(1 << 20),
        binary.sha256
    );
    let file = File::open(&binary.path)?;
    for offset in (0..binary.size_bytes).step_by(CHUNK_BYTES) {
        let mut chunk = vec![0; (binary.size_bytes - offset).min(CHUNK_BYTES as u64) as usize];
        file.read_exact_at(&mut chunk, offset)?;
        let request = Request::post(format!("{PATH}/binaries/{}/chunks/{offset}", binary.sha256));
        let request = request.header(header::CONTENT_TYPE, "application/octet-stream").body(chunk)?;
        send(session, request)
            .await
            .map_err(|failure| failure.context("the upload failed, and no node was changed"))?;
    }
    Ok(())
}

/// Repeats the request until every node has passed the checks.
async fn dry_run(session: &Session, path: &str, mut options: UpgradeOptions) -> Result<ExitCode, Failure> {
    let deadline = Instant::now() + DRY_RUN_TIMEOUT;
    let mut shown = String::new();
    loop {
        let request = client::request(Method::POST, path, JSON, Some((JSON, &json!(options))))?;
        let progress: UpgradeDryRun = serde_json::from_value(send(session, request).await?)?;
        let Some(reason) = progress.waiting_for else {
            println!("all checks passed; nothing was started (dry run)");
            return Ok(ExitCode::SUCCESS);
        };
        if Instant::now() >= deadline {
            return Err(Failure::new(format!("the dry run timed out: {reason}")));
        }
        if reason != shown {
            eprintln!("{reason}");
            shown = reason;
        }
        options.dry_run_id = Some(progress.id);
        sleep(POLL_INTERVAL).await;
    }
}

/// Prints the progress until the operation has ended.
async fn follow(session: &Session, started: &UpgradeOperation) -> Result<(UpgradeStatus, UpgradeOperation), Failure> {
    let name = started.goal.name();
    eprintln!("the {name} has started, and continues if you interrupt this command");
    let mut responded = Instant::now();
    let mut shown = String::new();
    loop {
        sleep(POLL_INTERVAL).await;
        let line = match fetch_status(session).await {
            Ok(status) => {
                responded = Instant::now();
                match status.operation.clone() {
                    Some(latest) if latest.id > started.id => {
                        return Err(Failure::new(format!(
                            "{} has started a {} instead",
                            latest.user,
                            latest.goal.name()
                        )));
                    }
                    Some(latest) if latest.id == started.id && !latest.is_running() => return Ok((status, latest)),
                    _ => display::progress(&status, started),
                }
            }
            Err(failure) if responded.elapsed() > OUTAGE_TIMEOUT => {
                return Err(failure.context(&format!("lost track of the {name}; see `shoal upgrade --status`")));
            }
            Err(_) => format!("waiting for the API at {}", session.url()),
        };
        if line != shown {
            eprintln!("{line}");
            shown = line;
        }
    }
}

fn conclude(flags: &UpgradeFlags, status: &UpgradeStatus, ended: &UpgradeOperation) -> Result<ExitCode, Failure> {
    let name = ended.goal.name();
    let advice = display::advice(status, ended).map(|advice| format!("\n{advice}")).unwrap_or_default();
    if flags.output.is_json() {
        std::println!("{:#}", json!(status));
    }
    if ended.phase == UpgradePhase::Stopped {
        return Err(Failure::new(format!("the {name} stopped: {}{advice}", ended.message)));
    }
    if !flags.output.is_json() {
        println!("the {name} is complete: {}{advice}", ended.message);
    }
    Ok(ExitCode::SUCCESS)
}

async fn fetch_status(session: &Session) -> Result<UpgradeStatus, Failure> {
    Ok(serde_json::from_value(send(session, client::request(Method::GET, PATH, JSON, None)?).await?)?)
}

async fn send(session: &Session, request: Request<Vec<u8>>) -> Result<Value, Failure> {
    let is_dry_run = request.uri().path().ends_with(DRY_RUN_SUFFIX);
    let response = timeout(REQUEST_TIMEOUT, session.client.request(request)).await;
    match response.map_err(|_| Failure::new(format!("the API at {} does not respond", session.url())))? {
        Ok(value) => Ok(value),
        Err(kube::Error::Api(status)) if status.code == 404 && is_dry_run => Err(Failure::new(format!(
            "the API at {} runs a release without `shoal upgrade --dry-run`; nothing was started",
            session.url()
        ))),
        Err(kube::Error::Api(status)) if status.code == 404 => Err(Failure::new(format!(
            "the API at {} runs a release without `shoal upgrade`; upgrade that cluster by hand",
            session.url()
        ))),
        Err(kube::Error::Api(status)) if status.code == 409 => Err(Failure::new(status.message)),
        Err(error) => Err(session.explain(error)),
    }
}

fn roll_back_locally(flags: &UpgradeFlags) -> Result<ExitCode, Failure> {
    let data = flags.client.data.iter().map(|data| ("data".to_owned(), data.display().to_string()));
    let sources = Sources { file: None, environment: up::environment(), flags: data.collect() };
    let directory = UpgradeDirectory::new(&data_directory(&sources));
    let unreadable = |error| Failure::from(error).context(&format!("cannot read {}", directory.path().display()));
    let selection = directory.selected().map_err(unreadable)?;
    let Some((previous, selection)) = selection.and_then(|one| Some((one.previous.clone()?, one))) else {
        return Err(Failure::new(
            "this node has no previous binary: it was not upgraded, or the upgrade was finalized",
        ));
    };
    let reverted = directory.revert(&selection, previous, "was rolled back with --local")?;
    println!("the node will run {}; restart the node process, as with `systemctl restart shoal`", reverted.current);
    Ok(ExitCode::SUCCESS)
}
