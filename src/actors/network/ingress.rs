//! Reports the state of this node's Ingress proxy to the API: the ports on the Node, and problems as events.

mod backend_events;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::edge_process::{EdgeHandle, EdgeReport};
use crate::executor::Executor;
use crate::service::Service as Task;
use crate::supervisor::Child;
use shoal_controllers::networking::ingress_status::LISTENS;
use shoal_edge::protocol::IngressState;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::net::ingress;
use shoal_plan::net::services::balancer::PROXY_PORTS;
use shoal_plan::write::annotations_at;
use shoal_plan::{Command, Follows, select};
use shoal_view::ObjectCache;
use shoal_world::task::TaskError;
use shoal_world::tick;

/// The annotation of a Node with the ports that its proxy failed to bind.
const PORT_ERRORS: &str = "shoal.dev/ingress-port-errors";
/// How often a failed write is retried, and a port that is still taken is reported again.
const REPEAT_EVERY: Duration = Duration::from_secs(10);

/// What the reports need.
#[derive(Clone)]
pub struct IngressNode {
    /// This node's name.
    pub node: Arc<str>,
    /// The Node object.
    pub cache: Arc<ObjectCache>,
    /// Writes the annotation and the events.
    pub executor: Arc<dyn Executor>,
    /// For HTTP and HTTPS.
    pub ports: (u16, u16),
    /// The edge process.
    pub edge: Arc<EdgeHandle>,
}

impl IngressNode {
    /// The child `ingress` of a supervisor.
    pub fn child(self) -> Child {
        Task::child("ingress", move || self.clone().run())
    }

    async fn run(self) -> Result<(), TaskError> {
        let changed = Arc::new(Notify::new());
        let wake = Arc::clone(&changed);
        let nodes = self.cache.subscribe(Follows::Resources(&[id::NODES]), move || wake.notify_one());
        let (mut reports, mut reported) = (self.edge.reports(), (IngressState::Closed, Instant::now()));
        let mut backend_events = backend_events::BackendEvents::default();
        loop {
            tokio::select! {
                outcome = reports.changed() => outcome?,
                () = changed.notified() => {}
                () = tick::sleep(REPEAT_EVERY) => {}
            }
            nodes.take();
            let Some(report) = reports.borrow_and_update().clone() else { continue };
            self.annotate(&report).await;
            let is_due = matches!(report.ingress, IngressState::Failed(_)) && reported.1.elapsed() >= REPEAT_EVERY;
            if is_due || report.ingress != reported.0 {
                self.report_ports(&report.ingress).await;
                reported = (report.ingress, Instant::now());
            }
            for event in self.edge.take_events() {
                self.write(event).await;
            }
            let due =
                backend_events.take_due(&self.edge.take_failing_backends(), &self.cache.snapshot(), Instant::now());
            for event in due {
                if let Command::Event { regarding, message, .. } = &event {
                    tracing::warn!(route = %regarding.key, cause = %message, "failed to reach a backend");
                }
                self.write(event).await;
            }
        }
    }

    /// Records the ports on the Node; the status of Ingresses, Gateways and load balancers follows from that.
    async fn annotate(&self, report: &EdgeReport) {
        let is_listening = report.is_advertised && matches!(report.ingress, IngressState::Listening { .. });
        let list = |ports: Vec<&str>| (!ports.is_empty()).then(|| ports.join(","));
        let wanted = [
            (LISTENS, is_listening.then(|| format!("{},{}", self.ports.0, self.ports.1))),
            (PROXY_PORTS, list(report.ports.shared.iter().map(String::as_str).collect())),
            (PORT_ERRORS, list(report.ports.errors.keys().map(String::as_str).collect())),
        ];
        let Some(node) = self.cache.snapshot().get(&self.key()).cloned() else { return };
        if wanted.iter().any(|(key, value)| select::annotation(&node, key) != value.as_deref()) {
            self.write(annotations_at(self.key(), None, wanted.into_iter().collect())).await;
        }
    }

    async fn report_ports(&self, state: &IngressState) {
        let message = match state {
            IngressState::Failed(error) => format!("this node cannot serve Ingress: {error}"),
            IngressState::Listening { http3_error: Some(error) } => {
                format!("this node cannot serve HTTP/3: UDP {error}")
            }
            _ => return,
        };
        tracing::warn!("{message}");
        let Some(node) = self.cache.snapshot().get(&self.key()).cloned() else { return };
        self.write(ingress::port_taken(&node, &message)).await;
    }

    async fn write(&self, command: Command) {
        if let Err(error) = self.executor.execute(&format!("system:node:{}", self.node), 0, command).await {
            tracing::warn!(%error, "cannot report the state of the Ingress proxy");
        }
    }

    fn key(&self) -> ObjectKey {
        ObjectKey::new(id::NODES, "", &self.node)
    }
}
