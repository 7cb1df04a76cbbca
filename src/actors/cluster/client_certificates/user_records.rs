//! The ConfigMaps in `kube-system` that record user certificates and their revocations. A restore does not touch them.

use crate::cluster::cluster_config::{ClusterConfig, Entries};
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_mesh::identity::users::{RECORD_SHARDS, UserRecord, UserRevocations};
use shoal_mesh::identity::{Fingerprint, first_certificate};
use shoal_model::Timestamp;

const REVOKED_USERS: &str = "shoal-users-revoked";

/// Reads and writes the records.
pub struct UserRecords(pub ClusterConfig);

impl UserRecords {
    /// The revocations in this node's copy of the store.
    ///
    /// # Errors
    /// If they cannot be decoded.
    pub fn revocations(&self) -> Result<UserRevocations, Status> {
        decode(self.0.read(id::CONFIG_MAPS, REVOKED_USERS)?.as_ref().map(|page| &page.entries))
    }

    /// All unexpired records.
    ///
    /// # Errors
    /// If a ConfigMap cannot be decoded.
    pub fn list(&self, now: Timestamp) -> Result<Vec<UserRecord>, Status> {
        let shards: Result<Vec<_>, _> = (0..RECORD_SHARDS).map(|shard| self.shard(shard, now)).collect();
        Ok(shards?.concat())
    }

    /// Records a certificate in PEM.
    ///
    /// # Errors
    /// If the write fails.
    pub async fn add_certificate(&self, pem: &str, issuer: Fingerprint, now: Timestamp) -> Result<(), Status> {
        self.add(&UserRecord::of(&first_certificate(pem).map_err(Status::internal)?, issuer), now).await
    }

    /// Stores a record.
    ///
    /// # Errors
    /// If the write fails.
    pub async fn add(&self, record: &UserRecord, now: Timestamp) -> Result<(), Status> {
        let cutoff = self.revocations()?.cutoff(&record.name);
        let add = |known: Option<&Entries>| Ok(record.add_to(known.unwrap_or(&Entries::new()), cutoff, now));
        self.0.change(id::CONFIG_MAPS, &shard_name(UserRecord::shard_of(&record.name)), add).await
    }

    /// Revokes the certificates of `user`. Returns whether any has a record.
    ///
    /// # Errors
    /// If the write fails; 409 if too many users are revoked.
    pub async fn revoke(&self, user: &str, now: Timestamp) -> Result<bool, Status> {
        // A signer whose clock is ahead has dated its certificates after `now`.
        let records = self.shard(UserRecord::shard_of(user), now).unwrap_or_default();
        let latest = records.iter().filter(|record| record.name == user).map(|record| record.issued).max();
        let revoke = |known: Option<&Entries>| {
            let mut revoked = decode(known)?;
            revoked.prune(now);
            let newest = latest.max(revoked.cutoff(user));
            let before = newest.map_or(now, |newest| now.max(Timestamp(newest.0 + 1)));
            revoked.revoke(user, before).map_err(|error| Status::new(Reason::Conflict, error.to_string()))?;
            Ok::<_, Status>(revoked.to_data())
        };
        self.0.change(id::CONFIG_MAPS, REVOKED_USERS, revoke).await?;
        Ok(latest.is_some())
    }

    /// Removes expired records and revocations.
    ///
    /// # Errors
    /// If a write fails.
    pub async fn prune(&self, now: Timestamp) -> Result<(), Status> {
        for name in (0..RECORD_SHARDS).map(shard_name) {
            if self.0.read(id::CONFIG_MAPS, &name)?.is_some() {
                let prune = |known: Option<&Entries>| {
                    Ok::<_, Status>(known.map_or_default(|known| UserRecord::prune(known, now)))
                };
                self.0.change(id::CONFIG_MAPS, &name, prune).await?;
            }
        }
        if self.0.read(id::CONFIG_MAPS, REVOKED_USERS)?.is_none() {
            return Ok(());
        }
        let prune = |known: Option<&Entries>| {
            let mut revoked = decode(known)?;
            revoked.prune(now);
            Ok(revoked.to_data())
        };
        self.0.change(id::CONFIG_MAPS, REVOKED_USERS, prune).await
    }

    fn shard(&self, shard: u8, now: Timestamp) -> Result<Vec<UserRecord>, Status> {
        let entries = self.0.read(id::CONFIG_MAPS, &shard_name(shard))?.map_or_default(|page| page.entries);
        Ok(UserRecord::read_all(&entries, now).map(|(_, record)| record).collect())
    }
}

fn shard_name(shard: u8) -> String {
    format!("shoal-users-{shard}")
}

fn decode(entries: Option<&Entries>) -> Result<UserRevocations, Status> {
    let decoded = entries.map(UserRevocations::from_data).transpose();
    Ok(decoded.map_err(|error| Status::internal(error.to_string()))?.unwrap_or_default())
}
