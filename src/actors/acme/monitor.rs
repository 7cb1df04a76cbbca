//! The leader's task that warns of certificates that expire soon or have expired. It writes only events.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::inventory::CertificateInventory;
use super::notices::{self, NoticeLog};
use super::sources::TlsSources;
use crate::autoscaling::host::HostTerm;
use shoal_world::pool;
use shoal_world::task::TaskError;

/// Secrets are polled, so that the cache need not hold them.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// Limits the work while Ingresses change often.
const MIN_INTERVAL: Duration = Duration::from_secs(5);

pub async fn run(term: Arc<HostTerm>, inventory: Arc<CertificateInventory>) -> Result<(), TaskError> {
    let sources = TlsSources::follow(&term, None).await;
    let mut log = NoticeLog::default();
    loop {
        let served = pool::offload(async { inventory.served(&term.snapshot()) }).await;
        let now = term.now();
        let has_certificates = !served.is_empty();
        let due = log.take_due(served.into_iter().flat_map(|one| one.notices(now)).collect());
        for event in due {
            notices::record(&term, event).await;
        }
        sleep(MIN_INTERVAL).await;
        if has_certificates {
            let _ = timeout(POLL_INTERVAL, sources.changed()).await;
        } else {
            sources.changed().await;
        }
    }
}
