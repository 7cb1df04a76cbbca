//! Loses machines and brings them back.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::actions;
use super::clients::ClientHost;
use super::history::Exemption;
use super::manifests::FENCED;
use super::observe;
use super::plan::{BootNetwork, NodeChoice};
use super::site::{OperatedCluster, VOTERS, ensure, includes, is_out, retry};
use crate::test_bed::disk::{FrozenDisk, unmount_below};
use crate::test_bed::program::nft;
use shoal_cli::failure::Failure;

/// How long a situation is held, so that a pod that must not run has time to write.
const HOLD: Duration = Duration::from_secs(3);

pub async fn power_off(site: &mut OperatedCluster, subject: NodeChoice) -> Result<(), Failure> {
    site.lost = vec![site.resolve(subject).await?];
    cut_power(site).await?;
    observe::await_writers(site, &[FENCED]).await?;
    observe_members(site).await
}

pub async fn lose_quorum(site: &mut OperatedCluster, survivor: NodeChoice) -> Result<(), Failure> {
    let survivor = site.resolve(survivor).await?;
    site.lost = site.replicas(VOTERS).await?;
    site.lost.retain(|host| host.index != survivor.index);
    cut_power(site).await?;
    observe_members(site).await
}

async fn cut_power(site: &mut OperatedCluster) -> Result<(), Failure> {
    set_network(site, BootNetwork::Isolated).await?;
    for host in &site.lost {
        site.log(&format!("  {} loses power", host.plot.name));
        site.cluster.machine(host.index)?.power_off()?;
        unmount_below(&host.plot.data)?;
        nft(&host.plot.namespace, "flush ruleset\n").await?;
    }
    site.cluster.ground.prepare_cuts().await?;
    set_network(site, BootNetwork::Isolated).await
}

pub async fn cut(site: &mut OperatedCluster, subject: NodeChoice) -> Result<(), Failure> {
    site.lost = vec![site.resolve(subject).await?];
    isolate(site).await?;
    observe::statuses(site, &site.lost, site.notice).await
}

pub async fn hang_disk(site: &mut OperatedCluster, subject: NodeChoice, is_cut: bool) -> Result<(), Failure> {
    let host = site.resolve(subject).await?;
    site.frozen = Some(FrozenDisk::freeze(&host.plot.data)?);
    site.lost = vec![host];
    begin_exemptions(site, false);
    sleep(HOLD).await;
    if is_cut {
        isolate(site).await?;
    }
    sleep(HOLD).await;
    Ok(())
}

async fn isolate(site: &OperatedCluster) -> Result<(), Failure> {
    set_network(site, BootNetwork::Isolated).await?;
    observe::await_writers(site, &[FENCED]).await?;
    observe_members(site).await
}

async fn observe_members(site: &OperatedCluster) -> Result<(), Failure> {
    observe::statuses(site, &site.members(), site.notice).await?;
    observe::services(site).await
}

pub async fn switch_on(site: &mut OperatedCluster, network: BootNetwork) -> Result<(), Failure> {
    set_network(site, network).await?;
    begin_exemptions(site, site.is_given_up && network != BootNetwork::Isolated);
    for host in &site.lost {
        std::fs::remove_file(site.files.join(&host.plot.name))?;
        site.cluster.machine(host.index)?.start(None)?;
    }
    if network == BootNetwork::Connected {
        return Ok(());
    }
    for host in &site.lost {
        let witness = site.files.join(&host.plot.name);
        let message = format!("{} starts no stateless pod without contact", host.plot.name);
        retry(site.settle, async || ensure(witness.exists() || is_out(host), &message)).await?;
    }
    let allowance = if network == BootNetwork::Isolated { Duration::ZERO } else { site.notice };
    observe::statuses(site, &without_old(site, &site.lost), allowance).await?;
    sleep(HOLD).await;
    Ok(())
}

/// Ends the fault, and waits until each lost machine is in the cluster again or knows that it is out.
pub async fn reconnect(site: &mut OperatedCluster) -> Result<(), Failure> {
    site.frozen = None;
    if site.is_given_up {
        // They may find each other before they find the cluster.
        begin_exemptions(site, true);
    }
    set_network(site, BootNetwork::Connected).await?;
    // The old release neither asks whether it was removed, nor responds to that question.
    let can_tell = !without_old(site, &site.replicas(VOTERS).await?).is_empty();
    let can_know =
        |host: &ClientHost| !includes(&site.removed, &host.plot.name) || (can_tell && !site.old.contains(&host.index));
    let informed: Vec<_> = site.hosts.iter().filter(|host| can_know(host)).cloned().collect();
    observe::census(site, &informed).await?;
    informed.iter().for_each(|host| actions::end_exemption(site, host));
    let allowance = if can_tell { Duration::ZERO } else { site.notice };
    observe::statuses(site, &without_old(site, &site.removed), allowance).await?;
    for host in site.lost.iter().filter(|host| !includes(&site.removed, &host.plot.name)) {
        actions::set_out_of_service(site, host, false).await?;
    }
    site.lost.clear();
    site.is_given_up = false;
    Ok(())
}

fn without_old(site: &OperatedCluster, hosts: &[Arc<ClientHost>]) -> Vec<Arc<ClientHost>> {
    hosts.iter().filter(|host| !site.old.contains(&host.index)).cloned().collect()
}

/// Given-up voters can confirm each other's pods. The old release starts pods unconfirmed, and needs its disk to fence.
fn begin_exemptions(site: &OperatedCluster, is_given_up: bool) {
    let from = site.now();
    for host in site.lost.iter().filter(|host| is_given_up || site.old.contains(&host.index)) {
        let node = host.plot.name.clone();
        site.history().exemptions.push(Exemption { node, from, until: Duration::MAX, is_given_up });
    }
}

async fn set_network(site: &OperatedCluster, network: BootNetwork) -> Result<(), Failure> {
    let unreachable = match network {
        BootNetwork::Connected => Vec::new(),
        BootNetwork::Isolated => site.hosts.clone(),
        BootNetwork::EachOther => site.members(),
    };
    let mut dropped = BTreeSet::new();
    for lost in &site.lost {
        for peer in &unreachable {
            dropped.extend([(lost.index, peer.index), (peer.index, lost.index)]);
        }
    }
    site.cluster.ground.lose(&dropped).await
}
