//! Keeps the history within its limits. The leader deletes rows; an idle cluster writes only when one expires.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::try_join_all;
use tokio::time::Instant;

use super::rows;
use crate::Registry;
use shoal_model::{Revision, Scope, Timestamp};
use shoal_procedure::undo::retention::{HistoryLimits, MIN_ROW_BYTES, plan_expiry};
use shoal_store::record::{UNDO_HISTORY, UNDO_SECRETS};
use shoal_store::{ChangeKind, Store, Txn};
use shoal_world::pool;
use shoal_world::tick;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time for which new rows are not examined, and for which expired rows are collected into one transaction.
const BATCH_INTERVAL: Duration = Duration::from_mins(1);
/// New rows are examined at once when they make up one in this many bytes of the limit.
const GROWTH_DIVISOR: u64 = 4;
/// On a full disk the history shrinks to one in this many bytes of its limit.
const FULL_DISK_DIVISOR: u64 = 8;
/// Transactions that are in flight at a time, so that they share syncs.
const CONCURRENT_COMMITS: usize = 8;

/// What the leader knows since it last examined all rows.
struct LastScan {
    at: Instant,
    limits: HistoryLimits,
    next_expiry: Option<Timestamp>,
    /// The revision up to which new rows are counted in `added_bytes`.
    counted: Revision,
    added_bytes: u64,
}

impl Registry {
    /// Sets `undo.keep` and `undo.max_bytes`. The history is recorded only after the first call.
    pub fn set_history_limits(&self, limits: HistoryLimits) {
        *self.history.limits.write() = Some(limits);
    }

    /// Sets `undo.max_volume_bytes`, for the warnings about deletions.
    pub fn set_trash_limit(&self, max_bytes: u64) {
        self.history.max_volume_bytes.store(max_bytes, Ordering::Relaxed);
    }

    /// Sets `undo.require_purge_verb`.
    pub fn require_purge_verb(&self, is_required: bool) {
        self.history.requires_purge_verb.store(is_required, Ordering::Relaxed);
    }

    /// Applies purges to the change log, and deletes expired rows while this node is the leader. Never returns.
    pub async fn expire_history(&self) {
        let mut last: Option<LastScan> = None;
        let mut purged = Revision(0);
        loop {
            tick::sleep(CHECK_INTERVAL).await;
            purged = self.purge_change_log(purged);
            let limits = *self.history.limits.read();
            let Some(mut limits) = limits.filter(|_| self.store.leads()) else {
                last = None;
                continue;
            };
            if self.store.stats().disk_full {
                limits.max_bytes /= FULL_DISK_DIVISOR;
            }
            if last.as_mut().is_none_or(|last| last.is_outdated(&self.store, limits, self.world.clock.now())) {
                let scanned = self.delete_expired(limits).await;
                last = scanned.inspect_err(|error| tracing::debug!(%error, "failed to expire the undo history")).ok();
            }
        }
    }

    async fn delete_expired(&self, limits: HistoryLimits) -> Result<LastScan, shoal_store::Error> {
        let counted = self.store.revision();
        let keys = rows::keys(&self.store, None);
        let now = self.world.clock.now();
        let expired = pool::run(keys.len() * size_of::<Scope>(), async { plan_expiry(&keys, limits, now) }).await;
        drop(keys);
        for batch in expired.keys.chunks(Txn::MAX_OPS * CONCURRENT_COMMITS) {
            let mut commits = Vec::new();
            for keys in batch.chunks(Txn::MAX_OPS) {
                commits.push(rows::delete(&self.store, keys, 0));
            }
            try_join_all(commits).await?;
        }
        Ok(LastScan { at: Instant::now(), limits, next_expiry: expired.next, counted, added_bytes: 0 })
    }
}

impl LastScan {
    fn is_outdated(&mut self, store: &Store, limits: HistoryLimits, now: Timestamp) -> bool {
        if limits != self.limits || self.count_new_rows(store).is_err() {
            return true;
        }
        let has_work = self.added_bytes > 0 || self.next_expiry.is_some_and(|expiry| expiry <= now);
        let has_waited = self.at.elapsed() >= BATCH_INTERVAL.min(limits.keep / 16);
        self.added_bytes > limits.max_bytes / GROWTH_DIVISOR || (has_work && has_waited)
    }

    /// Polls the store's changes. A watch that waited would be woken by every write.
    fn count_new_rows(&mut self, store: &Store) -> Result<(), shoal_store::Error> {
        let revision = store.revision();
        if revision == self.counted {
            return Ok(());
        }
        for resource in [UNDO_HISTORY, UNDO_SECRETS] {
            let mut watch = store.watch(Scope { resource: Some(resource.into()), ..Scope::ALL }, self.counted)?;
            while let Some(batch) = watch.poll()? {
                let added =
                    batch.changes.iter().filter(|change| change.kind == ChangeKind::Created && change.at <= revision);
                self.added_bytes +=
                    added.map(|change| MIN_ROW_BYTES.max(change.record.value.len() as u64)).sum::<u64>();
                if batch.revision >= revision {
                    break;
                }
            }
        }
        self.counted = revision;
        Ok(())
    }
}
