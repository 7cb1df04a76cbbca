//! `shoal volume rescue` and `shoal volume restore`. The leader restores automatic copies, so that goes on if the command
//! ends. Only this command has the passphrase of a repository, and transfers its data itself.

use std::sync::Arc;
use std::time::Duration;

use http::Method;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::arguments::volume::{RescueOptions, VolumeRestoreFlags};
use crate::backup::access::{ApiHosts, read_repository_flags};
use crate::backup::progress::describe_size;
use crate::client::{self, JSON, Session, escape};
use crate::failure::Failure;
use shoal_actors::cluster::backups::volumes::blocking;
use shoal_actors::cluster::volume_copies::rescue::{InstallOptions, install};
use shoal_archive::{BackupCoordinator, BackupManifest, BackupRepository, SavedVolume};
use shoal_kube::print::human_duration;
use shoal_model::Timestamp;
use shoal_plan::cluster::status::{QuorumContact, StatusReport, printable};
use shoal_plan::storage::rescue::{self, RescueReport, RescueRequest, RescueScope, RescueStep, RescuedVolume};
use shoal_world::clock::{Clock as _, SystemClock};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Long enough for an election.
const API_TIMEOUT: Duration = Duration::from_mins(1);
const NO_COPY: &str = "no node that is up has such an automatic copy; `shoal volume copies` lists what there is";

/// Runs `shoal volume rescue`.
pub(super) async fn rescue_node(session: &Session, node: &str, options: &RescueOptions) -> Result<(), Failure> {
    check_quorum(session, node).await?;
    let request = RescueRequest {
        scope: RescueScope::Node(node.to_owned()),
        copy: None,
        accept_data_loss: false,
        step: RescueStep::Plan,
    };
    restore_copies(session, request, options).await
}

/// Runs `shoal volume restore` for the PersistentVolume `name`.
pub(super) async fn restore(session: &Session, name: &str, flags: &VolumeRestoreFlags) -> Result<(), Failure> {
    let scope = RescueScope::Volume(name.to_owned());
    let request = RescueRequest {
        scope,
        copy: flags.copy.clone(),
        accept_data_loss: flags.accept_data_loss,
        step: RescueStep::Plan,
    };
    let Some(path) = &flags.source.repository else { return restore_copies(session, request, &flags.options).await };
    let (location, secrets) = read_repository_flags(path, flags.source.passphrase_file.as_deref(), &flags.source.s3)?;
    let open = move || {
        let repository = BackupRepository::open(&location, &secrets, false)?;
        Ok((repository.lease_for_reading(), repository.list()?, Arc::new(repository)))
    };
    let (lease, listing, repository) = blocking(open).await?;
    let hosts = ApiHosts::new(session);
    let coordinator = BackupCoordinator::new(&hosts, repository, lease);
    let result = Box::pin(restore_backup(session, &coordinator, &listing.backups, request, &flags.options)).await;
    coordinator.release().await;
    result
}

async fn restore_backup(
    session: &Session,
    coordinator: &BackupCoordinator<'_>,
    backups: &[BackupManifest],
    request: RescueRequest,
    options: &RescueOptions,
) -> Result<(), Failure> {
    let mut volume = send(session, &request).await?.volumes.pop().unwrap_or_default();
    let failed = |why: &str| Failure::new(format!("failed to restore {}: {why}", volume.label()));
    if let Some(why) = &volume.error {
        return Err(failed(why));
    }
    let found = choose(backups, request.copy.as_deref(), &volume);
    let (backup, version) = found.ok_or_else(|| failed("the repository has no such backup of it"))?;
    let time = Timestamp::parse(&version.time).unwrap_or_default();
    let line = describe(&volume, &format!("backup {backup}"), time, version.content.disk_bytes);
    if !confirm(&[line], std::slice::from_ref(&volume), options)? {
        return print_json(&[volume], options);
    }
    let object = session.get(&format!("/api/v1/persistentvolumes/{}", escape(&volume.volume)), JSON).await?;
    let step = |step| {
        let request = RescueRequest { step, ..request.clone() };
        async move { send(session, &request).await.map(drop).map_err(|failure| failure.message().to_owned()) }
    };
    let stop_pods = |is_first| step(RescueStep::StopPods { is_first });
    let installing = InstallOptions { accepts_loss: request.accept_data_loss, ..InstallOptions::default() };
    let installed = install(coordinator, (&volume, &object), version, installing, stop_pods).await;
    installed.map_err(|why| failed(&why))?;
    if volume.source != volume.target {
        let commit = RescueStep::Commit { source: volume.source.clone(), target: volume.target.clone() };
        step(commit).await.map_err(|why| failed(&why))?;
    }
    volume.is_restored = true;
    conclude(&[volume], options)
}

