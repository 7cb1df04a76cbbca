//! Deletes the conntrack entries of TCP connections that wait for a removed endpoint.
//!
//! The kernel keeps such an entry for two minutes. During that time it sends each retransmitted SYN to the removed
//! endpoint, and also the SYN of any new connection that reuses the client's port.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_node::net::Protocol;
use shoal_node::net::frontends::{Backends, Clients, Frontend};

use super::conntrack::{self, UnansweredConnection};
use crate::Error;

/// The time that a terminating endpoint has to answer. It is shorter than the wait for a SYN's first retransmission, and
/// it limits how often the kernel walks its table.
const GRACE: Duration = Duration::from_millis(500);

pub(super) type Frontends = BTreeMap<Frontend, Arc<Backends>>;

#[derive(Default, PartialEq, Eq)]
enum Progress {
    #[default]
    Idle,
    Sweeping,
    Requested,
}

/// Sweeps on at most one thread, so that a change of the rules does not wait for it.
#[derive(Default)]
pub(super) struct UnansweredSweeper(Arc<Mutex<Progress>>);

impl UnansweredSweeper {
    /// Starts a sweep, or repeats the one that is in progress.
    pub fn request(&self, frontends: &Arc<Mutex<Frontends>>) {
        let mut progress = self.0.lock();
        if std::mem::replace(&mut *progress, Progress::Requested) != Progress::Idle {
            return;
        }
        let (shared, frontends) = (self.0.clone(), frontends.clone());
        let started = std::thread::Builder::new().name("shoal-conntrack".into()).spawn(move || {
            while take_request(&shared) {
                if let Err(error) = sweep(&frontends) {
                    tracing::debug!(%error, "failed to delete the conntrack entries of unanswered connections");
                }
            }
        });
        if started.is_err() {
            *progress = Progress::Idle;
        }
    }
}

fn take_request(progress: &Mutex<Progress>) -> bool {
    let mut progress = progress.lock();
    let is_requested = *progress == Progress::Requested;
    *progress = if is_requested { Progress::Sweeping } else { Progress::Idle };
    is_requested
}

fn sweep(frontends: &Mutex<Frontends>) -> Result<(), Error> {
    let find = || {
        let mut found = conntrack::unanswered_connections()?;
        let frontends = frontends.lock();
        found.retain(|connection| is_stale(&frontends, connection.service, connection.endpoint));
        Ok::<_, Error>(found)
    };
    let first = find();
    std::thread::sleep(GRACE);
    let first = first?;
    if first.is_empty() {
        return Ok(());
    }
    conntrack::delete(first.intersection(&find()?).map(UnansweredConnection::entry))
}

/// Whether `service` is the address of a Service that does not have `endpoint`, for any kind of client.
///
/// A node port also matches other programs' translations of that port. A deletion costs them one retransmission.
fn is_stale(frontends: &Frontends, service: SocketAddr, endpoint: SocketAddr) -> bool {
    let any_address: IpAddr =
        if service.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let candidates = [Clients::Cluster, Clients::Any].into_iter().flat_map(|clients| {
        [service.ip(), any_address].map(|address| Frontend {
            clients,
            address,
            protocol: Protocol::Tcp,
            port: service.port(),
        })
    });
    let matches: Vec<_> = candidates.filter_map(|frontend| frontends.get(&frontend)).collect();
    let endpoint = (endpoint.ip(), endpoint.port());
    !matches.is_empty()
        && matches.iter().all(|backends| !backends.is_delegated && !backends.targets.contains(&endpoint))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_removed_endpoints_of_own_services_are_stale() {
        let entry = |clients, address: &str, port, targets: &[&str]| {
            let targets = targets.iter().map(|ip| (ip.parse().unwrap(), 8080)).collect();
            let backends = Backends { targets, is_delegated: port == 81, ..Backends::default() };
            (Frontend { clients, address: address.parse().unwrap(), protocol: Protocol::Tcp, port }, Arc::new(backends))
        };
        let frontends = Frontends::from([
            entry(Clients::Any, "10.96.0.5", 80, &["10.244.0.2"]),
            entry(Clients::Any, "10.96.0.5", 81, &[]),
            entry(Clients::Any, "0.0.0.0", 30080, &["10.244.0.2"]),
            entry(Clients::Cluster, "0.0.0.0", 30080, &["10.244.0.2", "10.244.1.2"]),
        ]);
        for (service, endpoint, expected) in [
            ("10.96.0.5:80", "10.244.0.2:8080", false),
            ("10.96.0.5:80", "10.244.0.3:8080", true),
            ("10.96.0.5:81", "10.244.0.3:8080", false),
            ("10.96.0.6:80", "10.244.0.3:8080", false),
            ("192.0.2.1:30080", "10.244.1.2:8080", false),
            ("192.0.2.1:30080", "10.244.0.3:8080", true),
            ("[2001:db8::1]:30080", "[fd00::3]:8080", false),
        ] {
            let found = is_stale(&frontends, service.parse().unwrap(), endpoint.parse().unwrap());
            assert_eq!(found, expected, "{service} to {endpoint}");
        }
    }
}
