//! A node that must begin anew asks for it here; the process ends the tree, does what only can be done then, and starts it.

use std::sync::Arc;

use tokio::sync::watch;

use super::member_check::out::OutRecord;
use shoal_store::recovery::Rebuild;

/// Why the tree is to end and to start again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Restart {
    /// The store is made the beginning of a recovered cluster between.
    Recover(Rebuild),
    /// The node takes a new number at its start.
    Rejoin,
    /// The node has received this Raft node ID, and switches to it between the two processes.
    Renumber(u64),
    /// The node has written a trial of another binary, which a guard starts.
    Upgrade,
    /// The node is out of its cluster. The next process only takes it down.
    Out(OutRecord),
}

/// Where it is asked for. Clones are the same place; the first wish stays.
#[derive(Debug, Clone, Default)]
pub struct Restarts(Arc<watch::Sender<Option<Restart>>>);

impl Restarts {
    /// Asks for a restart.
    pub fn ask(&self, restart: Restart) {
        self.0.send_if_modified(|asked| {
            let first = asked.is_none();
            asked.get_or_insert(restart);
            first
        });
    }

    /// Waits until one is asked for. Cancel-safe.
    pub async fn asked(&self) -> Restart {
        let mut asked = self.0.subscribe();
        loop {
            if let Some(restart) = asked.borrow_and_update().clone() {
                return restart;
            }
            if asked.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}
