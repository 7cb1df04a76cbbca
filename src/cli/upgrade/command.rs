//! The client of `shoal upgrade`. The leader executes the operation, so it continues if this process ends.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::FileExt as _;
use std::process::ExitCode;
use std::time::Duration;

use http::{Method, Request, header};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::binary::LocalBinary;
use super::folder::{FolderLocation, ReleaseFolder};
use super::{defaults, display};
use crate::arguments::cluster::UpgradeFlags;
use crate::arguments::duration::whole_seconds;
use crate::client::{self, JSON, Session};
use crate::failure::Failure;
use crate::settings::{Sources, data_directory};
use crate::up;
use shoal_actors::upgrade::directory::UpgradeDirectory;
use shoal_api::handlers::cluster_admin::upgrade::{DRY_RUN_SUFFIX, PATH, UpgradeDryRun, UpgradeOptions};
use shoal_api::handlers::image_upload::CHUNK_BYTES;
use shoal_procedure::upgrade::node::UpgradeStatus;
use shoal_procedure::upgrade::operation::{HealthGate, OfferedBinary, UpgradeOperation, UpgradePhase};
use shoal_store::level;

const POLL_INTERVAL: Duration = Duration::from_millis(400);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the API may be unavailable. The node that serves it restarts too, and may have to return.
const OUTAGE_TIMEOUT: Duration = Duration::from_mins(6);
/// How long a dry run waits for the nodes to fetch and verify the binary.
const DRY_RUN_TIMEOUT: Duration = Duration::from_mins(15);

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
    let folder = flags.file.as_deref().map(FolderLocation::parse).transpose()?.flatten();
    let binary = flags.file.as_deref().filter(|_| folder.is_none()).map(|path| {
        LocalBinary::open(path, flags)
            .map_err(|failure| failure.context(&format!("cannot upgrade to {}", path.display())))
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
        if flags.dry_run && !flags.rollback && fetch_status(&session).await?.feature_level < level::CLOSED_DEFAULTS {
            Box::pin(defaults::print_effects(&session)).await?;
        }
        let binaries: Vec<LocalBinary> = match &folder {
            Some(location) => Box::pin(fetch_binaries(&session, location, flags))
                .await
                .map_err(|failure| failure.context(&format!("cannot upgrade from {location}")))?,
            None => binary.into_iter().collect(),
        };
        for binary in &binaries {
            upload(&session, binary).await?;
        }
        let mut options = UpgradeOptions { gate, ..UpgradeOptions::default() };
        let path = match binaries.split_first() {
            Some((first, others)) => {
                options.size_bytes = Some(first.offered.size_bytes);
                options.signature.clone_from(&first.offered.signature);
                let others = others.iter().map(|other| (other.architecture.to_owned(), other.offered.clone()));
                options.other_architectures.extend(others);
                format!("{PATH}/binaries/{}/start", first.offered.sha256)
            }
            None if flags.rollback => format!("{PATH}/rollback"),
            None => format!("{PATH}/finalize"),
        };
        drop(binaries);
        if flags.dry_run {
            return dry_run(&session, &format!("{path}{DRY_RUN_SUFFIX}"), options).await;
        }
        let request = client::request(Method::POST, &path, JSON, Some((JSON, &json!(options))))?;
        let started: UpgradeOperation = serde_json::from_value(send(&session, request).await?)?;
        let (status, ended) = follow(&session, &started).await?;
        conclude(flags, &status, &ended)
    })
}

/// One binary for each architecture of the cluster, and at least one.
async fn fetch_binaries(
    session: &Session,
    location: &FolderLocation,
    flags: &UpgradeFlags,
) -> Result<Vec<LocalBinary>, Failure> {
    let folder = ReleaseFolder::open(location, flags).await?;
    let status = fetch_status(session).await?;
    let architectures = architectures(session, &status).await?;
    for node in &status.nodes {
        let Some(report) = &node.report else { continue };
        folder.check_not_older(&node.name, &report.running.version)?;
        if architectures.len() > 1 && report.architecture.is_empty() {
            return Err(Failure::new(format!(
                "node {} runs {}, which cannot upgrade several architectures; upgrade this cluster by hand",
                node.name, report.running.version
            )));
        }
    }
    folder.binaries(&architectures).await
}

/// The architectures of the members, each with the name of one node.
async fn architectures(session: &Session, status: &UpgradeStatus) -> Result<BTreeMap<String, String>, Failure> {
    let mut architectures = BTreeMap::new();
    let mut unreported = Vec::new();
    for node in &status.nodes {
        match node.report.as_ref().filter(|report| !report.architecture.is_empty()) {
            Some(report) => drop(architectures.insert(report.architecture.clone(), node.name.clone())),
            None => unreported.push(node.name.as_str()),
        }
    }
    // These nodes are restarting or down, or run release 0.2.0.
    if !unreported.is_empty() {
        let list = send(session, client::request(Method::GET, "/api/v1/nodes", JSON, None)?).await?;
        for node in list.get("items").and_then(Value::as_array).into_iter().flatten() {
            let [name, architecture] = ["/metadata/name", "/status/nodeInfo/architecture"]
                .map(|pointer| node.pointer(pointer).and_then(Value::as_str).unwrap_or_default());
            if unreported.contains(&name) && !architecture.is_empty() {
                architectures.insert(architecture.to_owned(), name.to_owned());
            }
        }
    }
    if architectures.is_empty() {
        return Err(Failure::new("no node has reported its architecture; see `shoal status`"));
    }
    Ok(architectures)
}

/// Sends the binary to the node that serves the API, unless the cluster does not need it.
async fn upload(session: &Session, binary: &LocalBinary) -> Result<(), Failure> {
    let OfferedBinary { sha256, size_bytes, .. } = binary.offered.clone();
    let status = fetch_status(session).await?;
    let mut reports = status.nodes.iter().filter_map(|node| node.report.as_ref());
    // The request to start either joins the running operation or is refused.
    if reports.any(|report| report.running.sha256 == sha256) || status.operation.is_some_and(|one| one.is_running()) {
        return Ok(());
    }
    eprintln!("uploading {} ({} MiB, SHA-256 {sha256})", binary.name, size_bytes.div_ceil(1 << 20));
    for offset in (0..size_bytes).step_by(CHUNK_BYTES) {
        let mut chunk = vec![0; (size_bytes - offset).min(CHUNK_BYTES as u64) as usize];
        binary.file.read_exact_at(&mut chunk, offset)?;
        let request = Request::post(format!("{PATH}/binaries/{sha256}/chunks/{offset}"));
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
    let mut finished = BTreeSet::new();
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
                    _ => display::progress(&status, started, &mut finished),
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
    let advice = display::advice(status, ended).map_or_default(|advice| format!("\n{advice}"));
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
