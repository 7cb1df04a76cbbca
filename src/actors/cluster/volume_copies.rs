//! The leader keeps a copy of each local volume on another node, and rescues volumes from these copies.
//!
//! `shoal_plan::storage::copies` decides. The leader owns each holder's repository and relays the data to it, so a
//! holder never has a key, and a volume's node only that of its own volume.

mod holders;
pub mod objects;
pub mod rescue;
mod tasks;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

pub use self::holders::CopyHolders;
use self::rescue::Rescues;
use super::replica_writes::is_replica;
use super::senders;
use crate::service::Service;
use crate::supervisor::Child;
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_mesh::address::{Address, Class, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::router::{Handler, Protocol};
use shoal_mesh::sender::Senders;
use shoal_model::{NodeId, Scope};
use shoal_plan::cluster::restore;
use shoal_plan::storage::copies::report::CopyReport;
use shoal_plan::storage::copies::state::{CopyTask, CopyView};
use shoal_plan::storage::rescue::{AutomaticCopy, RescueReport, RescueRequest};
use shoal_store::{Store, level};
use shoal_world::task::spawn_bounded;
use shoal_world::tick;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Each round decodes all volumes, so the rounds of a large cluster are rarer.
const PAUSE_PER_VOLUME: Duration = Duration::from_millis(25);
/// Without volumes, a leader looks for the copies of deleted ones only after this time.
const IDLE_DELAY: Duration = Duration::from_mins(10);
const INTERRUPT_INTERVAL: Duration = Duration::from_millis(500);
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// Less than the caller of a drain step waits.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(2);
/// Less than the API waits.
const RESCUE_TIMEOUT: Duration = Duration::from_secs(15);
/// So many versions fit into one message.
const MAX_LISTED: usize = 2500;

/// The task of a replica, and the handler of its mesh protocol.
#[derive(Clone)]
pub struct VolumeCopies {
    holders: Arc<CopyHolders>,
    rescues: Arc<Rescues>,
}

/// A request to the leader.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum CopyRequest {
    Report,
    List,
    /// The volumes whose last copy is on this node, after a new survey of their other copies.
    LastCopies(String),
    /// A [`RescueRequest`] in JSON.
    Rescue(String),
}

/// The response to the request of the same name.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum CopyResponse {
    /// `None` without local volumes.
    Report(Option<CopyReport>),
    List(Vec<AutomaticCopy>),
    LastCopies(Vec<String>),
    Rescue(Result<RescueReport, String>),
}

impl Protocol for VolumeCopies {
    const ACTOR: &'static str = "volume-copies";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = CopyRequest;
    type Answer = CopyResponse;

    fn senders(request: &CopyRequest) -> Senders {
        if matches!(request, CopyRequest::Report) { senders::REPLICA_REPORTS } else { Senders::Voters }
    }
}

/// The state of the copies; `None` without local volumes, or if the leader does not respond.
pub async fn report(mesh: &Mesh, store: &Store) -> Option<CopyReport> {
    if !has_volumes(store) {
        return None;
    }
    match call(mesh, store, CopyRequest::Report, REPORT_TIMEOUT).await.ok()? {
        Some(CopyResponse::Report(report)) => report,
        _ => None,
    }
}

/// The versions on the holders that are up.
pub async fn list(mesh: &Mesh, store: &Store) -> Result<Vec<AutomaticCopy>, Status> {
    Ok(match call(mesh, store, CopyRequest::List, RESCUE_TIMEOUT).await? {
        Some(CopyResponse::List(copies)) => copies,
        _ => Vec::new(),
    })
}

/// The volumes that would be lost with `node`, although they are not on it.
pub async fn last_copies(mesh: &Mesh, store: &Store, node: &str) -> Result<Vec<String>, Status> {
    if !has_volumes(store) {
        return Ok(Vec::new());
    }
    Ok(match call(mesh, store, CopyRequest::LastCopies(node.to_owned()), RESCUE_TIMEOUT).await? {
        Some(CopyResponse::LastCopies(volumes)) => volumes,
        _ => Vec::new(),
    })
}

/// Takes one step of a rescue. 409 if it is refused, and 503 if it can be repeated.
pub async fn rescue(mesh: &Mesh, store: &Store, request: &RescueRequest) -> Result<RescueReport, Status> {
    let request = serde_json::to_string(request).map_err(|error| Status::internal(error.to_string()))?;
    let result = match call(mesh, store, CopyRequest::Rescue(request), RESCUE_TIMEOUT).await? {
        Some(CopyResponse::Rescue(result)) => result,
        _ => Err(format!("this needs feature level {}; finalize the upgrade first", level::CLOSED_DEFAULTS)),
    };
    result.map_err(|why| Status::new(Reason::Conflict, why))
}

fn has_volumes(store: &Store) -> bool {
    let listed = store.list(&Scope::resource(id::PERSISTENT_VOLUMES, None), None, None, 1);
    !listed.is_ok_and(|page| page.records.is_empty())
}

