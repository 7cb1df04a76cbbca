//! Observes the cluster and records the results. An error means that an observation was impossible; `check` judges
//! the results.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use http::Method;

use super::check::compare_views;
use super::clients::ClientHost;
use super::history::{CensusView, PodRequest, RowAudit, StatusSample};
use super::manifests::{PORTS, REQUEST_FILE, ROWS_FILE};
use super::site::{OperatedCluster, ensure, includes, is_out, retry};
use crate::check::Verdict;
use crate::history::workloads::PodRecord;
use crate::node_api::ApiOutcome;
use crate::workloads::clients::http_get;
use crate::workloads::manifests::path;
use crate::workloads::observe::pods;
use shoal_cli::client::resources::{items, text};
use shoal_cli::failure::Failure;
use shoal_model::CollectTree as _;

/// The requests of one attempt to reach a particular pod behind a Service.
const REQUESTS_PER_POD: usize = 12;

/// Waits until each of these workloads writes on a member.
pub async fn await_writers(site: &OperatedCluster, workloads: &[&str]) -> Result<(), Failure> {
    let (known, members) = (site.history().writes.len(), site.members());
    for workload in workloads {
        let has_written = async || {
            let history = site.history();
            let mut writes = history.writes.iter().skip(known);
            let found = writes.any(|write| write.workload == *workload && includes(&members, &write.node));
            ensure(found, &format!("{workload} runs on no member"))
        };
        retry(site.settle, has_written).await?;
    }
    Ok(())
}

/// The Ready pods on members.
pub async fn ready_pods(site: &OperatedCluster, app: Option<&str>) -> Result<Vec<PodRecord>, Failure> {
    let mut found = pods(&site.server()?.api, app).await.map_err(Failure::new)?;
    let members = site.members();
    found.retain(|pod| pod.running && pod.ready && includes(&members, &pod.node));
    Ok(found)
}

/// Sends requests through each member until each Ready pod has responded, or is no longer Ready.
pub async fn services(site: &OperatedCluster) -> Result<(), Failure> {
    for pod in retry(site.settle, async || ready_pods(site, None).await).await? {
        let Some((app, port)) = PORTS.into_iter().find(|(app, _)| pod.name.starts_with(app)) else { continue };
        for host in site.members() {
            let attempt = async || {
                let Err(failure) = request_pod(site, &host, port, &pod.name).await else { return Ok(true) };
                let is_ready = ready_pods(site, Some(app)).await?.iter().any(|other| other.name == pod.name);
                if is_ready { Err(failure) } else { Ok(false) }
            };
            let error = match retry(site.notice, attempt).await {
                Ok(false) => break,
                Ok(true) => None,
                Err(failure) => Some(format!("{} at {:.1?}", failure.message(), site.now())),
            };
            site.history().requests.push(PodRequest { pod: pod.name.clone(), node: host.plot.name.clone(), error });
        }
    }
    Ok(())
}

/// Succeeds if a pod whose name starts with `pod` responds at a port of the machine.
pub async fn request_pod(site: &OperatedCluster, host: &ClientHost, port: u16, pod: &str) -> Result<(), Failure> {
    let mut response = String::new();
    for _ in 0..REQUESTS_PER_POD {
        response = http_get(host.plot.ip, port, site.request_timeout).await.map_err(Failure::new)?;
        if response.contains(&format!("hello from {pod}")) {
            return Ok(());
        }
    }
    Err(Failure::new(format!("the last response was {response:?}")))
}

/// Runs `shoal status --check` on each machine during a fault, until it fails or the node has had `allowance` to notice.
pub async fn statuses(site: &OperatedCluster, hosts: &[Arc<ClientHost>], allowance: Duration) -> Result<(), Failure> {
    let known_from = site.now() + allowance;
    for host in hosts {
        let sample = async || {
            let at = site.now();
            let is_healthy = match site.shoal_on(host, &["status", "--check"]).await {
                Ok(_) => true,
                Err(failure) if failure.message().contains("Status ") => false,
                // The command gave no verdict.
                Err(failure) => return Err(failure),
            };
            site.history().statuses.push(StatusSample { node: host.plot.name.clone(), at, is_healthy, known_from });
            ensure(!is_healthy || at >= known_from, "the node has not noticed the fault")
        };
        retry(site.settle + allowance, sample).await?;
    }
    Ok(())
}

/// Writes and then lists through each machine, until all agree or are out, and records the last round.
pub async fn census(site: &OperatedCluster, hosts: &[Arc<ClientHost>]) -> Result<(), Failure> {
    let deadline = site.now() + site.notice;
    let last = RefCell::new(Vec::new());
    let round = async || {
        let at = site.now();
        let group = format!("census-{}", at.as_millis());
        let (mut writers, mut silent, mut views) = (Vec::new(), Vec::new(), Vec::new());
        for host in hosts {
            let name = format!("{group}-{}", host.plot.name);
            let is_acknowledged = host.create_row(&name, &group).await.is_some();
            writers.extend(is_acknowledged.then_some((host, name)));
            let has_arrived = if includes(&site.removed, &host.plot.name) { is_out(host) } else { is_acknowledged };
            silent.extend((!has_arrived).then_some(&host.plot.name));
        }
        for (host, wrote) in writers {
            views.push(CensusView { node: host.plot.name.clone(), wrote, listed: list_rows(host, &group).await? });
        }
        let mut agreement = Verdict::new("census");
        compare_views(&views, &mut agreement);
        last.replace(views);
        if agreement.breaches > 0 {
            return ensure(at >= deadline, "the machines disagree");
        }
        ensure(silent.is_empty(), &format!("{silent:?}: a member must accept writes, and a removed node must be out"))
    };
    let result = retry(site.settle + site.notice, round).await;
    site.history().censuses.push(last.take());
    result
}

/// Reads the rows that the cluster and the database have.
pub async fn audit(site: &OperatedCluster) -> Result<(), Failure> {
    let (at, request, server) = (site.now(), site.files.join(REQUEST_FILE), site.server()?);
    std::fs::write(&request, "")?;
    let mut stored = retry(site.settle, async || list_rows(&server, "rows").await).await?;
    retry(site.settle, async || ensure(!request.exists(), "the database does not list its rows")).await?;
    stored.extend(std::fs::read_to_string(site.files.join(ROWS_FILE))?.lines().map(str::to_owned));
    site.history().audits.push(RowAudit { at, stored });
    Ok(())
}

async fn list_rows(host: &ClientHost, group: &str) -> Result<BTreeSet<String>, Failure> {
    let query = format!("{}?labelSelector=group%3D{group}", path("v1", "configmaps"));
    match host.api.ask(Method::GET, &query, None).await {
        ApiOutcome::Done { body, stale: false } => {
            Ok(items(&body, "items").iter().map(|row| text(row, "/metadata/name")).collect_tree())
        }
        _ => Err(Failure::new(format!("{} serves no consistent list", host.plot.name))),
    }
}
