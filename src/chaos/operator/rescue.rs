//! Brings back the database of a lost machine from its automatic copy.

use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use tokio::time::sleep;

use super::history::RescueLoss;
use super::manifests::DATABASE;
use super::observe;
use super::plan::{LeaderKill, NodeChoice};
use super::site::{OperatedCluster, ensure, retry};
use crate::test_bed::program::bounded;
use crate::workloads::manifests::NAMESPACE;
use shoal_cli::client::resources::{items, text};
use shoal_cli::failure::Failure;
use shoal_model::{Timestamp, json_text};
use shoal_world::clock::{Clock as _, SystemClock};

const CLAIM: &str = "data-database-0";
/// The time in which the manual promises the first copy.
const FIRST_COPY: Duration = Duration::from_mins(10);
/// Each phase of the rescue of a small volume takes only milliseconds.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Waits until another machine has a copy of the database.
pub async fn await_copy(site: &OperatedCluster) -> Result<(), Failure> {
    let host = site.resolve(NodeChoice::Database).await?;
    let has_copy = async || {
        let copies = site.get("/shoal/v1/volumes/copies").await?;
        let is_elsewhere = |copy: &Value| text(copy, "/holder") != host.plot.name;
        ensure(copies.as_array().is_some_and(|all| all.iter().any(is_elsewhere)), "the database has no copy")
    };
    retry(FIRST_COPY, has_copy).await
}

/// Restores the claim on another machine, and waits until the database writes there.
pub async fn rescue(site: &mut OperatedCluster, kill: LeaderKill) -> Result<(), Failure> {
    let restore = ["volume", "restore", CLAIM, "-n", NAMESPACE, "-o", "json"];
    let plan = retry(site.settle, async || plan(site, &restore).await).await?;
    let (node, volume) = (text(&plan, "/source"), text(&plan, "/volume"));
    let refusal = site.shoal(&["volume", "rescue", "--node", &node, "--yes"]).await;
    let is_refused = refusal.is_err_and(|failure| failure.message().contains("host path"));
    ensure(is_refused, "`shoal volume rescue` did not refuse a pod with a host path")?;

    let copied = Timestamp(plan.pointer("/copy/time").and_then(Value::as_i64).unwrap_or_default());
    let from = site.now().saturating_sub(SystemClock.now().since(copied));
    site.history().rescues.push(RescueLoss { node, from, until: site.now() });
    let target = site.host(&text(&plan, "/target")).ok_or_else(|| Failure::new("the plan has no target"))?;
    let leader = site.resolve(NodeChoice::Leader).await?;
    let command = bounded(site.command(&[&restore[..], &["--yes"]].concat())?, site.settle);
    tokio::pin!(command);
    let volumes = target.plot.data.join("volumes");
    tokio::select! {
        biased;
        moment = await_moment(site, kill, &volumes, &volume) => {
            moment?;
            site.cluster.machine(leader.index)?.kill_node_process()?;
            site.log(&format!("  the node process of {} is killed and started again", leader.plot.name));
            site.cluster.machine(leader.index)?.start(None)?;
            command.await?
        }
        output = &mut command => output?,
    };
    observe::await_writers(site, &[DATABASE]).await?;
    observe::audit(site).await
}

/// Fails until the leader knows that the machine is down.
async fn plan(site: &OperatedCluster, restore: &[&str]) -> Result<Value, Failure> {
    let output = site.shoal(&[restore, &["--dry-run"]].concat()).await?;
    let report: Value = json_text::read(output.as_bytes())?;
    let is_possible = |one: &&Value| text(one, "/source") != text(one, "/target") && !text(one, "/copy/id").is_empty();
    let planned = items(&report, "items").iter().find(is_possible);
    planned.cloned().ok_or_else(|| Failure::new(format!("the volume cannot be rescued: {output}")))
}

/// Completes when the leader is to be killed. `volumes` is the target's directory.
async fn await_moment(site: &OperatedCluster, kill: LeaderKill, volumes: &Path, name: &str) -> Result<(), Failure> {
    let (staged, installed) = (volumes.join(".staging").join(name), volumes.join(name));
    let is_assigned = async || {
        let volume = site.get(&format!("/api/v1/persistentvolumes/{name}")).await?;
        let node = text(&volume, "/spec/csi/volumeAttributes/node");
        Ok::<_, Failure>(site.lost.iter().all(|host| host.plot.name != node))
    };
    loop {
        let has_come = match kill {
            LeaderKill::Never => std::future::pending().await,
            LeaderKill::Staged => staged.exists() || installed.exists(),
            LeaderKill::Installed => installed.exists(),
            LeaderKill::Assigned => installed.exists() && is_assigned().await?,
        };
        if has_come {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}
