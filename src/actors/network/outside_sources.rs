//! Records which outside machines use pod addresses and cluster IPs until the ranges are private, and reports them.

use std::sync::Arc;
use std::time::Duration;

use ractor::ActorProcessingErr;
use serde_json::json;
use tokio::sync::Notify;

use crate::executor::Executor;
use crate::service::Service as Task;
use crate::supervisor::Child;
use shoal_kube::resource::id;
use shoal_model::{Cidr, IpRanges, ObjectKey};
use shoal_plan::cluster::defaults::{self, ClosedDefault};
use shoal_plan::net::boundary::survey::{RESPONSE, Survey, condense, outside_sources};
use shoal_plan::{Follows, Snapshot, select, write};
use shoal_runtime::PodNetwork;
use shoal_view::ObjectCache;
use shoal_world::tick;

const SERVICES: Follows = Follows::Resources(&[id::SERVICES]);
/// The kernel forgets a UDP flow after 30 s, and a closed TCP connection after 120 s.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(25);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// What the task needs.
#[derive(Clone)]
pub struct OutsideSources {
    /// This node's name.
    pub node: String,
    /// The pod ranges of the cluster.
    pub cluster_cidr: IpRanges,
    /// Nodes, Services and the namespace `kube-system`.
    pub cache: Arc<ObjectCache>,
    /// Knows the connections.
    pub network: Arc<dyn PodNetwork>,
    /// Writes the Node.
    pub executor: Arc<dyn Executor>,
}

impl OutsideSources {
    /// The child `outside-sources` of a supervisor.
    pub fn child(self) -> Child {
        Task::child("outside-sources", move || self.clone().run())
    }

    async fn run(self) -> Result<(), ActorProcessingErr> {
        let changed = Arc::new(Notify::new());
        let wake = Arc::clone(&changed);
        let inbox = self.cache.subscribe(Follows::Selected(&[], &[defaults::RECORD]), move || wake.notify_one());
        let mut sources = Vec::new();
        let mut services = None;
        loop {
            inbox.take();
            let snapshot = self.cache.snapshot();
            let is_open = !ClosedDefault::PrivateRanges.is_in_force(&snapshot);
            let mut pause = is_open.then_some(SAMPLE_INTERVAL);
            let outcome = if is_open {
                let services = services.get_or_insert_with(|| self.cache.subscribe(SERVICES, || {}));
                services.take();
                // Without the objects, members would count as outside machines, and cluster IPs as public.
                if services.has_begun() && snapshot.nodes().get(&self.node).is_some() {
                    self.sample(&mut sources).await
                } else {
                    pause = Some(RETRY_INTERVAL);
                    Ok(())
                }
            } else {
                sources.clear();
                services = None;
                self.annotate(&snapshot, None).await
            };
            if let Err(error) = outcome {
                tracing::warn!(%error, "failed to report the outside sources of connections to pods");
                pause = Some(RETRY_INTERVAL);
            }
            drop(snapshot);
            tokio::select! {
                () = changed.notified() => {}
                () = tick::sleep(pause.unwrap_or(SAMPLE_INTERVAL)), if pause.is_some() => {}
            }
        }
    }

    /// Adds the current sources to `sources`, and responds if a survey is under way.
    async fn sample(&self, sources: &mut Vec<Cidr>) -> Result<(), String> {
        let snapshot = &*self.cache.snapshot();
        let connections = self.network.connections().await.map_err(|error| error.to_string())?;
        sources.extend(outside_sources(snapshot, self.cluster_cidr, &connections));
        *sources = condense(std::mem::take(sources));
        match Survey::current(snapshot) {
            Some(survey) => self.annotate(snapshot, Some(survey.response(sources))).await,
            None => Ok(()),
        }
    }

    async fn annotate(&self, snapshot: &Snapshot, response: Option<String>) -> Result<(), String> {
        let key = ObjectKey::new(id::NODES, "", &self.node);
        if snapshot.get(&key).and_then(|node| select::annotation(node, RESPONSE)) == response.as_deref() {
            return Ok(());
        }
        let command = write::annotations_at(key, None, json!({ RESPONSE: response }));
        let outcome = self.executor.execute(&format!("system:node:{}", self.node), 0, command).await;
        outcome.map(drop).map_err(|status| status.message)
    }
}
