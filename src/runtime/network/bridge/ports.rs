//! Ports of the node that lead to its pods.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::{BridgeNetwork, write_tables};
use crate::Error;
use crate::network::Protocol;
use crate::network::ipam::Allocation;
use crate::network::services::conntrack::{self, RemovedBackend};
use crate::nft::{Forward, NftTable};
use shoal_model::CollectTree as _;
use shoal_world::task::spawn_blocking;

impl BridgeNetwork {
    /// Opens the pod's host ports.
    pub(super) async fn open_ports(&self, record: &Allocation) -> Result<(), Error> {
        let forwards: Vec<Forward> = record.forwards().collect();
        if forwards.is_empty() {
            return Ok(());
        }
        let _one_at_a_time = self.filter.lock().await;
        write_tables(&self.tables, NftTable::add, &forwards).await?;
        forget_datagrams(&forwards, |_| None).await;
        Ok(())
    }

    /// Closes the pod's host ports.
    pub(super) async fn close_ports(&self, record: &Allocation) -> Result<(), Error> {
        let forwards: Vec<Forward> = record.forwards().collect();
        if forwards.is_empty() {
            return Ok(());
        }
        let _one_at_a_time = self.filter.lock().await;
        if write_tables(&self.tables, NftTable::remove, &forwards).await.is_err() {
            // Somebody has changed the table, or an attach was cut off before it opened them: write it as it should be.
            let mut kept = self.ipam.lock().forwards();
            kept.retain(|forward| !forwards.contains(forward));
            write_tables(&self.tables, NftTable::replace, &kept).await?;
        }
        forget_datagrams(&forwards, |forward| Some((forward.pod, forward.port.container_port))).await;
        Ok(())
    }
}

/// Lets go of what the kernel remembers of datagrams to host ports: they go where the first one of a client went, for as long as it
/// sends. `led_to` says where that was; `None`: to nobody.
async fn forget_datagrams(forwards: &[Forward], led_to: impl Fn(&Forward) -> Option<(IpAddr, u16)>) {
    let udp = forwards.iter().filter(|forward| forward.port.protocol == Protocol::Udp);
    let gone: BTreeSet<RemovedBackend> = udp
        .map(|forward| RemovedBackend {
            protocol: Protocol::Udp,
            target: led_to(forward),
            front: (forward.port.host.ip(), forward.port.host.port()),
            is_sticky: false,
        })
        .collect_tree();
    if gone.is_empty() {
        return;
    }
    let forgotten = spawn_blocking(move || conntrack::forget(&gone)).await;
    if let Ok(Err(error)) = forgotten {
        tracing::warn!(%error, "failed to delete the conntrack entries of a host port; clients may still be routed to a deleted pod");
    }
}
