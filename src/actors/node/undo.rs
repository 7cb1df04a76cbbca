//! The tasks that keep the undo history and the volume trash within the `undo` settings.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::service::Service as Task;
use crate::settings::LiveSettings;
use crate::supervisor::Child;
use shoal_procedure::undo::retention::HistoryLimits;
use shoal_registry::Registry;
use shoal_runtime::volume::{LocalVolumes, TrashLimits};
use shoal_world::task::{TaskError, spawn_blocking};
use shoal_world::tick;

/// How often the free disk space is checked. A workload can fill the margin above the eviction threshold quickly.
const SPACE_INTERVAL: Duration = Duration::from_secs(2);
/// The longest time by which a volume outlasts `undo.keep`.
const EXPIRY_INTERVAL: Duration = Duration::from_mins(1);

/// Applies the settings before the node serves or deletes anything, and returns the tasks.
pub fn children(registry: &Arc<Registry>, volumes: Option<Arc<LocalVolumes>>, settings: &LiveSettings) -> Vec<Child> {
    apply(registry, volumes.as_deref(), settings);
    let trash = volumes.clone().map(|volumes| {
        let registry = Arc::clone(registry);
        let settings = settings.clone();
        Task::child("undo/trash", move || sweep_trash(Arc::clone(&registry), Arc::clone(&volumes), settings.clone()))
    });
    let registry = Arc::clone(registry);
    let settings = settings.clone();
    let history = Task::child("undo/history", move || {
        let registry = Arc::clone(&registry);
        let volumes = volumes.clone();
        let settings = settings.clone();
        async move {
            let follow = async {
                let mut changes = settings.subscribe();
                loop {
                    apply(&registry, volumes.as_deref(), &settings);
                    if changes.changed().await.is_err() {
                        return;
                    }
                }
            };
            futures::join!(follow, registry.expire_history());
            Ok(())
        }
    });
    trash.into_iter().chain([history]).collect()
}

fn apply(registry: &Registry, volumes: Option<&LocalVolumes>, settings: &LiveSettings) {
    let undo = settings.current().undo;
    registry.set_trash_limit(undo.max_volume_bytes);
    registry.set_history_limits(HistoryLimits { keep: undo.keep, max_bytes: undo.max_bytes });
    registry.require_purge_verb(undo.require_purge_verb);
    if let Some(volumes) = volumes {
        volumes.trash().set_limits(TrashLimits { keep: undo.keep, max_bytes: undo.max_volume_bytes });
        volumes.trash().notify();
    }
}

async fn sweep_trash(
    registry: Arc<Registry>,
    volumes: Arc<LocalVolumes>,
    settings: LiveSettings,
) -> Result<(), TaskError> {
    let mut expired_at = Instant::now();
    loop {
        let is_changed = tokio::select! {
            biased;
            () = volumes.trash().changed() => true,
            () = tick::sleep(SPACE_INTERVAL) => false,
        };
        let is_due = is_changed || expired_at.elapsed() >= EXPIRY_INTERVAL.min(settings.current().undo.keep / 16);
        if is_due {
            expired_at = Instant::now();
        }
        let now = registry.world().clock.now();
        let own = Arc::clone(&volumes);
        let sweep = move || {
            let released = own.release_old_trash(now);
            if is_due {
                own.expire_unfinished(now);
                own.trash().expire(now)?;
            }
            released
        };
        spawn_blocking(sweep).await??;
    }
}
