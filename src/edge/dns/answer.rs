//! Builds the response to a query from the zone, and completes it with an upstream response if needed.

use std::net::IpAddr;
use std::sync::Arc;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, CNAME, NS, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};

use super::exchange::UpstreamQuery;
use super::forward::Forwarder;
use shoal_node::net::names::{self, DnsZone, Known, NameRecord, RecordKind};

/// TTL of cluster records in seconds: the default of the CoreDNS `kubernetes` plugin.
const TTL: u32 = 5;
/// Maximum number of names that one query may lead through.
const MAX_CHAIN_LENGTH: usize = 12;

/// How far the zone answers a query.
pub enum Answered {
    /// The response is ready.
    Complete(Message),
    /// The response needs an upstream server.
    Forward(Box<Pending>),
}

/// A response that waits for an upstream server.
pub struct Pending {
    /// The forwarder of the name's domain.
    pub forwarder: Arc<Forwarder>,
    /// The query to forward.
    pub query: UpstreamQuery,
    /// The response so far: empty, or the CNAME records of ExternalName Services.
    response: Message,
    /// The name under which the client expects the records. It differs from the forwarded name after a rewrite.
    owner: Name,
    /// Whether the client understands the AD flag (RFC 6840).
    wants_authentic_data: bool,
    /// The records of the node that has the forwarded name. They are used if the upstream servers do not resolve it.
    node_records: Option<Vec<NameRecord>>,
}

/// Answers `question`, and follows CNAME records while they stay in the zone.
pub fn resolve(
    request: &Message,
    question: &Query,
    zone: &DnsZone,
    domain: &str,
    forwarder_of: impl FnOnce(&str) -> Arc<Forwarder>,
) -> Answered {
    let mut response = empty_response(request);
    let mut owner = question.name.clone();
    for _ in 0..MAX_CHAIN_LENGTH {
        let original = lower_case(&owner);
        let rewritten = zone.rewrite(domain, &original);
        let name = rewritten.as_deref().unwrap_or(&original);
        if matches!(question.query_type, RecordType::AXFR | RecordType::IXFR) && names::is_within(name, domain) {
            return Answered::Complete(error(request, ResponseCode::Refused));
        }
        match zone.resolve(domain, name, record_kind(question.query_type)) {
            Known::Foreign => {
                let forwarded = if rewritten.is_some() { absolute(name) } else { Some(owner.clone()) };
                // A wildcard rewrite can produce a name that is too long.
                let Some(forwarded) = forwarded else { return negative(response, domain, ResponseCode::NXDomain) };
                let query = UpstreamQuery::new(Query::query(forwarded, question.query_type), request);
                let wants_authentic_data = request.metadata.authentic_data || query.dnssec_ok;
                let forwarder = forwarder_of(name);
                return Answered::Forward(Box::new(Pending {
                    forwarder,
                    query,
                    response,
                    owner,
                    wants_authentic_data,
                    node_records: zone.node_records(name, record_kind(question.query_type)),
                }));
            }
            Known::Alias(target) => {
                let Some(target) = absolute(&target) else { break };
                response.metadata.authoritative = true;
                response.add_answer(Record::from_rdata(owner, TTL, RData::CNAME(CNAME(target.clone()))));
                if question.query_type == RecordType::CNAME {
                    return Answered::Complete(response);
                }
                owner = target;
            }
            Known::Absent if response.answers.is_empty() => return negative(response, domain, ResponseCode::NXDomain),
            // A static host outside the cluster domain has no SOA record for an empty answer.
            Known::Records(records) if !records.is_empty() || !names::is_within(name, domain) => {
                response.metadata.authoritative = true;
                for record in records {
                    add_record(&mut response, &owner, record, domain);
                }
                return Answered::Complete(response);
            }
            Known::Absent | Known::Records(_) => break,
        }
    }
    // As in CoreDNS, a CNAME chain that loops or ends at a cluster name without records is NODATA.
    response.answers.clear();
    negative(response, domain, ResponseCode::NoError)
}

