//! A node's part in moves of local volumes. `shoal_procedure::volume_move::node` decides each task.
//!
//! - `mover`: the state that the tasks share, and the short tasks.
//! - `send`, `receive`: the two ends of a transfer. `link` is the stream between them.
//! - `marker`: the node's durable note of a move, which the mounter obeys.

mod link;
pub(super) mod marker;
mod mover;
mod receive;
mod send;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::sleep;

use self::mover::VolumeMover;
#[cfg(feature = "fuzz")]
pub use self::receive::fuzz::receive_volume;
use super::services::AgentServices;
use crate::service::Service;
use crate::supervisor::Child;
use shoal_kube::resource::id::PERSISTENT_VOLUMES;
use shoal_mesh::handle::Mesh;
use shoal_mesh::sender::Senders;
use shoal_model::Scope;
use shoal_plan::storage::moves::ActiveMove;
use shoal_procedure::volume_move::node::NodeMoveTask;
use shoal_runtime::Error;
use shoal_store::Record;
use shoal_view::{Stored as _, WatchEvent, Watcher};

/// The pause after a task that has failed.
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// The child `volume-moves`; `None` on a node without a mesh or without real volumes.
pub fn child(agent: &AgentServices, mesh: Option<&Mesh>) -> Option<Child> {
    let mover = Arc::new(VolumeMover {
        local: agent.volumes.local()?,
        mesh: mesh?.clone(),
        parts: agent.volume_services(),
        runtime: agent.runtime.clone(),
        puller: agent.puller.clone(),
        locks: Default::default(),
        changes: Default::default(),
    });
    // The handler accepts only the source of a recorded move.
    let receiver = Arc::new(receive::MoveStreams(mover.clone()));
    mover.mesh.exports().serve_streams(link::ACTOR, link::VERSION..=link::VERSION, Senders::Members, receiver);
    let gate = agent.state_gate();
    Some(Service::child("volume-moves", move || {
        let (mover, gate) = (mover.clone(), gate.clone());
        async move {
            gate.wait().await;
            Ok(run(&mover).await?)
        }
    }))
}

/// Runs the tasks of each volume that has a marker here or a move that involves this node.
async fn run(mover: &VolumeMover) -> Result<(), Error> {
    let mut watcher = Watcher::new(mover.parts.objects.clone(), Scope::resource(PERSISTENT_VOLUMES, None));
    // `involved` outlasts a move by one change, because the end of a move is a task too.
    let (mut involved, mut due, mut begun) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    let mut running = FuturesUnordered::new();
    loop {
        for name in due.difference(&begun).cloned().collect::<Vec<String>>() {
            due.remove(&name);
            begun.insert(name.clone());
            running.push(async move { (tend(mover, &name).await, name) });
        }
        tokio::select! {
            biased;
            event = watcher.next() => {
                let records = match event {
                    WatchEvent::Listed(records) => {
                        due.append(&mut involved);
                        due.extend(marker::names(&mover.local).await?);
                        records
                    }
                    WatchEvent::Changed(batch) => batch.changes.iter().map(|change| change.record.clone()).collect(),
                };
                for record in records.iter().filter(|record| record.key.is(PERSISTENT_VOLUMES)) {
                    let name = record.key.name.to_string();
                    let was_involved = involved.remove(&name);
                    involved.extend(involves(mover, record).then(|| name.clone()));
                    due.extend((was_involved || involved.contains(&name)).then_some(name));
                }
                mover.changes.send_replace(());
            }
            Some((is_idle, name)) = running.next() => {
                begun.remove(&name);
                due.extend((!is_idle).then_some(name));
            }
        }
    }
}

fn involves(mover: &VolumeMover, record: &Record) -> bool {
    let exists = || mover.parts.objects.get(&record.key).is_some();
    ActiveMove::of(&record.object())
        .is_some_and(|active| [active.source, active.target].contains(&mover.parts.node.name))
        && exists()
}

/// Runs one task of a volume. Returns whether it had none.
async fn tend(mover: &VolumeMover, name: &str) -> bool {
    let outcome = async {
        let _lock = mover.locks.lock(name).await;
        let Some((task, state)) = mover.confirmed_task(name).await? else { return Ok(true) };
        tracing::debug!(volume = name, ?task, "a step of a volume move begins");
        let done = match task {
            NodeMoveTask::Send => Box::pin(send::run(mover, &state)).await,
            task => Box::pin(mover.perform(task, &state)).await,
        };
        done.map(|()| false)
    };
    match outcome.await {
        Ok::<_, Error>(is_idle) => is_idle,
        Err(error) => {
            tracing::warn!(volume = name, %error, "a step of a volume move failed and will be repeated");
            sleep(RETRY_AFTER).await;
            false
        }
    }
}