/// The newest version of the volume, or else of an earlier volume of its claim, and the ID of its backup.
fn choose<'a>(
    backups: &'a [BackupManifest],
    id: Option<&str>,
    volume: &RescuedVolume,
) -> Option<(&'a str, &'a SavedVolume)> {
    let selected = backups.iter().filter(|backup| id.is_none_or(|id| id == backup.id));
    let versions = selected.flat_map(|backup| backup.volumes.iter().map(|saved| (backup.id.as_str(), saved)));
    let own = versions
        .filter(|(_, saved)| saved.name == volume.volume || (!saved.claim.is_empty() && saved.claim == volume.claim));
    own.max_by_key(|(_, saved)| (saved.name == volume.volume, &saved.time))
}

async fn restore_copies(session: &Session, mut request: RescueRequest, options: &RescueOptions) -> Result<(), Failure> {
    let planned = send(session, &request).await?.volumes;
    let line = |volume: &RescuedVolume| match (&volume.error, &volume.copy) {
        (None, Some(copy)) => {
            describe(volume, &format!("the copy on node {}", copy.holder), copy.time, copy.disk_bytes)
        }
        (error, _) => {
            format!("{}: cannot be restored: {}", volume.label(), printable(error.as_deref().unwrap_or(NO_COPY)))
        }
    };
    let possible: Vec<_> = planned.iter().filter(|one| one.error.is_none() && one.copy.is_some()).cloned().collect();
    if !confirm(&planned.iter().map(line).collect::<Vec<_>>(), &possible, options)? {
        print_json(&planned, options)?;
        return if possible.len() < planned.len() {
            Err(Failure::new("not all volumes can be restored"))
        } else {
            Ok(())
        };
    }
    let mut from = None;
    // A copy that is made after the question must not take the place of the one that was shown.
    if let (RescueScope::Volume(_), [volume]) = (&request.scope, &*planned) {
        request.copy = volume.copy.as_ref().map(|copy| copy.id.clone()).or(request.copy);
        from = (volume.source != volume.target).then(|| volume.source.clone());
    }
    request.step = RescueStep::Run { id: format!("{}-{}", std::process::id(), SystemClock.now().0), from };
    loop {
        let mut report = send(session, &request).await?;
        if report.is_final {
            // A new leader does not report the volumes that the last one has finished.
            let is_new = |one: &&RescuedVolume| report.volumes.iter().all(|listed| listed.volume != one.volume);
            let earlier = possible.iter().filter(is_new).map(|one| RescuedVolume { is_restored: true, ..one.clone() });
            report.volumes.extend(earlier.collect::<Vec<_>>());
            return conclude(&report.volumes, options);
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn describe(volume: &RescuedVolume, origin: &str, time: Timestamp, bytes: u64) -> String {
    let age = human_duration(i64::try_from(SystemClock.now().since(time).as_secs()).unwrap_or(i64::MAX));
    let size = describe_size(bytes);
    let line = format!(
        "{}: {origin} is {age} old ({}, {size}); it goes to node {}",
        volume.label(),
        time.rfc3339(),
        volume.target
    );
    line + &volume.warning.as_ref().map_or_default(|why| format!(", but {}", printable(why)))
}

/// Shows the plan, and returns whether to carry it out.
fn confirm(lines: &[String], volumes: &[RescuedVolume], options: &RescueOptions) -> Result<bool, Failure> {
    lines.iter().for_each(|line| if options.output.is_some() { eprintln!("{line}") } else { println!("{line}") });
    let Some(first) = volumes.first().filter(|_| !options.dry_run) else { return Ok(!options.dry_run) };
    let effect = if first.source == first.target {
        "The pods of the volume are restarted, and its current data goes to the trash.".to_owned()
    } else {
        format!("Later writes stay only on the disk of node {}, and that machine must be switched off.", first.source)
    };
    if !options.confirmation.yes && !options.confirmation.is_needed() {
        return Err(Failure::new(format!("nothing was changed; pass --yes to go on. {effect}")));
    }
    options.confirmation.ask(&effect, &[]).map(|()| true)
}

fn conclude(volumes: &[RescuedVolume], options: &RescueOptions) -> Result<(), Failure> {
    print_json(volumes, options)?;
    let (restored, failed): (Vec<_>, Vec<_>) = volumes.iter().partition(|volume| volume.is_restored);
    for volume in restored.iter().filter(|_| options.output.is_none()) {
        println!("{} was restored on node {}", volume.label(), volume.target);
    }
    if volumes.is_empty() {
        eprintln!("The node has no local volumes.");
    }
    let cause = |volume: &&RescuedVolume| {
        format!("{}: {}", volume.label(), printable(volume.error.as_deref().unwrap_or(NO_COPY)))
    };
    let causes: Vec<_> = failed.iter().map(cause).collect();
    if causes.is_empty() { Ok(()) } else { Err(Failure::new(format!("failed to restore {}", causes.join("\n  and ")))) }
}

fn print_json(volumes: &[RescuedVolume], options: &RescueOptions) -> Result<(), Failure> {
    if options.output.is_some() {
        std::println!("{}", serde_json::to_string_pretty(&json!({ "items": volumes }))?);
    }
    Ok(())
}

/// Repeats the request while the cluster elects a leader, or the API's node restarts.
async fn send(session: &Session, request: &RescueRequest) -> Result<RescueReport, Failure> {
    let (body, deadline) = (serde_json::to_value(request)?, Instant::now() + API_TIMEOUT);
    loop {
        let error =
            match session.client.request(client::request(Method::POST, rescue::PATH, JSON, Some((JSON, &body)))?).await
            {
                Ok(report) => return Ok(report),
                Err(kube::Error::Api(refusal)) if refusal.code == 409 => {
                    return Err(Failure::new(printable(&refusal.message)));
                }
                Err(error) => error,
            };
        if Instant::now() >= deadline || matches!(&error, kube::Error::Api(refusal) if refusal.code < 500) {
            return Err(session.explain(error));
        }
        sleep(POLL_INTERVAL * 5).await;
    }
}

/// In a cluster of two nodes, the dead one may have been the only voter.
async fn check_quorum(session: &Session, node: &str) -> Result<(), Failure> {
    let status =
        session.client.request::<StatusReport>(client::request(Method::GET, "/shoal/v1/status", JSON, None)?).await;
    match status {
        Ok(report) if matches!(report.contact, QuorumContact::Lost { .. }) => {
            let down = report.quorum.voters_down().join(",");
            Err(Failure::new(format!("the cluster has no quorum{}", recovery_steps(node, &down))))
        }
        Err(kube::Error::Api(refusal)) if refusal.code < 500 => Err(session.explain(kube::Error::Api(refusal))),
        Err(error) => Err(with_recovery_steps(&session.explain(error), node)),
        Ok(_) => Ok(()),
    }
}

/// Extends the failure to reach the API.
pub(super) fn with_recovery_steps(failure: &Failure, node: &str) -> Failure {
    Failure::new(format!("{}{}", failure.message(), recovery_steps(node, node)))
}

fn recovery_steps(node: &str, given_up: &str) -> String {
    format!(
        "\nIf the quorum was lost with {given_up}, switch that off for good, and run on a remaining node:\n  \
         sudo shoal recover --given-up {given_up}\n  sudo shoal kubeconfig --output recovery.kubeconfig\n  \
         sudo {} --kubeconfig recovery.kubeconfig",
        rescue::command(node)
    )
}
