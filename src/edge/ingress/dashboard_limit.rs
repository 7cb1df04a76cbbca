//! Limits the dashboard requests in flight, in total and for each client.
//!
//! Each request occupies a connection to an API server before it is authenticated. An API server accepts 2,048
//! connections from this node's address, and the node's pods need them too. A WebSocket counts only until its upgrade,
//! which needs a session.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

use super::quota::client_network;
use shoal_model::Cidr;

pub(super) const MAX_REQUESTS: usize = 256;
/// A page loads its scripts and its first lists concurrently, and users behind NAT share an address.
pub(super) const MAX_REQUESTS_PER_CLIENT: usize = 64;

/// The number of requests in flight of each client that has any. Clones share the numbers.
#[derive(Clone, Default)]
pub(super) struct DashboardLimit(Arc<Mutex<BTreeMap<Cidr, usize>>>);

/// Counts one request until it is dropped.
pub(super) struct DashboardPermit {
    limit: DashboardLimit,
    client: Cidr,
}

impl DashboardLimit {
    /// Returns `None` at either limit.
    pub fn acquire(&self, address: IpAddr) -> Option<DashboardPermit> {
        let client = client_network(address);
        let mut counts = self.0.lock();
        let own = counts.get(&client).copied().unwrap_or(0);
        if own >= MAX_REQUESTS_PER_CLIENT || counts.values().sum::<usize>() >= MAX_REQUESTS {
            return None;
        }
        counts.insert(client, own + 1);
        Some(DashboardPermit { limit: self.clone(), client })
    }
}

impl Drop for DashboardPermit {
    fn drop(&mut self) {
        let mut counts = self.limit.0.lock();
        if let Some(count @ 2..) = counts.remove(&self.client) {
            counts.insert(self.client, count - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dashboard_permit_lasts_as_long_as_the_response_body() {
        let limit = DashboardLimit::default();
        let mut body = crate::ingress::response::ResponseBody::default();
        body.permits.push(Box::new(limit.acquire(IpAddr::from([127, 0, 0, 1])).unwrap()));
        assert_eq!(limit.0.lock().len(), 1);
        drop(body);
        assert!(limit.0.lock().is_empty());
    }
}
