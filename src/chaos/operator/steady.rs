//! The steps between episodes, in which the whole cluster must work.

use serde_json::json;

use super::manifests::{self, SLEEPER, SLEEPER_PORT, WEB_REPLICAS, WITNESS, WRITERS};
use super::observe;
use super::site::{OperatedCluster, VOTERS, ensure, retry};
use crate::workloads::create;
use crate::workloads::manifests::{WEB, path};
use shoal_cli::client::resources::text;
use shoal_cli::failure::Failure;

pub async fn deploy(site: &OperatedCluster) -> Result<(), Failure> {
    let server = site.server()?;
    for object in manifests::all(&site.files) {
        let attempt = async || {
            let Err(error) = create(&server.api, &object).await else { return Ok(()) };
            // If an earlier attempt succeeded after its timeout, a Service is rejected for its own node port.
            let path = format!("{}/{}", object.0, text(&object.1, "/metadata/name"));
            ensure(site.get(&path).await.is_ok(), &error)
        };
        retry(site.settle, attempt).await?;
    }
    Ok(())
}

/// Waits until every machine reports `healthy` and every workload runs, and then observes everything.
pub async fn settle(site: &OperatedCluster) -> Result<(), Failure> {
    for host in &site.hosts {
        site.patch_node(host, &json!({ "metadata": { "labels": { "shoal.dev/ingress": "true" } } })).await?;
    }
    retry(site.settle, async || ensure(site.replicas(VOTERS).await?.len() == 3, "the voters are not complete")).await?;
    observe::await_writers(site, &WRITERS).await?;
    for host in &site.hosts {
        retry(site.settle, async || site.shoal_on(host, &["status", "--check"]).await).await?;
        let witness = site.files.join(&host.plot.name);
        retry(site.settle, async || ensure(witness.exists(), "a pod of the DaemonSet does not start")).await?;
    }
    await_pods(site, WITNESS, site.hosts.len()).await?;
    await_pods(site, WEB, WEB_REPLICAS).await?;
    for workload in WRITERS {
        await_pods(site, workload, 1).await?;
    }
    wake(site).await?;
    observe::services(site).await?;
    observe::census(site, &site.hosts).await?;
    observe::audit(site).await
}

/// Shows that the autoscaler and sleep still work.
pub async fn scale(site: &OperatedCluster) -> Result<(), Failure> {
    let autoscaler = format!("{}/{WEB}", path("autoscaling/v2", "horizontalpodautoscalers"));
    let patch = json!({ "spec": { "maxReplicas": WEB_REPLICAS + 1 } });
    retry(site.settle, async || site.patch(&autoscaler, &patch).await).await?;
    await_pods(site, WEB, WEB_REPLICAS + 1).await?;
    // No workload falls asleep while a node runs the old release.
    if site.old.is_empty() {
        await_pods(site, SLEEPER, 0).await?;
    }
    wake(site).await?;
    observe::services(site).await
}

async fn wake(site: &OperatedCluster) -> Result<(), Failure> {
    let server = site.server()?;
    let result = retry(site.settle, async || observe::request_pod(site, &server, SLEEPER_PORT, SLEEPER).await).await;
    result.map_err(|failure| failure.context("the sleeping workload does not wake"))
}

async fn await_pods(site: &OperatedCluster, app: &str, count: usize) -> Result<(), Failure> {
    let has_count = async || {
        let ready = observe::ready_pods(site, Some(app)).await?.len();
        ensure(ready == count, &format!("{app} has {ready} Ready pods instead of {count}"))
    };
    retry(site.settle, has_count).await
}
