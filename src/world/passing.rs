//! What every proxy does: headers that are about one connection end with it, and upgraded connections are joined.

use http::header::{CONNECTION, HeaderMap};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;

/// Headers that are about one connection, beside `Connection` itself, and are not passed on.
pub const HOP_BY_HOP: [&str; 7] = [
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
];

/// Takes out the headers that are about one connection.
pub fn end_hop(headers: &mut HeaderMap) {
    if headers.keys().any(|name| HOP_BY_HOP.contains(&name.as_str())) {
        HOP_BY_HOP.iter().for_each(|name| drop(headers.remove(*name)));
    }
    headers.remove(CONNECTION);
}

/// Two upgraded connections as one, until either ends.
pub async fn joined(own: OnUpgrade, other: OnUpgrade) {
    let (Ok(own), Ok(other)) = tokio::join!(own, other) else { return };
    let (mut own, mut other) = (TokioIo::new(own), TokioIo::new(other));
    drop(tokio::io::copy_bidirectional(&mut own, &mut other).await);
}