impl Pending {
    /// The response to the client, given that of the upstream server, if any.
    pub fn complete(&self, upstream: Option<Message>) -> Message {
        let mut response = self.response.clone();
        if let Some(records) = &self.node_records
            && upstream.as_ref().is_none_or(|upstream| upstream.metadata.response_code != ResponseCode::NoError)
        {
            for record in records {
                if let NameRecord::Address(address) = record {
                    response.add_answer(Record::from_rdata(self.owner.clone(), TTL, address_data(*address)));
                }
            }
            return response;
        }
        // As in CoreDNS, the CNAME of an ExternalName Service is returned with NOERROR even if its target does not resolve.
        let has_alias = !response.answers.is_empty();
        let Some(upstream) = upstream else {
            if !has_alias {
                response.metadata.response_code = ResponseCode::ServFail;
            }
            return response;
        };
        let forwarded = &self.query.question.name;
        response.metadata.truncation = upstream.metadata.truncation;
        for mut record in upstream.answers {
            if record.name == *forwarded {
                record.name = self.owner.clone();
            }
            response.add_answer(record);
        }
        if !has_alias {
            let is_authentic = upstream.metadata.authentic_data && self.owner == *forwarded;
            response.metadata.authentic_data = is_authentic && self.wants_authentic_data;
            response.metadata.response_code = upstream.metadata.response_code;
            response.add_authorities(upstream.authorities);
            response.add_additionals(upstream.additionals);
        }
        response
    }
}

/// A response with an error code and no records.
pub fn error(request: &Message, code: ResponseCode) -> Message {
    let mut response = empty_response(request);
    response.metadata.response_code = code;
    response
}

fn empty_response(request: &Message) -> Message {
    let mut response = Message::response(request.metadata.id, request.metadata.op_code);
    response.metadata.recursion_desired = request.metadata.recursion_desired;
    response.metadata.checking_disabled = request.metadata.checking_disabled;
    response.metadata.recursion_available = true;
    response.queries.extend(request.queries.first().cloned());
    response
}

/// NXDOMAIN or NODATA. The SOA record tells clients how long they may cache it (RFC 2308).
fn negative(mut response: Message, domain: &str, code: ResponseCode) -> Answered {
    response.metadata.authoritative = true;
    response.metadata.response_code = code;
    if let Some((zone, authority)) = absolute(domain).zip(start_of_authority(domain)) {
        response.add_authority(Record::from_rdata(zone, TTL, authority));
    }
    Answered::Complete(response)
}

fn add_record(response: &mut Message, owner: &Name, record: NameRecord, domain: &str) {
    let mut with_glue = |host: &str, addresses: Vec<IpAddr>| {
        let host = absolute(host)?;
        let glue = addresses.into_iter().map(|address| Record::from_rdata(host.clone(), TTL, address_data(address)));
        response.add_additionals(glue);
        Some(host)
    };
    let data = match record {
        NameRecord::Address(address) => Some(address_data(address)),
        NameRecord::Pointer(target) => absolute(&target).map(|target| RData::PTR(PTR(target))),
        NameRecord::Text(text) => TXT::try_from(text).map(RData::TXT).ok(),
        NameRecord::Service { port, weight, target, addresses } => {
            with_glue(&target, addresses).map(|target| RData::SRV(SRV::new(0, weight, port, target)))
        }
        NameRecord::NameServer(server, addresses) => with_glue(&server, addresses).map(|server| RData::NS(NS(server))),
        NameRecord::Authority => start_of_authority(domain),
    };
    response.add_answers(data.map(|data| Record::from_rdata(owner.clone(), TTL, data)));
}

fn start_of_authority(domain: &str) -> Option<RData> {
    let server = absolute(&format!("ns.dns.{domain}"))?;
    let mailbox = absolute(&format!("hostmaster.{domain}"))?;
    Some(RData::SOA(SOA::new(server, mailbox, 1, 7200, 1800, 86_400, TTL)))
}

fn address_data(address: IpAddr) -> RData {
    match address {
        IpAddr::V4(address) => RData::A(A(address)),
        IpAddr::V6(address) => RData::AAAA(AAAA(address)),
    }
}

/// A name as the zone spells it. A dot or an unprintable byte inside a label becomes `?`, which no record contains.
pub fn lower_case(name: &Name) -> String {
    let printable = |byte: &u8| if byte.is_ascii_graphic() && *byte != b'.' { char::from(*byte) } else { '?' };
    let mut text = String::with_capacity(name.len());
    for label in name {
        text.extend(label.iter().map(printable));
        text.push('.');
    }
    text.pop();
    text.make_ascii_lowercase();
    text
}

/// `None` if a label or the whole name is too long.
fn absolute(name: &str) -> Option<Name> {
    Name::from_labels(name.split('.').map(str::as_bytes)).ok()
}

fn record_kind(query_type: RecordType) -> RecordKind {
    match query_type {
        RecordType::A => RecordKind::V4,
        RecordType::AAAA => RecordKind::V6,
        RecordType::SRV => RecordKind::Service,
        RecordType::PTR => RecordKind::Pointer,
        RecordType::TXT => RecordKind::Text,
        RecordType::CNAME => RecordKind::Alias,
        RecordType::NS => RecordKind::NameServer,
        RecordType::SOA => RecordKind::Authority,
        _ => RecordKind::Other,
    }
}
