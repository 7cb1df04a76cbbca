//! `shoal drain`: empties a node for maintenance. The node stays a member, and stays cordoned if the drain succeeds.

use std::process::ExitCode;

use crate::arguments::membership::DrainFlags;
use crate::client::{self, Session};
use crate::down::inventory::abbreviate;
use crate::failure::Failure;
use crate::leave::drain::{DrainEnd, NodeDrain};
use crate::status::endpoint::NodeEndpoint;
use shoal_plan::cluster::removal::{DrainProgress, DrainStep};

/// Runs the command.
pub fn run(flags: &DrainFlags) -> Result<ExitCode, Failure> {
    client::run(drain(flags))?;
    Ok(ExitCode::SUCCESS)
}

async fn drain(flags: &DrainFlags) -> Result<(), Failure> {
    let node = flags.name.as_str();
    let session = Session::open(&flags.client).await?;
    session.get(&format!("/api/v1/nodes/{}", client::escape(node)), client::JSON).await?;
    let endpoint = NodeEndpoint::Api(session);
    let before = inspect(&endpoint, node).await?;
    if flags.dry_run {
        preview(&before, flags).iter().for_each(|line| println!("{line}"));
        return check(&before, flags);
    }
    check(&before, flags)?;
    crate::leave::warn_of_host_paths(&before, node);
    let drain = NodeDrain {
        endpoint: &endpoint,
        node,
        timeout: flags.timeout,
        replaces_pods: !flags.options.no_replace,
        moves_volumes: !flags.options.keep_volumes,
        is_removal: false,
    };
    let end = drain.run().await;
    if end.is_err() && !before.was_cordoned {
        drain.uncordon().await;
    }
    if end? == DrainEnd::NodeLost {
        return Err(Failure::new(format!("node {node} was declared dead during the drain; it stays cordoned")));
    }
    let after = inspect(&endpoint, node).await.unwrap_or_default();
    for pod in &after.remaining {
        eprintln!("warning: pod {pod} was created after the cordon, ignores it, and runs on node {node}");
    }
    for volume in &after.local_volumes {
        eprintln!("warning: volume {volume} stays on node {node}; its pods cannot run until the node is uncordoned");
    }
    println!("node {node} is drained and cordoned; `kubectl uncordon {node}` returns it to service");
    Ok(())
}

async fn inspect(endpoint: &NodeEndpoint, node: &str) -> Result<DrainProgress, Failure> {
    const OLDER: &str = "a node of an older release handled the request; finish the upgrade, or use `kubectl drain`";
    match endpoint.drain(node, DrainStep::Inspect).await {
        Ok(Some(progress)) => Ok(progress),
        Err(failure) if !failure.message().contains("unknown variant") => Err(failure),
        _ => Err(Failure::new(format!("failed to drain node {node}: {OLDER}"))),
    }
}

/// Refuses a drain that cannot work, or that loses something without the flag that `kubectl drain` requires too.
fn check(before: &DrainProgress, flags: &DrainFlags) -> Result<(), Failure> {
    let mut refusals = Vec::new();
    if !before.is_live {
        refusals.push("its node process does not respond; start it, or remove the node with `shoal leave`".to_owned());
    }
    if !before.can_replace && !flags.options.no_replace {
        let remedy = "finalize the upgrade, or use --no-replace";
        refusals.push(format!("pods cannot be replaced first at the cluster's feature level; {remedy}"));
    }
    if !before.bare.is_empty() && !flags.force {
        let pods = abbreviate(&before.bare);
        refusals.push(format!("these pods have no controller and would not be recreated (use --force): {pods}"));
    }
    if !before.empty_dirs.is_empty() && !flags.delete_emptydir_data {
        let pods = abbreviate(&before.empty_dirs);
        refusals.push(format!("these pods would lose their emptyDir data (use --delete-emptydir-data): {pods}"));
    }
    if !flags.options.skip_checks {
        refusals.extend(before.refusals(!flags.options.keep_volumes, !flags.options.no_replace));
    }
    if refusals.is_empty() {
        return Ok(());
    }
    Err(Failure::new(format!("cannot drain node {}; nothing was changed:\n  {}", flags.name, refusals.join("\n  "))))
}

fn preview(before: &DrainProgress, flags: &DrainFlags) -> Vec<String> {
    let action = if flags.options.keep_volumes {
        "would stay"
    } else {
        "would move with its pods, unless it is static or ephemeral"
    };
    let is_refused = |volume: &str| !flags.options.keep_volumes && before.obstacles.volumes.contains_key(volume);
    let volumes = before
        .local_volumes
        .iter()
        .filter(|volume| !is_refused(volume))
        .map(|volume| format!("volume {volume} {action}"));
    let pods = before.remaining.iter().map(|pod| match before.unreplaced.get(pod) {
        _ if before.bare.contains(pod) => format!("pod {pod} would be evicted and not recreated"),
        _ if flags.options.no_replace => format!("pod {pod} would be evicted"),
        Some(why) => format!("pod {pod} would stop before it is replaced: {why}"),
        None => format!("pod {pod} would be replaced and then evicted"),
    });
    let paths = before.host_paths.iter().map(|path| format!("the data in host path {path} would stay"));
    volumes.chain(paths).chain(pods).collect()
}
