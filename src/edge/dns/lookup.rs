//! Resolves names for the proxy, as a pod would.

use std::net::IpAddr;

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};

use super::DnsServer;
use super::answer::Answered;

impl DnsServer {
    /// The addresses of a name or an IP literal: those of IPv4, or of IPv6 if it has none. The only search domain is
    /// the cluster's, for names that end with `.svc`.
    pub(crate) async fn lookup(&self, name: &str) -> Vec<IpAddr> {
        if let Ok(address) = name.parse() {
            return vec![address];
        }
        let absolute = match name.trim_end_matches('.') {
            name if name.rsplit('.').next() == Some("svc") => {
                format!("{name}.{}.", self.options.domain)
            }
            name => format!("{name}."),
        };
        let Ok(name) = Name::from_ascii(absolute) else {
            return Vec::new();
        };
        for kind in [RecordType::A, RecordType::AAAA] {
            let mut request = Message::query();
            request.metadata.recursion_desired = true;
            request.add_query(Query::query(name.clone(), kind));
            let response = match self.begin(&request) {
                Answered::Complete(response) => response,
                Answered::Forward(pending) => match pending.forwarder.cached(&pending.query) {
                    Some(cached) => pending.complete(Some(cached)),
                    None => self.forward(&pending).await,
                },
            };
            let addresses: Vec<IpAddr> = response.answers.iter().filter_map(|record| record.data.ip_addr()).collect();
            if !addresses.is_empty() {
                return addresses;
            }
        }
        Vec::new()
    }
}
