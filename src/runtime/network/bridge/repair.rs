//! What somebody else has done to the bridge, the pods' links or the table is put right, while the pods run.

use std::path::Path;
use std::sync::atomic::Ordering;

use super::{BridgeNetwork, on_this_thread, raise, write_tables};
use crate::Error;
use crate::netns::{self, NamespaceKind};
use crate::network::ipam::Allocation;
use crate::network::{link, sysctl};
use crate::nft::{self, NftTable};

impl BridgeNetwork {
    /// Looks at all of it.
    pub(super) async fn put_right(&self) -> Result<(), Error> {
        self.mend_bridge().await?;
        let uids = self.ipam.lock().uids();
        for uid in uids {
            let lock = self.pod_lock(&uid);
            let _alone = lock.lock().await;
            let (record, dir) = {
                let ipam = self.ipam.lock();
                (ipam.get(&uid).cloned(), ipam.dir(&uid)?)
            };
            let Some(record) = record.filter(|_| netns::is_pinned(&netns::pin_path(&dir, NamespaceKind::Net))) else {
                continue;
            };
            if let Err(error) = self.mend(&uid, &record, &dir).await {
                tracing::warn!(uid, %error, "failed to repair a pod's network interface");
            }
        }
        self.mend_filter().await
    }

    async fn mend_bridge(&self) -> Result<(), Error> {
        let known = self.bridge.load(Ordering::Relaxed);
        if link::find(&self.host, &self.options.bridge).await?.is_some_and(|link| link.header.index == known) {
            return self.options.pod_cidr.families().try_for_each(sysctl::forward);
        }
        tracing::warn!(bridge = self.options.bridge, "the pod bridge is missing; recreating it");
        let (bridge, _) = raise(&self.host, &self.options).await?;
        self.bridge.store(bridge, Ordering::Relaxed);
        Ok(())
    }

    /// Puts a pod's link back on the bridge, and makes it again where it is gone: what runs in the pod goes on.
    pub(super) async fn mend(&self, uid: &str, record: &Allocation, dir: &Path) -> Result<(), Error> {
        let Some(pair) = self.pair(uid, record) else { return Ok(()) };
        if let Some(found) = link::find(&self.host, &pair.outside).await? {
            return link::lead_to(&self.host, &found, pair.bridge, self.isolated).await;
        }
        tracing::warn!(uid, "a pod's network interface is missing; recreating it");
        let pin = netns::pin_path(dir, NamespaceKind::Net);
        netns::in_thread(move || rejoin(&pin, &pair)).await
    }

    /// Writes the table again where it is gone.
    pub(super) async fn mend_filter(&self) -> Result<(), Error> {
        let now = nft::generation::read()?;
        if *self.generation.lock() == Some(now) {
            return Ok(());
        }
        let _one_at_a_time = self.filter.lock().await;
        let mut is_whole = true;
        for table in &self.tables {
            is_whole &= table.has_rules().await?;
        }
        if !is_whole {
            tracing::warn!(
                table = self.options.nft_table,
                "the nftables table of the pod network is missing; recreating it"
            );
            let forwards = self.ipam.lock().forwards();
            write_tables(&self.tables, NftTable::replace, &forwards).await?;
        }
        *self.generation.lock() = Some(now);
        Ok(())
    }
}

/// Runs on a thread of its own.
pub(super) fn rejoin(namespace: &Path, pair: &link::Pair) -> Result<(), Error> {
    on_this_thread(async {
        let host = link::connect()?;
        netns::enter(namespace)?;
        link::join(&host, &link::connect()?, pair).await
    })
}
