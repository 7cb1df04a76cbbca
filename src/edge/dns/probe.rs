//! The liveness probe of an edge process: a TXT query for a reserved name, answered with the node's name.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::{Message, MessageType, Query};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::{Name, RData, Record, RecordType};
use tokio::net::UdpSocket;
use tokio::time::timeout;

use super::decode::decode_response;
use super::listen::PORTS;
use shoal_model::IpFamily;

/// The labels after the nonce. No other server resolves a name under `invalid` (RFC 6761).
const ZONE: [&[u8]; 2] = [b"shoal-edge", b"invalid"];
/// Queries per probe, so that one lost packet does not decide it.
const ATTEMPTS: u32 = 3;
/// How long to wait for an answer before the next query.
const RESEND_AFTER: Duration = Duration::from_millis(95);

/// Whether the DNS server at the bridge address `ip` answers as `node`, within 300 ms. `nonce` must be unpredictable.
pub async fn is_serving(ip: IpAddr, node: &str, nonce: u64) -> bool {
    ask(&PORTS.map(|port| SocketAddr::new(ip, port)), node, nonce).await.unwrap_or(false)
}

/// Whether one of `servers`, which are of one address family, answers as `node`.
pub(crate) async fn ask(servers: &[SocketAddr], node: &str, nonce: u64) -> io::Result<bool> {
    let Some(first) = servers.first() else { return Ok(false) };
    let nonce = format!("{nonce:016x}");
    let name = Name::from_labels([nonce.as_bytes()].into_iter().chain(ZONE)).map_err(io::Error::other)?;
    let mut query = Message::query();
    query.add_query(Query::query(name.clone(), RecordType::TXT));
    let (query, expected) = (query.to_vec().map_err(io::Error::other)?, identity(node));
    let socket = UdpSocket::bind(SocketAddr::new(IpFamily::of(first.ip()).unspecified(), 0)).await?;
    let mut buffer = [0; 512];
    for _ in 0..ATTEMPTS {
        let attempt = async {
            for server in servers {
                socket.send_to(&query, server).await?;
            }
            loop {
                let length = socket.recv(&mut buffer).await?;
                let Some(answer) = decode_response(buffer.get(..length).unwrap_or_default()) else { continue };
                if answer.answers.iter().any(|record| record.name == name && Some(&record.data) == expected.as_ref()) {
                    return Ok(true);
                }
            }
        };
        if let Ok(outcome) = timeout(RESEND_AFTER, attempt).await {
            return outcome;
        }
    }
    Ok(false)
}

/// The encoded answer, if `request` is a probe.
pub(super) fn answer(request: &Message, node: &str) -> Option<Vec<u8>> {
    let [query] = &*request.queries else { return None };
    let is_query = request.metadata.message_type == MessageType::Query && query.query_type == RecordType::TXT;
    if !is_query || !query.name.iter().skip(1).eq(ZONE) {
        return None;
    }
    let mut answer = Message::response(request.metadata.id, request.metadata.op_code);
    answer.add_query(query.clone());
    answer.add_answer(Record::from_rdata(query.name.clone(), 0, identity(node)?));
    answer.to_vec().ok()
}

fn identity(node: &str) -> Option<RData> {
    TXT::try_from(node.to_owned()).map(RData::TXT).ok()
}
