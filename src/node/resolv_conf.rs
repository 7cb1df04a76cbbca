//! Parses and prints `resolv.conf`, within the limits of C libraries and Kubernetes.

use std::collections::BTreeSet;
use std::net::IpAddr;

/// Most servers that a C library asks (`MAXNS`).
const MAX_SERVERS: usize = 3;
/// Most domains to search, and bytes of them together (Kubernetes' limits).
const MAX_SEARCHES: usize = 32;
const MAX_SEARCH_BYTES: usize = 2048;

/// The entries of a `resolv.conf`.
#[derive(Default)]
pub struct Conf {
    pub servers: Vec<String>,
    pub searches: Vec<String>,
    pub options: Vec<String>,
}

impl Conf {
    pub fn parse(text: &str) -> Self {
        let mut conf = Self::default();
        for line in text.lines() {
            let content = line.split(['#', ';']).next().unwrap_or_default();
            let mut words = content.split_whitespace().map(str::to_owned);
            match words.next().as_deref() {
                Some("nameserver") => conf.servers.extend(words.next()),
                Some("search" | "domain") => conf.searches = words.filter_map(search_domain).collect(),
                Some("options") => words.for_each(|option| conf.set_option(option)),
                _ => {}
            }
        }
        conf
    }

    /// Adds `NAME` or `NAME:VALUE`, in place of an earlier option of that name.
    pub fn set_option(&mut self, option: String) {
        self.options.retain(|known| known.split(':').next() != option.split(':').next());
        self.options.push(option);
    }

    /// Leaves out what no program would look at, and says so.
    pub fn cut(&mut self) -> Vec<String> {
        let mut seen = BTreeSet::new();
        self.searches.retain(|one| seen.insert(one.clone()));
        seen.clear();
        self.servers.retain(|one| seen.insert(one.clone()));
        let (servers, searches) = (self.servers.len(), self.searches.len());
        self.servers.truncate(MAX_SERVERS);
        self.searches.truncate(MAX_SEARCHES);
        while self.searches.join(" ").len() > MAX_SEARCH_BYTES {
            self.searches.pop();
        }
        let mut omitted = Vec::new();
        if self.servers.len() < servers {
            let applied = self.servers.join(" ");
            omitted.push(format!(
                "Nameserver limits were exceeded, some nameservers have been omitted, the applied nameserver line is: {applied}"
            ));
        }
        if self.searches.len() < searches {
            let applied = self.searches.join(" ");
            omitted.push(format!(
                "Search Line limits were exceeded, some search paths have been omitted, the applied search line is: {applied}"
            ));
        }
        omitted
    }

    pub fn print(self) -> String {
        let mut out = String::new();
        if !self.searches.is_empty() {
            out.push_str(&format!("search {}\n", self.searches.join(" ")));
        }
        self.servers.iter().for_each(|server| out.push_str(&format!("nameserver {server}\n")));
        if !self.options.is_empty() {
            out.push_str(&format!("options {}\n", self.options.join(" ")));
        }
        out
    }
}

/// Whether a `resolv.conf` names only servers that listen at the machine's own loopback, where no pod reaches them.
pub fn asks_loopback_only(text: &str) -> bool {
    let servers = Conf::parse(text).servers;
    let is_loopback = |server: &String| server.parse::<IpAddr>().is_ok_and(|server| server.is_loopback());
    !servers.is_empty() && servers.iter().all(is_loopback)
}

/// A search domain of the node without its trailing dot. The root domain is dropped, as the kubelet does: systemd-resolved writes
/// `search .`, and with that entry musl before 1.2.4 resolves no fully qualified name.
fn search_domain(mut domain: String) -> Option<String> {
    domain.truncate(domain.trim_end_matches('.').len());
    (!domain.is_empty()).then_some(domain)
}
