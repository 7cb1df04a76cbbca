//! The feature level: what every replica of a cluster can do.
//!
//! A release that writes into the log what older ones do not know, or would take otherwise, has a higher level. The leader
//! writes the new level into the log once every replica has said that it can; only from that entry on may the new be used.
//! After an upgrade that happens only at its finalization, so that the upgrade can be rolled back until then.
//! A replica that meets a level above its own stops before it applies anything that it would misunderstand.

#[cfg(test)]
mod tests;

use super::raft::LogCommand;
use super::{Error, Store};

/// The level of this release; 1 is the first that has one.
pub const OWN: u32 = CLOSED_DEFAULTS;
/// From here on the state has a running digest; see [`super::digest`].
pub const DIGEST: u32 = 2;
/// From here on transactions may expect [`Expect::NotTerminating`](super::Expect::NotTerminating).
pub const NOT_TERMINATING: u32 = 3;
/// From here on transactions may add to what an object counts; see [`OpAction::Reserve`](super::OpAction::Reserve).
pub const RESERVE: u32 = 4;
/// From here on nodes may be workers; see [`super::worker`].
pub const WORKERS: u32 = 5;
/// From here on events are kept off the log; see [`super::side`].
pub const SIDE_STORES: u32 = 6;
/// From here on transactions may charge a budget; see [`OpAction::Disrupt`](super::OpAction::Disrupt).
pub const DISRUPT: u32 = 6;
/// From here on only pods that opt in are fenced; see `docs/operate/failures.md`.
pub const FAILURE_POLICY: u32 = 7;
/// From here on the ServiceAccount signing keys are stored under [`super::record::TOKEN_KEYS`], not in a Secret.
/// Older replicas would not find them there, and would write them to disk unencrypted.
pub const TOKEN_KEYS: u32 = 8;
/// From here on a CustomResourceDefinition may serve several versions through a conversion webhook. Older replicas
/// would not call it, and would store objects without the fields that it renames.
pub const CONVERSION_WEBHOOKS: u32 = 9;
/// From here on the store may hold objects of the kinds that Kubernetes 1.37 added. Older replicas would not send them
/// to workers, or delete them with their namespace.
pub const KUBERNETES_1_37: u32 = 10;
/// From here on local volumes may be snapshotted, restored and moved, and changes undone. Older replicas would
/// provision an empty volume in place of a copy, and would not record history.
pub const PROCEDURES: u32 = 11;
/// From here on the leader records which nodes serve Ingress, and every replica reports its direct links. Older nodes
/// would not follow that record, and report nothing.
pub const RETURNING_NODES: u32 = 12;
/// From here on an upgraded cluster adopts the restrictions and the encryption that a new cluster has by default. Older
/// nodes would enforce none of them.
pub const CLOSED_DEFAULTS: u32 = 13;

/// What this process can do. Builds for tests may be told of less: an older release then meets a newer cluster.
pub fn able() -> u32 {
    #[cfg(debug_assertions)]
    if let Some(told) = std::env::var("SHOAL_TEST_FEATURE_LEVEL").ok().and_then(|told| told.parse().ok()) {
        return told;
    }
    OWN
}

impl Store {
    /// What every replica can do, as far as the log here says.
    pub fn level(&self) -> u32 {
        self.inner.consensus.machine().level()
    }

    /// Raises the level, on the leader, as far as every replica that there is can go; gives the level then. One that does not
    /// answer holds it up.
    ///
    /// # Errors
    /// [`Error::NotLeader`]; [`Error::Unavailable`], where it may have been done.
    pub async fn raise_level(&self) -> Result<u32, Error> {
        self.check_leads()?;
        let survey = self.survey().await;
        let others = survey.others.iter().map(|one| one.end.as_ref().map_or(0, |end| end.level));
        let able = others.chain([survey.own.level]).min().unwrap_or_default();
        if able > self.level() {
            let consensus = &self.inner.consensus;
            let _ = consensus.while_leading(consensus.propose(LogCommand::Level(able))).await?;
        }
        Ok(self.level())
    }
}

/// Lets a replica that can do `able` take part at `level`.
///
/// # Errors
/// [`Error::Newer`].
pub fn check(level: u32, able: u32) -> Result<(), Error> {
    if level <= able {
        return Ok(());
    }
    Err(Error::Newer(format!(
        "the cluster is at feature level {level}, but this release supports only level {able}; install the release \
         that the other nodes run. Nothing was changed"
    )))
}