/// `None` before the feature level that has copies.
async fn call(
    mesh: &Mesh,
    store: &Store,
    request: CopyRequest,
    limit: Duration,
) -> Result<Option<CopyResponse>, Status> {
    if store.level() < level::CLOSED_DEFAULTS {
        return Ok(None);
    }
    let unavailable = |why: String| Status::new(Reason::ServiceUnavailable, why);
    let leader = store.leader().ok_or_else(|| unavailable("the cluster has no leader".into()))?;
    let address = Address::new(&NodeId(leader.as_str().into()), VolumeCopies::ACTOR);
    mesh.call::<VolumeCopies>(&address, request, limit).await.map(Some).map_err(|error| unavailable(error.to_string()))
}

impl VolumeCopies {
    /// The child `volume-copies` of a replica's supervisor.
    pub fn child(holders: CopyHolders) -> Child {
        let this = Self { holders: Arc::new(holders), rescues: Arc::default() };
        this.holders.writer.mesh.exports().serve::<Self>(Self::ACTOR, Arc::new(this.clone()));
        Service::child("volume-copies", move || {
            let this = this.clone();
            async move {
                loop {
                    while !this.leads() {
                        tick::sleep(POLL_INTERVAL).await;
                    }
                    Box::pin(this.lead()).await;
                    this.holders.forget();
                }
            }
        })
    }

    fn leads(&self) -> bool {
        let store = self.holders.writer.store();
        store.leads() && store.level() >= level::CLOSED_DEFAULTS
    }

    /// A rescue has priority. During a restore, volumes may seem deleted.
    fn may_copy(&self) -> bool {
        self.leads() && !self.rescues.is_running() && self.holders.writer.store().get(&restore::mark_key()).is_none()
    }

    async fn lead(&self) {
        let (elected, mut running) = (Instant::now(), FuturesUnordered::new());
        while self.leads() {
            let mut pause = POLL_INTERVAL;
            let is_idle = |view: &CopyView| {
                view.volumes.is_empty() && self.holders.state.lock().disks.is_empty() && elected.elapsed() < IDLE_DELAY
            };
            if let Some(view) = self.holders.view().filter(|view| !is_idle(view)) {
                pause += PAUSE_PER_VOLUME * u32::try_from(view.volumes.len()).unwrap_or(u32::MAX);
                self.holders.survey_due(&view, false).await;
                running.extend(self.start_tasks(&Arc::new(view)));
            }
            tokio::select! {
                biased;
                Some(_) = running.next() => {}
                () = tick::sleep(pause) => {}
            }
        }
        running.count().await;
    }

    fn start_tasks(&self, view: &Arc<CopyView>) -> Vec<JoinHandle<()>> {
        let mut started = Vec::new();
        let may_copy = self.may_copy();
        let mut state = self.holders.state.lock();
        state.observe(view);
        while let Some(task) = state.next_task(view).filter(|_| may_copy) {
            let source = match &task {
                CopyTask::Copy { volume, .. } => view.volumes.get(volume).map_or_default(|volume| volume.node.clone()),
                CopyTask::Check { .. } | CopyTask::Prune { .. } => String::new(),
            };
            state.running.insert(task.clone(), source);
            let (this, view) = (self.clone(), view.clone());
            started.push(spawn_bounded(async move {
                let interrupted = async {
                    while this.may_copy() {
                        sleep(INTERRUPT_INTERVAL).await;
                    }
                };
                Box::pin(tasks::run(&this.holders, &view, &task, interrupted)).await;
                this.holders.state.lock().running.remove(&task);
            }));
        }
        started
    }
}

#[async_trait]
impl Handler<Self> for VolumeCopies {
    async fn handle(&self, from: &NodeId, request: CopyRequest) -> Result<CopyResponse, Rejection> {
        let holders = &self.holders;
        if !is_replica(holders.writer.store(), &from.0) {
            return Err(Rejection::Forbidden(format!("node {from} is neither a voter nor a standby")));
        }
        let view = holders.view().filter(|_| self.leads());
        let view = view.ok_or_else(|| Rejection::Failed("the leader is changing".into()))?;
        if !view.volumes.is_empty() && matches!(request, CopyRequest::List | CopyRequest::LastCopies(_)) {
            // The last survey stands for a node that is slow.
            let _ = timeout(SURVEY_TIMEOUT, Box::pin(holders.survey_due(&view, true))).await;
        }
        Ok(match request {
            CopyRequest::Report => {
                CopyResponse::Report((!view.volumes.is_empty()).then(|| holders.state.lock().report(&view)))
            }
            CopyRequest::List => {
                CopyResponse::List(holders.state.lock().versions(&view).take(MAX_LISTED).cloned().collect())
            }
            CopyRequest::LastCopies(node) => CopyResponse::LastCopies(holders.last_copies(&view, &node)),
            CopyRequest::Rescue(json) => {
                let request = shoal_model::json_text::read(json.as_bytes());
                let request = request.map_err(|error| Rejection::Failed(error.to_string()))?;
                CopyResponse::Rescue(Box::pin(self.rescues.serve(holders, request)).await)
            }
        })
    }
}
