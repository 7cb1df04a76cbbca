//! Runs one preview at a time, because each decodes all pods of the cluster. Users take turns.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::filters::user_shares::{Holder, UserShares};
use shoal_kube::status::{Reason, Status};
use shoal_registry::identity::Identity;

/// Requests that wait. They are divided among users like all requests.
const MAX_WAITING: usize = 64;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);

/// A queue in which each user, or the ServiceAccounts of each namespace, have at most one position.
pub(crate) struct PreviewTurns {
    waiting: UserShares,
    positions: parking_lot::Mutex<BTreeMap<Holder, Weak<Mutex<()>>>>,
    running: Arc<Mutex<()>>,
}

impl Default for PreviewTurns {
    fn default() -> Self {
        Self { waiting: UserShares::new(MAX_WAITING), positions: Default::default(), running: Arc::default() }
    }
}

impl PreviewTurns {
    /// Waits for the turn of `user`, which lasts until the result is dropped.
    ///
    /// # Errors
    /// 429 if the user has too many requests, or the wait is too long.
    pub(super) async fn take(&self, user: &Identity) -> Result<[OwnedMutexGuard<()>; 2], Status> {
        let _share = self.waiting.take(user, 1)?;
        let turn = async { [self.position(user).lock_owned().await, Arc::clone(&self.running).lock_owned().await] };
        let busy = |_| Status::new(Reason::TooManyRequests, "the server is busy; try again later");
        tokio::time::timeout(QUEUE_TIMEOUT, turn).await.map_err(busy)
    }

    fn position(&self, user: &Identity) -> Arc<Mutex<()>> {
        let holder = match user.account_namespace() {
            Some(namespace) => Holder::Namespace(namespace.into()),
            None => Holder::User(Arc::clone(&user.user)),
        };
        let mut positions = self.positions.lock();
        positions.retain(|_, position| position.strong_count() > 0);
        let position = positions.get(&holder).and_then(Weak::upgrade).unwrap_or_default();
        positions.insert(holder, Arc::downgrade(&position));
        position
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn preview_turns_alternate_between_namespaces() {
        let turns = PreviewTurns::default();
        let order = parking_lot::Mutex::new(Vec::new());
        let run = async |(namespace, name): (&'static str, &'static str)| {
            let _turn = turns.take(&Identity::account(namespace, name)).await.unwrap();
            order.lock().push(namespace);
            tokio::time::sleep(Duration::from_secs(1)).await;
        };
        futures::future::join_all([("busy", "a"), ("busy", "b"), ("busy", "c"), ("other", "a")].map(&run)).await;
        assert_eq!(*order.lock(), ["busy", "other", "busy", "busy"]);
    }
}
