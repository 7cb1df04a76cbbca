//! The node process's side of the edge process, which serves DNS, Ingress and health check node ports and outlives it.
//!
//! The task `edge` adopts, starts or replaces the process (`launch`), sends it tables made from the cache (`source`, `routes`),
//! and passes its status on (`status`). `probe` asks the edge processes of other nodes whether they serve.

mod launch;
mod materials;
mod probe;
mod routes;
mod source;
mod status;
pub mod traffic;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::service::Service as Task;
use crate::supervisor::Child;
pub use launch::{EdgeLauncher, binary_identity, dns_sockets};
pub use materials::secret_problem;
pub use probe::DnsProbe;
use shoal_edge::link::EdgeLink;
pub use shoal_edge::process::main;
pub use shoal_edge::protocol::LogOptions;
use shoal_mesh::identity::LiveIdentity;
use shoal_model::Revision;
use shoal_plan::cluster::restore;
use shoal_store::Store;
use shoal_view::ObjectCache;
use shoal_world::task::{RestartPolicy, TaskError, TaskObserver};
use shoal_world::tick;
use source::TableSource;
pub use status::{EdgeHandle, EdgeReport};

/// How often an idle edge process is checked, and its metrics and log lines are collected.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The same while it logs.
const COLLECT_EVERY: Duration = Duration::from_millis(100);
/// Pause after an update, in which further changes are coalesced.
const COALESCE: Duration = Duration::from_millis(2);
/// How often a node that serves in-process tries to start the edge process again.
const RETRY_PROCESS_EVERY: Duration = Duration::from_secs(60);

/// Ends the edge process of a run directory and its draining predecessors, and waits until they are gone. A running node
/// process would start a new one.
///
/// # Errors
/// If a process cannot be signalled or does not end.
pub fn stop(run: &Path) -> io::Result<()> {
    shoal_edge::files::stop(run)
}

/// Keeps an edge process running and its tables current.
pub struct EdgeSupervisor {
    /// Starts edge servers.
    pub launcher: EdgeLauncher,
    /// What the tables are made from.
    pub cache: Arc<ObjectCache>,
    /// Which nodes vote, and whether the cache is current.
    pub store: Store,
    /// The CAs with which the Ingress proxy verifies API servers.
    pub identity: LiveIdentity,
    /// What other tasks see.
    pub handle: Arc<EdgeHandle>,
}

/// A server inside the node process. The observer shows the missing process as a failed task.
struct Fallback {
    retry_at: Instant,
    _observer: TaskObserver,
}

impl EdgeSupervisor {
    /// The task `edge`. It fails, and is restarted, when the edge process dies or hangs.
    pub fn child(self) -> Child {
        let this = Arc::new(self);
        Task::child("edge", move || {
            let this = Arc::clone(&this);
            async move { this.run().await }
        })
    }

    async fn run(&self) -> Result<(), TaskError> {
        let node = &self.launcher.options.node;
        let mut source = TableSource::new(node, &self.cache, &self.store, &self.identity, &self.handle);
        let running = self.wait_until_current(&mut source).await?;
        let (mut link, mut fallback) = match running {
            Some(link) if link.greeting.fingerprint == self.launcher.options.fingerprint() => {
                tracing::info!(pid = link.greeting.pid, "adopted the running edge process");
                (link, None)
            }
            running => self.replace(running, false, &mut source).await?,
        };
        loop {
            let turn = self.handle.applied.begin();
            let snapshot_is_older = self.cache.snapshot().revision() < link.greeting.revision;
            if snapshot_is_older && !self.is_current(link.greeting.revision).await {
                return Err("the cache is older than the tables of the edge process".into());
            }
            let status = match link.update(source.next()).await {
                Ok(status) => status,
                Err(error) => return Err(self.launcher.lost(link.greeting.pid, error).await.into()),
            };
            self.handle.applied.end(turn);
            source.free_replaced();
            for (bundle, why) in &status.refused_certificates {
                self.handle.queue_events(materials::report_refused(&self.cache.snapshot(), bundle, why));
            }
            let pause = if status.log.is_empty() { CHECK_EVERY } else { COLLECT_EVERY };
            self.handle.publish(link.greeting.pid, status, source.is_advertised());
            if tick::wait_for(pause, self.handle.applied.wake.notified()).await.is_ok() {
                sleep(COALESCE).await;
            }
            if fallback.as_ref().is_some_and(|fallback| fallback.retry_at <= Instant::now()) {
                (link, fallback) = self.replace(Some(link), true, &mut source).await?;
            }
        }
    }

