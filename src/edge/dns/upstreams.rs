//! A list of upstream servers, from `resolv.conf` or a stub domain, and the order in which to try them.

use std::net::{IpAddr, SocketAddr, SocketAddrV6};
use std::path::PathBuf;
use std::time::Duration;

use tokio::time::Instant;

use shoal_model::SharedSort as _;

/// How often `resolv.conf` is read.
const RESOLV_CONF_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long a failed server is tried last before one query tries it in its configured position again.
const RETRY_FAILED_AFTER: Duration = Duration::from_secs(5);
/// Maximum number of servers that one query tries.
const MAX_SERVERS_PER_QUERY: usize = 3;
/// Consecutive failures after which a server is reported as dead.
const DEAD_AFTER_FAILURES: u32 = 8;
const DNS_PORT: u16 = 53;

/// The servers in their configured order.
pub struct Upstreams {
    servers: Vec<Upstream>,
    file: Option<ResolvConf>,
}

struct Upstream {
    address: SocketAddr,
    /// Failures since the last response.
    failures: u32,
    /// Until this time the server is tried after the others.
    demoted_until: Option<Instant>,
}

struct ResolvConf {
    path: PathBuf,
    /// Addresses of this DNS server.
    own: Vec<IpAddr>,
    next_read: Option<Instant>,
    search_domains: Vec<String>,
}

impl Upstreams {
    /// The servers that a `resolv.conf` names at any time, except those in `own`.
    pub fn from_file(path: PathBuf, own: Vec<IpAddr>) -> Self {
        Self { servers: Vec::new(), file: Some(ResolvConf { path, own, next_read: None, search_domains: Vec::new() }) }
    }

    /// A fixed list.
    pub fn fixed(servers: Vec<SocketAddr>) -> Self {
        Self { servers: servers.into_iter().map(Upstream::new).collect(), file: None }
    }

    /// The servers for one query, in the order in which to try them.
    pub fn select(&mut self, now: Instant) -> Vec<SocketAddr> {
        self.reload(now);
        let mut ranked = Vec::with_capacity(self.servers.len());
        for server in &mut self.servers {
            let is_demoted = server.demoted_until.is_some_and(|until| now < until);
            if !is_demoted && server.failures > 0 {
                // Only this query risks the delay of a server that is still down.
                server.demoted_until = Some(now + RETRY_FAILED_AFTER);
            }
            ranked.push((if is_demoted { server.failures } else { 0 }, server.address));
        }
        ranked.shared_sort_by_key(|(failures, _)| *failures);
        ranked.into_iter().map(|(_, address)| address).take(MAX_SERVERS_PER_QUERY).collect()
    }

    /// Records whether a server has answered a query.
    pub fn record(&mut self, address: SocketAddr, has_answered: bool, now: Instant) {
        for server in self.servers.iter_mut().filter(|server| server.address == address) {
            server.failures = if has_answered { 0 } else { (server.failures + 1).min(DEAD_AFTER_FAILURES) };
            server.demoted_until = (!has_answered).then(|| now + RETRY_FAILED_AFTER);
        }
    }

    /// Servers that have failed many queries in a row.
    pub fn dead(&self) -> Vec<IpAddr> {
        let dead = self.servers.iter().filter(|server| server.failures >= DEAD_AFTER_FAILURES);
        dead.map(|server| server.address.ip()).collect()
    }

    /// The search domains in the `resolv.conf`.
    pub fn search_domains(&mut self, now: Instant) -> Vec<String> {
        self.reload(now);
        self.file.as_ref().map_or_default(|file| file.search_domains.clone())
    }

    fn reload(&mut self, now: Instant) {
        let Some(file) = self.file.as_mut().filter(|file| file.next_read.is_none_or(|due| due <= now)) else { return };
        file.next_read = Some(now + RESOLV_CONF_POLL_INTERVAL);
        let bytes = std::fs::read(&file.path).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let listed: Vec<_> = text.lines().filter_map(parse_nameserver).filter(|one| !is_own(one, &file.own)).collect();
        // The file is missing or empty for a moment while a DHCP client rewrites it.
        if !text.is_empty() {
            file.search_domains = shoal_node::resolv_conf::Conf::parse(&text).searches;
        }
        if !listed.is_empty() && !self.servers.iter().map(|server| &server.address).eq(&listed) {
            self.servers = listed.into_iter().map(Upstream::new).collect();
        }
    }
}

impl Upstream {
    fn new(address: SocketAddr) -> Self {
        Self { address, failures: 0, demoted_until: None }
    }
}

/// Whether a query to `server` would return to this DNS server, whose addresses are `own`.
pub fn is_own(server: &SocketAddr, own: &[IpAddr]) -> bool {
    server.port() == DNS_PORT && own.contains(&server.ip())
}

/// The server of a line such as `nameserver 192.0.2.1 # router` or `nameserver fe80::1%eth0`.
fn parse_nameserver(line: &str) -> Option<SocketAddr> {
    let mut words = line.split(['#', ';']).next()?.split_whitespace();
    let (Some("nameserver"), Some(server)) = (words.next(), words.next()) else { return None };
    let Some((address, interface)) = server.split_once('%') else {
        return Some(SocketAddr::new(server.parse().ok()?, DNS_PORT));
    };
    let scope = interface.parse().ok().or_else(|| nix::net::if_::if_nametoindex(interface).ok())?;
    Some(SocketAddrV6::new(address.parse().ok()?, DNS_PORT, 0, scope).into())
}
