//! The operator's procedures, with the commands that the manual gives.

use std::fs::File;
use std::io::Write as _;
use std::time::Duration;

use serde_json::{Value, json};

use super::clients::ClientHost;
use super::history::NamedLoss;
use super::manifests::{FENCED, LEDGER};
use super::observe;
use super::plan::NodeChoice;
use super::site::{OperatedCluster, ensure, includes, retry};
use shoal_cli::client::resources::{items, text};
use shoal_cli::failure::Failure;
use shoal_model::json_text;

const BACKUP_FILE: &str = "cluster.backup";
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

pub async fn drain(site: &OperatedCluster, subject: NodeChoice) -> Result<(), Failure> {
    let host = site.resolve(subject).await?;
    run(site, &["drain", &host.plot.name]).await?;
    observe::services(site).await?;
    site.patch_node(&host, &json!({ "spec": { "unschedulable": null } })).await
}

pub async fn leave(site: &mut OperatedCluster, subject: NodeChoice) -> Result<(), Failure> {
    let host = site.resolve(subject).await?;
    site.removed.push(host.clone());
    run(site, &["leave", &host.plot.name]).await?;
    // With the old release in the cluster, the node need not learn of its removal.
    if site.old.is_empty() {
        observe::census(site, &site.hosts).await?;
    }
    observe::services(site).await
}

pub async fn force_leave(site: &mut OperatedCluster) -> Result<(), Failure> {
    site.removed.clone_from(&site.lost);
    for host in &site.removed {
        run(site, &["leave", &host.plot.name, "--force"]).await?;
    }
    Ok(())
}

/// Releases the pods of the lost machines, and waits until those without a local volume run elsewhere.
pub async fn release_pods(site: &OperatedCluster) -> Result<(), Failure> {
    for host in &site.lost {
        set_out_of_service(site, host, true).await?;
    }
    observe::await_writers(site, &[LEDGER, FENCED]).await
}

/// Adds or removes the taint, and keeps the node's other taints.
pub async fn set_out_of_service(site: &OperatedCluster, host: &ClientHost, is_set: bool) -> Result<(), Failure> {
    let path = format!("/api/v1/nodes/{}", host.plot.name);
    let update = async || {
        let node = site.get(&path).await?;
        let mut taints = items(node.get("spec").unwrap_or(&Value::Null), "taints").to_vec();
        taints.retain(|taint| text(taint, "/key") != OUT_OF_SERVICE);
        taints.extend(is_set.then(|| json!({ "key": OUT_OF_SERVICE, "value": "nodeshutdown", "effect": "NoExecute" })));
        let metadata = json!({ "resourceVersion": text(&node, "/metadata/resourceVersion") });
        site.patch(&path, &json!({ "metadata": metadata, "spec": { "taints": taints } })).await
    };
    retry(site.settle, update).await
}

/// Resets the removed machines and joins them under their old names.
pub async fn join(site: &mut OperatedCluster) -> Result<(), Failure> {
    for host in &site.removed {
        // The old release has no `--reset`, so the operator installs the new one first.
        site.cluster.machine(host.index)?.program.clone_from(&site.binary);
        site.old.remove(&host.index);
        site.log(&format!("  shoal down --reset on {}", host.plot.name));
        site.shoal_on(host, &["down", "--reset", "--yes"]).await?;
        site.cluster.machine(host.index)?.kill_node_process()?;
        end_exemption(site, host);
    }
    let (address, token) = (site.server()?.plot.at(), run(site, &["token", "create"]).await?);
    for host in std::mem::take(&mut site.removed) {
        site.cluster.machine(host.index)?.start(Some((&address, &token)))?;
    }
    Ok(())
}

pub fn end_exemption(site: &OperatedCluster, host: &ClientHost) {
    for period in site.history().exemptions.iter_mut().filter(|period| period.node == host.plot.name) {
        period.until = period.until.min(site.now());
    }
}

pub async fn recover(site: &mut OperatedCluster) -> Result<(), Failure> {
    site.is_given_up = true;
    let site = &*site;
    let names = site.lost.iter().map(|host| host.plot.name.as_str()).collect::<Vec<_>>().join(",");
    let at = site.now();
    // Only the replica with the newest log accepts the command.
    let attempt = async || {
        let mut refusals = String::new();
        for host in site.members() {
            match site.shoal_on(&host, &["recover", "--dry-run"]).await {
                Ok(_) => {
                    site.log(&format!("  shoal recover --given-up {names} on {}", host.plot.name));
                    let output = site.shoal_on(&host, &["recover", "--given-up", &names, "-o", "json"]).await;
                    return output.map(|output| (host, output));
                }
                Err(failure) => refusals.push_str(&format!("\n{}", failure.message())),
            }
        }
        Err(Failure::new(refusals))
    };
    let (host, output) = retry(site.settle, attempt).await?;
    let report: Value = json_text::read(output.as_bytes())?;
    let revision = report.get("revision").and_then(Value::as_u64);
    site.history().losses.extend(revision.map(|revision| NamedLoss::Recovery { at, revision }));
    let allowance = if site.old.contains(&host.index) { site.settle } else { Duration::ZERO };
    observe::statuses(site, &[host], allowance).await
}

pub async fn backup(site: &OperatedCluster) -> Result<(), Failure> {
    run(site, &["backup", BACKUP_FILE, "--plain"]).await.map(drop)
}

pub async fn restore(site: &OperatedCluster) -> Result<(), Failure> {
    run(site, &["restore", BACKUP_FILE, "--dry-run"]).await?;
    let output = run(site, &["restore", BACKUP_FILE, "-o", "json"]).await?;
    let report: Value = json_text::read(output.as_bytes())?;
    let deleted = items(&report, "items").iter().filter(|item| text(item, "/action") == "delete");
    site.history().losses.extend(deleted.map(|item| NamedLoss::Deletion(text(item, "/name"))));
    Ok(std::fs::remove_file(site.files.join(BACKUP_FILE))?)
}

pub async fn demote(site: &OperatedCluster, subject: NodeChoice) -> Result<(), Failure> {
    let host = site.resolve(subject).await?;
    set_role(site, &host, false).await
}

pub async fn promote(site: &OperatedCluster) -> Result<(), Failure> {
    for host in &site.hosts {
        set_role(site, host, true).await?;
    }
    Ok(())
}

async fn set_role(site: &OperatedCluster, host: &ClientHost, is_replica: bool) -> Result<(), Failure> {
    let label = (!is_replica).then_some("false");
    site.patch_node(host, &json!({ "metadata": { "labels": { "shoal.dev/control": label } } })).await?;
    let has_role = async || {
        let replicas = site.replicas(&["leader", "voter", "learner"]).await?;
        ensure(includes(&replicas, &host.plot.name) == is_replica, &format!("{} keeps its role", host.plot.name))
    };
    retry(site.settle, has_role).await
}

pub async fn upgrade(site: &mut OperatedCluster) -> Result<(), Failure> {
    let file = site.files.join("shoal");
    std::fs::copy(&site.binary, &file)?;
    // With another checksum, the nodes that already run this version restart too.
    File::options().append(true).open(&file)?.write_all(b"\n")?;
    run(site, &["upgrade", "./shoal", "--settle", "1s"]).await?;
    site.old.clear();
    run(site, &["upgrade", "--finalize"]).await.map(drop)
}

/// Repeats a command that fails, for example because of an election. Each failure is printed.
async fn run(site: &OperatedCluster, arguments: &[&str]) -> Result<String, Failure> {
    retry(site.settle, async || site.shoal(arguments).await).await
}
