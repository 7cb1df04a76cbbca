//! Keeps the kernel from refusing API connections between two node processes. Clients retransmit their SYN instead.
//!
//! The rule does not affect a process that listens, and it expires, so the next process need not know about it.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::timeout;

use crate::Error;
use crate::nft::{self, NftFamily};

const TABLE: &str = "inet shoal-restart";
/// If no node process has started after this time, clients are refused again.
const LIFETIME_SECONDS: u32 = 10;
/// How long `nft` may delay the restart.
const NFT_TIMEOUT: Duration = Duration::from_secs(3);

/// Suppresses the refusals at `listen` for the next seconds.
///
/// # Errors
/// If `nft` fails.
pub async fn suppress(listen: SocketAddr) -> Result<(), Error> {
    let address = listen.ip();
    let port = listen.port();
    let source =
        if address.is_unspecified() { String::new() } else { format!("{} saddr {address}", NftFamily::at(address).ip) };
    // Only the reset that answers a SYN has the sequence number 0 (RFC 9293, section 3.10.7.1).
    let table = format!(
        "table {TABLE} {{
  set ports {{ type inet_service; flags timeout; elements = {{ {port} timeout {LIFETIME_SECONDS}s }}; }}
  chain resets {{
    type filter hook output priority raw; policy accept;
    {source} tcp flags & rst == rst tcp sequence 0 tcp sport @ports drop
  }}
}}
"
    );
    let script = drop_table() + &table;
    timeout(NFT_TIMEOUT, nft::apply(&script)).await.map_err(|_| Error::System("`nft` timed out".to_owned()))?
}

/// Removes the table of [`suppress`], if it exists. A failure is harmless, because the rule expires.
pub async fn restore() {
    if let Err(error) = nft::apply(&drop_table()).await {
        tracing::debug!(%error, "failed to remove the table {TABLE}");
    }
}

fn drop_table() -> String {
    format!("add table {TABLE}\ndelete table {TABLE}\n")
}