    /// Waits until tables can be made that are no older than those being served. Returns the edge process, if one runs.
    async fn wait_until_current(&self, source: &mut TableSource) -> io::Result<Option<EdgeLink>> {
        let mut next_start = Instant::now();
        loop {
            let running = launch::find(&self.launcher.run).await?;
            let greeting = running.as_ref().map_or_default(|link| link.greeting.clone());
            let has_begun = source.has_begun();
            if restore::is_awaited(&self.cache.snapshot()) {
                if has_begun && running.is_none() && next_start <= Instant::now() {
                    next_start = Instant::now() + CHECK_EVERY;
                    if let Err(error) = self.start_during_hold(source).await {
                        tracing::warn!(%error, "failed to start the edge process; will retry");
                        next_start += RETRY_PROCESS_EVERY;
                    }
                }
            } else if has_begun && self.is_current(greeting.revision).await {
                self.handle.set_current();
                if source.prepare(greeting.serves_ingress) {
                    return Ok(running);
                }
            }
            let _ = timeout(COLLECT_EVERY, self.handle.applied.wake.notified()).await;
        }
    }

    /// Replaces an edge process that was lost with its tables during the restore hold, so that external names resolve.
    /// The cache is not marked as current, because that would replace the Service rules of the kept containers.
    async fn start_during_hold(&self, source: &mut TableSource) -> io::Result<()> {
        let sockets = self.launcher.sockets(None).await?;
        let tables = source.full();
        source.resend();
        let (link, _) = self.launcher.start(&sockets, tables).await?;
        tracing::warn!(pid = link.greeting.pid, "started the edge process without the tables of the former store");
        Ok(())
    }

    /// Whether the cache may replace tables of revision `served`. A lower revision counts only if a quorum confirms it as the
    /// newest, as after a recovery from a lost quorum.
    async fn is_current(&self, served: Revision) -> bool {
        if self.cache.snapshot().revision() >= served.max(Revision(1)) {
            return true;
        }
        let confirmed = async {
            let newest = self.store.barrier().await.ok()?;
            self.cache.reached(newest).await;
            Some(self.cache.snapshot().revision() > Revision(0))
        };
        timeout(CHECK_EVERY, confirmed).await == Ok(Some(true))
    }

    /// Starts an edge process with the sockets of `running`, or else serves in-process.
    async fn replace(
        &self,
        mut running: Option<EdgeLink>,
        is_in_process: bool,
        source: &mut TableSource,
    ) -> io::Result<(EdgeLink, Option<Fallback>)> {
        let sockets = self.launcher.sockets(running.as_mut()).await?;
        let error = match self.launcher.start(&sockets, source.full()).await {
            Ok((link, status)) => {
                tracing::info!(pid = link.greeting.pid, is_handover = running.is_some(), "started the edge process");
                if running.is_some() {
                    self.handle.traffic.note_handover();
                }
                self.handle.publish(link.greeting.pid, status, source.is_advertised());
                return Ok((link, None));
            }
            Err(error) => error,
        };
        tracing::warn!(%error, "cannot start the edge process; DNS and Ingress run in the node process and stop with it");
        let observer = self.launcher.world.tasks.observe("edge/process", RestartPolicy::Always);
        observer.failed(&format!("cannot start the edge process, serving in-process: {error}"));
        let link = match running.filter(|_| is_in_process) {
            Some(link) => link,
            None => self.launcher.start_in_process(sockets, source.full()).await?,
        };
        source.resend();
        Ok((link, Some(Fallback { retry_at: Instant::now() + RETRY_PROCESS_EVERY, _observer: observer })))
    }
}
