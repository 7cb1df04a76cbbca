//! The DNS server with and without its sockets, for the fuzz target `edge`.

use std::sync::Arc;

use tokio::time::Instant;

use super::answer::Answered;
use super::cache::{Age, AnswerCache, CacheKey, limit_ttls};
use super::decode::{decode_query, decode_response};
use super::{DnsServer, DnsSockets, probe, wire};

/// Responds to `query`. If the server would forward it, `upstream` is the response of the upstream server.
pub fn answer(server: &DnsServer, query: &[u8], upstream: &[u8]) -> Option<Vec<u8>> {
    let Some(request) = decode_query(query) else { return wire::format_error(query) };
    if let Some(response) = probe::answer(&request, "n1") {
        return Some(response);
    }
    let response = match server.begin(&request) {
        Answered::Complete(response) => response,
        Answered::Forward(pending) => {
            let mut upstream = decode_response(upstream)?;
            limit_ttls(&mut upstream);
            let key = CacheKey::of(&pending.query);
            let now = Instant::now();
            let mut cache = AnswerCache::new(1);
            cache.put(&key, &upstream, now);
            pending.complete(cache.get(&key, now, Age::Any).or(Some(upstream)))
        }
    };
    drop(server.encode(&request, response.clone(), u16::MAX));
    Some(server.encode(&request, response, wire::max_udp_bytes(&request)))
}

/// Responds to queries and liveness probes at `sockets`.
pub async fn serve(server: Arc<DnsServer>, sockets: DnsSockets) -> std::io::Result<()> {
    server.node.get_or_init(|| "n1".to_owned());
    Box::pin(server.serve(sockets)).await
}
