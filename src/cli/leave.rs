//! `shoal leave`: checks the quorum, drains a node and removes it from its cluster. The local node is reached through its
//! socket and then exits; another node is removed through the API, whether it still runs or not.

pub(crate) mod drain;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use self::drain::NodeDrain;
use super::arguments::membership::LeaveFlags;
use super::client::{self, Session};
use super::down::inventory::abbreviate;
use super::failure::Failure;
use super::started;
use super::status::endpoint::NodeEndpoint;
use shoal_plan::cluster::removal::{self, DrainProgress, DrainStep, RemovalRefusal, ReplicaLiveness};
use shoal_plan::cluster::status::RaftRole;

/// Written into the data directory of a node that left.
const MARK: &str = "left";
const IMAGE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the command.
pub fn run(flags: &LeaveFlags) -> Result<ExitCode, Failure> {
    match &flags.name {
        Some(name) => client::run(remove(flags, name))?,
        None => leave(flags)?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn remove(flags: &LeaveFlags, name: &str) -> Result<(), Failure> {
    drain_and_remove(&NodeEndpoint::Api(Session::open(&flags.client).await?), name, flags).await?;
    if flags.dry_run {
        return Ok(());
    }
    println!("node {name} was removed from the cluster; the other nodes now reject its certificate");
    Ok(())
}

fn leave(flags: &LeaveFlags) -> Result<(), Failure> {
    let data = flags.client.data.as_deref().map(|data| data.display().to_string());
    let settings = started::settings(flags.config.as_deref(), data.as_deref())?;
    client::run(drain_and_remove(&NodeEndpoint::Socket(settings.run.clone()), &settings.name, flags))?;
    if flags.dry_run {
        return Ok(());
    }
    println!(
        "node {} has left the cluster; to stop its remaining containers and delete its data and local volumes, run \
         `shoal down --data {} --purge` or `shoal uninstall`",
        settings.name,
        settings.data.display()
    );
    Ok(())
}

async fn drain_and_remove(endpoint: &NodeEndpoint, node: &str, flags: &LeaveFlags) -> Result<(), Failure> {
    let before = check(endpoint, node).await?;
    if let Some(before) = before.as_ref().filter(|_| !flags.force) {
        check_drain(before, node, flags)?;
    }
    let effects = effects(before.as_ref(), flags);
    if flags.dry_run {
        println!("node {node} would be permanently removed from the cluster:\n  - {}", effects.join("\n  - "));
        return Ok(());
    }
    flags.confirmation.ask(&format!("Node {node} will be permanently removed from the cluster:"), &effects)?;
    let Some(before) = before else {
        endpoint.remove(node).await?;
        eprintln!("warning: node {node} was not drained, because a node of an older release handled the request");
        return Ok(());
    };
    let moves_volumes = moves_volumes(&before, flags);
    if !moves_volumes {
        warn_of_volumes(&before, node);
    }
    warn_of_host_paths(&before, node);
    for snapshot in &before.volume_snapshots {
        eprintln!(
            "warning: the data of VolumeSnapshot {snapshot} stays on node {node}, and cannot be restored any more"
        );
    }
    if before.is_away {
        eprintln!(
            "warning: node {node} is not drained, because its node process does not respond. Its containers may still \
             be running, and its pods start elsewhere in 40 s: run `shoal down` on that machine now"
        );
    }
    if flags.force || !before.is_live {
        before.pushed_images.iter().for_each(|image| eprintln!("warning: pushed image {image} loses its last copy"));
        return endpoint.remove(node).await;
    }
    if !before.can_replace && !flags.options.no_replace && !before.remaining.is_empty() {
        eprintln!("warning: pods are evicted before they are replaced, because the cluster's upgrade is not finalized");
    }
    let replaces_pods = before.can_replace && !flags.options.no_replace;
    let drain = NodeDrain { endpoint, node, timeout: flags.timeout, replaces_pods, moves_volumes, is_removal: true };
    let removal = async {
        drain.run().await?;
        if moves_volumes {
            let after = endpoint.drain(node, DrainStep::Inspect).await.ok().flatten();
            warn_of_volumes(after.as_ref().unwrap_or(&before), node);
        }
        wait_for_copies(endpoint, node, &before, flags.timeout).await?;
        endpoint.remove(node).await
    };
    let removed = removal.await;
    if removed.is_err() && !before.was_cordoned {
        drain.uncordon().await;
    }
    removed
}

/// Waits until the leader's repair has copied the pushed images that only `node` has. Another node may have failed
/// during the drain, and left the last copy of a volume here.
async fn wait_for_copies(
    endpoint: &NodeEndpoint,
    node: &str,
    before: &DrainProgress,
    timeout: Duration,
) -> Result<(), Failure> {
    let deadline = Instant::now() + timeout;
    let mut reported = String::new();
    loop {
        // Unlike `Inspect`, every release that drains has this step.
        let obstacle = match endpoint.drain(node, DrainStep::Check).await {
            Ok(Some(progress)) if !progress.pushed_images.is_empty() => {
                format!(
                    "no other node has a verified copy of these pushed images yet: {}",
                    abbreviate(&progress.pushed_images)
                )
            }
            Ok(Some(progress)) if !progress.last_volume_copies.is_empty() => {
                format!("it has the last copy of these volumes: {}", abbreviate(&progress.last_volume_copies))
            }
            Ok(_) => return Ok(()),
            // The removal repeats the check of the quorum, and reports its failure at once.
            Err(_) if before.pushed_images.is_empty() && reported.is_empty() => return Ok(()),
            Err(failure) => failure.message().to_owned(),
        };
        if Instant::now() >= deadline {
            return Err(Failure::new(format!("node {node} is still a member: {obstacle}")));
        }
        if obstacle != reported {
            eprintln!("waiting: {obstacle}");
            reported = obstacle;
        }
        sleep(IMAGE_POLL_INTERVAL).await;
    }
}

/// Refuses a drain that cannot finish, and the loss of volumes on a node that may only be restarting.
fn check_drain(before: &DrainProgress, node: &str, flags: &LeaveFlags) -> Result<(), Failure> {
    let replaces_pods = before.can_replace && !flags.options.no_replace;
    let mut refusals = Vec::new();
    if !flags.options.skip_checks {
        refusals.extend(before.refusals(moves_volumes(before, flags), replaces_pods));
    }
    if before.is_away && !before.local_volumes.is_empty() {
        refusals.push(format!(
            "its node process does not respond and may be restarting; start it, so that these volumes can move: {}",
            abbreviate(&before.local_volumes)
        ));
    }
    if before.is_away && !before.single_writers.is_empty() {
        refusals.push(format!(
            "its node process does not respond, but its machine may still run these pods, which would then run twice; \
             start the node, or run `shoal down` on that machine: {}",
            abbreviate(&before.single_writers)
        ));
    }
    if !before.is_live && !before.pushed_images.is_empty() {
        refusals.push(format!(
            "it is down and has the last copy of these pushed images; start it, or push them again: {}",
            abbreviate(&before.pushed_images)
        ));
    }
    if !before.last_volume_copies.is_empty() {
        refusals.push(format!(
            "it has the last copy of these volumes; start their nodes, or run `shoal volume rescue` first: {}",
            abbreviate(&before.last_volume_copies)
        ));
    }
    if refusals.is_empty() {
        return Ok(());
    }
    Err(Failure::new(format!(
        "node {node} cannot leave; nothing was changed:\n  {}\n--force skips the drain, and gives up the local volumes \
         and the last copies of volumes and pushed images, and starts the node's pods elsewhere even if they still run",
        refusals.join("\n  ")
    )))
}

fn moves_volumes(before: &DrainProgress, flags: &LeaveFlags) -> bool {
    before.is_live && before.can_replace && !flags.force && !flags.options.keep_volumes
}

/// Warns of the data that no drain moves.
pub(crate) fn warn_of_host_paths(progress: &DrainProgress, node: &str) {
    for path in &progress.host_paths {
        eprintln!(
            "warning: the data in host path {path} stays on node {node}; on another node, the pod starts without it"
        );
    }
}

fn warn_of_volumes(progress: &DrainProgress, node: &str) {
    for volume in &progress.local_volumes {
        eprintln!(
            "warning: the only current copy of volume {volume} is on node {node}; it stays on that disk, and `shoal down --purge` \
             deletes it. Pods cannot use it any more, but `{}` brings back its automatic copy",
            shoal_plan::storage::rescue::command(node)
        );
    }
}

/// The consequences of the removal, for the prompt. `before` is `None` if an older release handles the request.
fn effects(before: Option<&DrainProgress>, flags: &LeaveFlags) -> Vec<String> {
    let mut effects =
        vec!["it loses its membership and any replica; to join again it needs `shoal down --reset`".to_owned()];
    let Some(before) = before else {
        effects.push("its pods are deleted without a drain, and its local volumes become unavailable".into());
        return effects;
    };
    if !before.remaining.is_empty() {
        let action = if flags.force || !before.is_live { "deleted without a drain" } else { "evicted" };
        effects.push(format!("these pods are {action}: {}", abbreviate(&before.remaining)));
    }
    if !before.bare.is_empty() {
        effects.push(format!("these pods have no controller and are not recreated: {}", abbreviate(&before.bare)));
    }
    let fate = if moves_volumes(before, flags) {
        "moves to another node; if it is static or ephemeral, it becomes unavailable instead"
    } else {
        "becomes unavailable; `shoal volume rescue` can bring back its last automatic copy"
    };
    effects.extend(before.local_volumes.iter().map(|volume| format!("local volume {volume} {fate}")));
    effects.extend(before.host_paths.iter().map(|path| format!("the data in host path {path} stays on the machine")));
    if !before.pushed_images.is_empty() {
        let fate = if flags.force { "lose their last copy" } else { "are first copied to another node" };
        effects.push(format!("these pushed images {fate}: {}", abbreviate(&before.pushed_images)));
    }
    if !before.last_volume_copies.is_empty() {
        effects.push(format!("these volumes lose their last copy: {}", abbreviate(&before.last_volume_copies)));
    }
    if !before.volume_snapshots.is_empty() {
        effects.push(format!("these VolumeSnapshots are lost: {}", abbreviate(&before.volume_snapshots)));
    }
    effects
}

/// Checks that the quorum survives the removal. `None` if the cluster cannot drain nodes yet.
async fn check(endpoint: &NodeEndpoint, node: &str) -> Result<Option<DrainProgress>, Failure> {
    let checked = endpoint.drain(node, DrainStep::Check).await;
    if matches!(checked, Ok(Some(_))) {
        return checked;
    }
    // An older leader does not check, and without a quorum there may be no leader to name the nodes that are down.
    let report = endpoint.status().await.map(|report| report.quorum.replicas).unwrap_or_default();
    let replicas = report.into_iter().map(|replica| ReplicaLiveness {
        votes: replica.standing != RaftRole::Learner,
        is_live: replica.reachable != Some(false),
        node: replica.node,
    });
    let replicas: Vec<_> = replicas.collect();
    match removal::check(node, &replicas) {
        Err(refusal)
            if !replicas.is_empty() && (checked.is_ok() || matches!(refusal, RemovalRefusal::NoQuorum { .. })) =>
        {
            Err(refusal.into())
        }
        _ => checked,
    }
}

/// Notes that the node with this data directory has left.
pub fn note(data: &Path) -> std::io::Result<()> {
    std::fs::write(data.join(MARK), b"")
}

/// Whether the node with this data directory has left its cluster.
pub fn has_left(data: &Path) -> bool {
    data.join(MARK).exists()
}

/// Refuses to start a node that has left: nobody would talk to it.
///
/// # Errors
/// Where it has.
pub fn refuse_after(data: &Path) -> Result<(), Failure> {
    if !has_left(data) {
        return Ok(());
    }
    Err(Failure::new(format!(
        "the node in {} has left its cluster; to join again, first run \
         `shoal down --data {} --reset`, which keeps its local volumes",
        data.display(),
        data.display()
    )))
}
