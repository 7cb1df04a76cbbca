//! The node as `shoal up` drives it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http_body_util::BodyExt as _;
use serde_json::{Value, json};

use crate::actors::QUORUM;
use crate::client::escape;
use crate::control::LocalNode;
use crate::failure::Failure;
use crate::members;
use shoal_actors::agent::images::NodeImages;
use shoal_actors::node::member_check::out::OutReason;
use shoal_actors::node::restart::{Restart, Restarts};
use shoal_actors::node::{Node, boot, rejoin};
use shoal_actors::settings::NodeSettings;
use shoal_api::credentials::authn::Peer;
use shoal_api::handlers::cluster_admin::{ClusterAdmin, PodScope};
use shoal_api::request::body;
use shoal_plan::cluster::removal::{DrainProgress, DrainStep};
use shoal_plan::cluster::status::StatusReport;
use shoal_registry::audit::AuditLog;
use shoal_registry::identity::Identity;
use shoal_runtime::ContainerRuntime;

/// A started node.
pub struct RunningNode {
    node: Node,
    data: PathBuf,
    restarts: Restarts,
    name: String,
    url: String,
    settings: NodeSettings,
}

/// Starts the node's tree.
pub async fn start(settings: NodeSettings, restarts: Restarts) -> Result<RunningNode, Failure> {
    let url = boot::url(&settings);
    let node = match boot::start(&settings, &restarts).await {
        Err(boot::Error::SettingsChanged) => {
            tracing::info!("starting again with the cluster's settings");
            let _ = super::again::run(&settings, &Restart::Rejoin)?;
            return Err(boot::Error::SettingsChanged.into());
        }
        started => started?,
    };
    Ok(RunningNode { node, data: settings.data.clone(), restarts, name: settings.name.clone(), url, settings })
}

impl RunningNode {
    /// Where the API is reached on this machine.
    pub fn url(&self) -> String {
        self.url.clone()
    }

    /// Whether the dashboard is on. The cluster's setting can override the node's own.
    pub fn is_dashboard_enabled(&self) -> bool {
        self.node.service.is_dashboard_enabled()
    }

    /// Waits until the node is Ready. Cancel-safe.
    pub async fn ready(&self) {
        self.node.ready(&self.name).await;
    }

    /// Waits until the node fails. Cancel-safe.
    pub async fn failed(&self) -> Failure {
        self.node.failed().await;
        Failure::new("the node failed; see its log. Containers keep running; restart the node with `shoal up`")
    }

    /// Waits until the node wants to begin anew. Cancel-safe.
    pub async fn restart(&self) -> Restart {
        self.restarts.asked().await
    }

    /// What follows a failure: a damaged store is replaced if the other voters are a quorum.
    pub async fn after(&self, failure: Failure) -> Result<Option<Restart>, Failure> {
        let store = &self.node.store;
        let others = store.members().len() > 1 && rejoin::others_are_quorum(&store.configurations(), store.raft_id());
        let Some(damage) = store.damage().filter(|_| others) else { return Err(failure) };
        tracing::error!(%damage, "the store is corrupt; rebuilding it from the other nodes");
        rejoin::note(&self.data, &damage)?;
        self.stop().await;
        Ok(Some(Restart::Rejoin))
    }

    /// Ends the pods within `grace`, then the node: the machine shuts down.
    pub async fn shut_down(&self, grace: Duration) {
        if !grace.is_zero() {
            eprintln!("the host is shutting down; terminating pods");
            self.node.shutdown.end_pods(grace).await;
        }
        self.drain_and_stop().await;
    }

    /// Finishes the API requests in flight, and stops.
    pub async fn drain_and_stop(&self) {
        self.node.drain_api().await;
        self.stop().await;
    }

    /// Extends the deadlines of fenced pods and drains the API. New connections then wait for the next node process.
    pub async fn prepare_restart(&self) {
        self.node.prepare_restart().await;
        self.node.drain_api().await;
        if let Err(error) = boot::platform::suppress_api_refusals(&self.settings).await {
            tracing::warn!(%error, "failed to add a rule; API connections are refused during the restart");
        }
    }

    /// Stops the node before `restart`. The fenced pods of a node that is out get no more time.
    pub async fn stop_for(&self, restart: &Restart) {
        match restart {
            // It has no quorum. Giving it up would write the rejoin note, which prevents a recovery from its store.
            Restart::Out(record) if record.reason == OutReason::Superseded => {}
            Restart::Out(record) => self.node.store.give_up(&record.reported_by),
            _ => self.prepare_restart().await,
        }
        self.stop().await;
    }

