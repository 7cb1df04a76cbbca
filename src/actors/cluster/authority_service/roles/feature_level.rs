//! The check that a worker's release can run the cluster's feature level before it is promoted.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use tokio::time::Instant;

use crate::cluster::senders;
use shoal_mesh::address::{Address, CallError, Class, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::router::{Handler, Protocol};
use shoal_mesh::sender::Senders;
use shoal_model::NodeId;
use shoal_store::level;

/// The timeout of one request.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a worker that failed the check is passed over.
const RECHECK_AFTER: Duration = Duration::from_secs(10);
/// The level of the only release that has workers but does not serve [`LevelCalls`].
const UNREPORTED_LEVEL: u32 = level::SIDE_STORES;

/// Requests the highest feature level that a node supports.
pub struct LevelCalls;

impl Protocol for LevelCalls {
    const ACTOR: &'static str = "feature-level";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = ();
    type Answer = u32;

    fn senders((): &()) -> Senders {
        senders::ROLE
    }
}

#[async_trait]
impl Handler<Self> for LevelCalls {
    async fn handle(&self, _: &NodeId, (): ()) -> Result<u32, Rejection> {
        Ok(level::able())
    }
}

/// The workers that recently failed the check. Bounded by the number of workers.
#[derive(Default)]
pub struct PassedOver(BTreeMap<String, Instant>);

impl PassedOver {
    /// Whether `node` failed the check within [`RECHECK_AFTER`].
    pub fn contains(&self, node: &str) -> bool {
        self.0.get(node).is_some_and(|checked| checked.elapsed() < RECHECK_AFTER)
    }

    /// Returns whether `node` supports the level `required`, and passes it over if not.
    pub async fn check(&mut self, mesh: &Mesh, node: &str, required: u32) -> bool {
        let to = Address::new(&NodeId(node.into()), LevelCalls::ACTOR);
        let supported = match mesh.call::<LevelCalls>(&to, (), CALL_TIMEOUT).await {
            Err(CallError::Refused(Rejection::UnknownActor(_))) => Ok(UNREPORTED_LEVEL),
            supported => supported,
        };
        if supported.as_ref().is_ok_and(|supported| *supported >= required) {
            return true;
        }
        // Entries outlive the pause, so that a worker is logged once and not at every check.
        self.0.retain(|_, checked| checked.elapsed() < 60 * RECHECK_AFTER);
        if self.0.insert(node.to_owned(), Instant::now()).is_none() {
            tracing::warn!(node, ?supported, required, "not promoting a worker that may not support the feature level");
        }
        false
    }
}
