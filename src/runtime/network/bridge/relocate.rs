//! Moves an attached pod into the network namespace that a CRI runtime has created for it.
//!
//! That namespace replaces the pod's pin, so repair, port forwarding and adoption need no knowledge of the runtime.

use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::mount::{MntFlags, MsFlags, mount, umount2};

use super::{BridgeNetwork, on_this_thread};
use crate::Error;
use crate::netns::{self, NamespaceKind};
use crate::network::link;

/// The network namespace of the calling thread.
const CURRENT: &str = "/proc/thread-self/ns/net";

impl BridgeNetwork {
    pub(super) async fn relocate(&self, uid: &str, namespace: &Path) -> Result<Vec<(IpAddr, u8)>, Error> {
        let lock = self.pod_lock(uid);
        let _alone = lock.lock().await;
        let record = self.ipam.lock().get(uid).cloned();
        let pair = record.and_then(|record| self.pair(uid, &record));
        let pair = pair.ok_or_else(|| Error::NotFound(format!("the network of pod {uid}")))?;
        let pin = netns::pin_path(&self.ipam.lock().dir(uid)?, NamespaceKind::Net);
        let addresses = pair.addresses.iter().zip(pair.pods.iter());
        let addresses = addresses.map(|(address, range)| (*address, range.prefix())).collect();
        let namespace = namespace.to_owned();
        let _turn = self.turns.acquire().await;
        netns::in_thread(move || on_this_thread(recreate_link(&namespace, &pin, &pair))).await?;
        Ok(addresses)
    }
}

/// Brings up `lo` in a namespace. The calling thread stays in that namespace.
pub(crate) fn raise_loopback(namespace: &Path) -> Result<(), Error> {
    netns::enter(namespace)?;
    on_this_thread(async { link::raise_loopback(&link::connect()?).await })
}

/// Runs on a thread of its own.
async fn recreate_link(namespace: &Path, pin: &Path, pair: &link::Pair) -> Result<(), Error> {
    let inode = || std::fs::metadata(CURRENT).ok().map(|namespace| namespace.ino());
    let host = link::connect()?;
    let host_inode = inode();
    netns::enter(namespace)?;
    if inode() == host_inode {
        return Err(Error::System(format!("{} is the node's own network namespace", namespace.display())));
    }
    link::remove(&host, &pair.outside).await?;
    replace_pin(pin).map_err(|error| Error::System(format!("failed to pin {}: {error}", namespace.display())))?;
    link::join(&host, &link::connect()?, pair).await
}

fn replace_pin(pin: &Path) -> nix::Result<()> {
    while netns::is_pinned(pin) {
        umount2(pin, MntFlags::MNT_DETACH)?;
    }
    mount(Some(CURRENT), pin, None::<&str>, MsFlags::MS_BIND, None::<&str>)
}