    /// Stops the process's part; containers go on.
    pub async fn stop(&self) {
        self.node.stop().await;
        if let Err(error) = boot::platform::release_api_address(&self.settings.live().current()).await {
            tracing::warn!(%error, "failed to release the floating API address; it expires within seconds");
        }
    }
}

impl RunningNode {
    fn cluster(&self) -> Result<&Arc<dyn ClusterAdmin>, String> {
        self.node.service.cluster.get().ok_or_else(|| "the node is not a cluster member".to_owned())
    }

    /// What this node itself answers to a path of its API, from its own copy.
    async fn read(&self, path: &str) -> Result<String, String> {
        self.call(http::Request::get(path).body(body::empty())).await
    }

    async fn call(&self, request: http::Result<http::Request<body::Body>>) -> Result<String, String> {
        let request = request.map_err(|error| error.to_string())?;
        let response = self.node.service.call(request, &Peer::local(Identity::admin())).await;
        let good = response.status().is_success();
        let bytes = response.into_body().collect().await.map_err(|error| error.to_string())?.to_bytes();
        let text = String::from_utf8_lossy(&bytes).into_owned();
        if good { Ok(text) } else { Err(text) }
    }

    async fn object(&self, path: &str) -> Result<Value, String> {
        parse(&self.read(path).await?)
    }
}

/// Parses a response of this node's own API.
fn parse(response: &str) -> Result<Value, String> {
    serde_json::from_str(response).map_err(|error| error.to_string())
}

#[async_trait]
impl LocalNode for RunningNode {
    fn runtime(&self) -> &dyn ContainerRuntime {
        &*self.node.runtime
    }

    fn audit(&self) -> AuditLog {
        self.node.service.registry.audit().clone()
    }

    fn images(&self) -> Result<NodeImages, String> {
        Ok(self.node.images())
    }

    async fn status(&self) -> Result<Value, String> {
        let of = |path: &str, field: &str| {
            format!("{path}?resourceVersion=0&fieldSelector={}", escape(&format!("{field}={}", self.name)))
        };
        let (nodes, pods) = (of("/api/v1/nodes", "metadata.name"), of("/api/v1/pods", "spec.nodeName"));
        Ok(json!({
            "api": self.url, "version": self.object("/version").await?, "nodes": self.object(&nodes).await?,
            "pods": self.object(&pods).await?, "metrics": self.read("/metrics").await.ok(),
            "members": self.object(members::PATH).await.ok(), "quorum": self.object(QUORUM).await.ok(),
        }))
    }

    async fn report(&self) -> Result<StatusReport, String> {
        let report = self.cluster()?.status(PodScope::ThisNode).await.map_err(|status| status.message)?;
        Ok(StatusReport { api: self.url.clone(), ..report })
    }

    async fn diagnose(&self) -> Result<Value, String> {
        let request = http::Request::post(shoal_diagnosis::DIAGNOSE_PATH).body(body::full("{}"));
        match self.call(request).await {
            Ok(diagnosis) => parse(&diagnosis),
            Err(status) => Err(crate::client::resources::text(&parse(&status)?, "/message")),
        }
    }

    async fn drain(&self, step: DrainStep) -> Result<Option<DrainProgress>, String> {
        self.cluster()?.drain(&self.name, step).await.map_err(|status| status.message)
    }

    async fn kubeconfig(&self, lifetime: Duration) -> Result<String, String> {
        self.cluster()?.admin_kubeconfig(lifetime).await.map_err(|status| status.message)
    }

    async fn named_kubeconfig(&self, name: &str, lifetime: Duration) -> Result<String, String> {
        let cluster = self.cluster()?;
        let access = cluster.access().ok_or("this node cannot issue certificates")?;
        access.named_kubeconfig(name, lifetime).await.map_err(|status| status.message)
    }

    async fn recovery(&self) -> Result<Value, String> {
        self.cluster()?.recovery().await.map_err(|status| status.message)
    }

    async fn recover(&self, dry_run: bool, given_up: &[String]) -> Result<Value, String> {
        self.cluster()?.recover(dry_run, given_up).await.map_err(|status| status.message)
    }

    async fn test_pod_network(&self) -> Result<Value, String> {
        self.node.test_pod_network(&self.settings.live().current()).await.map(|checks| json!(checks))
    }

    async fn leave(&self) -> Result<(), String> {
        self.cluster()?.leave(&self.name).await.map(drop).map_err(|status| status.message)
    }
}
