//! The audit sink that posts batches of events to a webhook, each as one `EventList`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;

use crate::client::{ClientError, ResponseLimits};
use crate::webhook_kubeconfig::KubeconfigClient;
use shoal_model::Backoff;
use shoal_registry::audit::{BatchLimits, EventBuffer, split_lines};
use shoal_world::task::TaskError;

/// A request has at most `batch_bytes` of events, unless a single event is larger.
pub const LIMITS: BatchLimits =
    BatchLimits { max_bytes: 16 << 20, batch_bytes: 512 << 10, max_wait: Duration::from_secs(1) };
const RESPONSE_LIMITS: ResponseLimits = ResponseLimits { timeout: Duration::from_secs(10), max_bytes: 64 << 10 };
/// With [`BACKOFF`], a batch survives an outage of one minute.
const MAX_RETRIES: u32 = 7;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));

/// Sends batches in order until the buffer is closed. A batch that is not delivered is dropped and counted.
pub async fn run(client: Arc<KubeconfigClient>, buffer: Arc<EventBuffer>) -> Result<(), TaskError> {
    let mut batch = Vec::new();
    while buffer.next_batch(&mut batch).await {
        let mut rest = batch.as_slice();
        while !rest.is_empty() {
            let (lines, later) = split_lines(rest, LIMITS.batch_bytes);
            if let Err(cause) = deliver(&client, &buffer, event_list(lines)).await {
                buffer.count_dropped(lines, cause);
            }
            rest = later;
        }
    }
    Ok(())
}

async fn deliver(client: &KubeconfigClient, buffer: &EventBuffer, list: Bytes) -> Result<(), String> {
    let mut retries = 0;
    loop {
        let (cause, is_temporary) = match client.post(list.clone(), RESPONSE_LIMITS).await {
            Ok(response) if response.status().is_success() => return Ok(()),
            Ok(response) => (format!("the webhook returned {}", response.status()), is_temporary(response.status())),
            Err(error) => (error.to_string(), !matches!(error, ClientError::TooLarge(_))),
        };
        if !is_temporary || retries == MAX_RETRIES || buffer.is_closed() {
            return Err(cause);
        }
        buffer.pause(BACKOFF.delay(retries)).await;
        retries += 1;
    }
}

fn is_temporary(code: StatusCode) -> bool {
    code.is_server_error() || matches!(code, StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT)
}

/// No event contains a newline, so the newlines between them can become commas.
fn event_list(lines: &[u8]) -> Bytes {
    let mut list = br#"{"kind":"EventList","apiVersion":"audit.k8s.io/v1","metadata":{},"items":["#.to_vec();
    list.reserve(lines.len() + 1);
    list.extend(lines.trim_ascii_end().iter().map(|byte| if *byte == b'\n' { b',' } else { *byte }));
    list.extend_from_slice(b"]}");
    list.into()
}
