//! Writes down where others are, so that a restart finds them without a seed; and how far the store is, so that a restart knows
//! it again.

use std::path::PathBuf;
use std::time::Duration;

use ractor::ActorProcessingErr;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::node::remembered::Remembered;
use crate::service::Service as Task;
use crate::supervisor::Child;
use shoal_mesh::join::MAX_PEERS;
use shoal_mesh::member::SharedView;
use shoal_store::Store;
use shoal_world::tick;

/// Least time between two writes, once [`FEW`] others are known.
const PAUSE: Duration = Duration::from_secs(5);
/// Time between two looks at the store, whose voters may change with nobody coming or going.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// Time between two notes of how far the store is, where it goes on: a copy that is older than that is found out.
const NOTE_EVERY: Duration = Duration::from_mins(1);
/// Whoever knows fewer than this may die with the only one that it could have asked: each is written down at once.
const FEW: usize = 5;

/// What remembering takes.
#[derive(Clone)]
pub struct Remember {
    /// Members.
    pub view: watch::Receiver<SharedView>,
    /// The replica.
    pub store: Store,
    /// What was remembered at the start.
    pub remembered: Remembered,
    /// The data directory.
    pub data: PathBuf,
}

impl Remember {
    /// The child `remember` of a supervisor.
    pub fn child(self) -> Child {
        Task::child("remember", move || {
            let this = self.clone();
            async move { this.run().await }
        })
    }

    async fn run(mut self) -> Result<(), ActorProcessingErr> {
        let mut noted = Instant::now();
        loop {
            let view = self.view.borrow_and_update().clone();
            // One of them may be this node.
            let others = view.reachable().filter(|member| !member.meta.addresses.is_empty()).take(MAX_PEERS + 1);
            let others: Vec<_> =
                others.map(|member| (member.node.to_string(), member.meta.addresses.clone())).collect();
            // Alone, what was known of others is all there is to find them by.
            let moved = view.reachable().nth(1).is_some() && self.remembered.meet(others);
            let before = self.remembered.store;
            let urgent = self.remembered.note(&self.store);
            let due = noted.elapsed() >= NOTE_EVERY && before != self.remembered.store;
            if moved || urgent || due {
                self.remembered.save(&self.data)?;
                noted = Instant::now();
            } else {
                self.remembered.store = before;
            }
            drop(view);
            if self.remembered.peers.len() >= FEW {
                tokio::time::sleep(PAUSE).await;
            }
            if let Ok(changed) = tick::wait_for(LOOK_EVERY, self.view.changed()).await {
                changed?;
            }
        }
    }
}
