//! The wait for a store to catch up with its cluster, for as long as data arrives.

use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::Error;
use super::membership::NodeMembership;
use crate::agent::state_guard::StateGuard;
use crate::settings::NodeSettings;
use shoal_mesh::address::Class;
use shoal_mesh::handle::Mesh;
use shoal_store::Store;
use shoal_world::World;

/// A transfer that delivers nothing for this long has stalled.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a member with an outdated store waits for the first data.
const FIRST_DATA_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a member whose store is current waits for the entries it missed.
const CURRENT_STORE_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval at which progress is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Delays the start of the API until the store has caught up or the transfer has stalled. A member
/// then starts with its local state; the agent's guard protects its pods.
///
/// # Errors
/// If the store fails, or a node that has just joined receives nothing.
pub async fn at_start(
    store: &Store,
    mesh: &Mesh,
    place: &NodeMembership,
    settings: &NodeSettings,
    world: &World,
) -> Result<(), Error> {
    if store.leads() {
        return Ok(());
    }
    let is_current = StateGuard::beside(store, world.disk.clone()).is_current();
    let wait = async {
        if is_current {
            return timeout(CURRENT_STORE_TIMEOUT, store.caught_up())
                .await
                .map_or(Ok(false), |done| done.map(|()| true));
        }
        while_data_arrives(store, mesh, if place.is_new() { STALL_TIMEOUT } else { FIRST_DATA_TIMEOUT }).await
    };
    let caught_up = tokio::select! {
        biased;
        caught_up = wait => caught_up,
        // A removed replica receives nothing; the running node rejoins.
        _ = store.removed(), if !place.is_new() => return Ok(()),
    };
    match caught_up {
        Ok(true) => Ok(()),
        Ok(false) if place.joined_now => Err(Error::NoObjects { port: settings.listen.port() }),
        Ok(false) => {
            tracing::warn!("the leader has not been reached yet; starting with the local state");
            Ok(())
        }
        Err(source) => Err(Error::Store { dir: store.directory().display().to_string(), source }),
    }
}

/// Returns true once `store` has caught up. Returns false if no data arrives within
/// `first_data_timeout`, or later within [`STALL_TIMEOUT`].
///
/// # Errors
/// If the store fails.
pub async fn while_data_arrives(
    store: &Store,
    mesh: &Mesh,
    first_data_timeout: Duration,
) -> Result<bool, shoal_store::Error> {
    // Snapshot chunks travel in the class `Watch`.
    let progress =
        || (store.revision(), store.log_end(), mesh.links().counters().frames_received.of(Class::Watch).get());
    let (mut seen, mut deadline) = (progress(), Instant::now() + first_data_timeout);
    while Instant::now() < deadline {
        if let Ok(caught_up) = timeout(POLL_INTERVAL, store.caught_up()).await {
            return caught_up.map(|()| true);
        }
        if seen != progress() {
            (seen, deadline) = (progress(), Instant::now() + STALL_TIMEOUT);
        }
    }
    Ok(false)
}
