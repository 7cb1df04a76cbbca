//! The node's DNS server, as a child that listens again where it did.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::service::Service as Task;
use crate::supervisor::Child;
use shoal_edge::dns::{DnsOptions, DnsServer, DnsSockets};
use shoal_model::IpRanges;
use shoal_plan::net::services::Services;
use shoal_view::ObjectCache;
use shoal_world::World;

/// The machine's own list of name servers.
const RESOLV_CONF: &str = "/etc/resolv.conf";

/// What the server is made from.
pub struct NodeDns<'a> {
    /// `cluster.local`.
    pub domain: &'a str,
    /// Addresses of all pods.
    pub pods: IpRanges,
    /// The address that all know it by, and the node's own.
    pub own: Vec<IpAddr>,
    /// Services and their endpoints.
    pub cache: Arc<ObjectCache>,
    /// Clock and randomness.
    pub world: &'a World,
}

impl NodeDns<'_> {
    /// The server, and the child that runs it.
    pub fn child(self, sockets: DnsSockets) -> (Arc<DnsServer>, Child) {
        let address = sockets.address;
        let own = self.own.into_iter().chain([address.ip()]).collect();
        let resolv_conf = PathBuf::from(RESOLV_CONF);
        let options = DnsOptions { domain: self.domain.to_owned(), clients: self.pods, resolv_conf, own };
        let cache = self.cache;
        let services = Arc::new(move || cache.snapshot().projection::<Services>());
        let server = DnsServer::new(options, services, self.world);
        let (first, kept) = (Arc::new(Mutex::new(Some(sockets))), Arc::clone(&server));
        let child = Task::child("dns", move || {
            let (sockets, server) = (first.lock().take(), Arc::clone(&kept));
            async move {
                let sockets = match sockets {
                    Some(sockets) => sockets,
                    None => DnsSockets::at(address).await?,
                };
                Ok(server.serve(sockets).await?)
            }
        });
        (server, child)
    }
}
