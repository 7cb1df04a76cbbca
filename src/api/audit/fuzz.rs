//! Access to the webhook sink, for the fuzz target `api_ports`.

use std::path::Path;
use std::sync::Arc;

use super::webhook;
use crate::webhook_kubeconfig::WebhookKubeconfig;
use shoal_registry::audit::EventBuffer;
use shoal_store::Store;

/// Posts one event to the webhook of `kubeconfig`, without retries. The error is the cause of its loss.
pub async fn deliver_event(kubeconfig: &Path, store: &Store) -> Result<(), String> {
    let client = Arc::new(WebhookKubeconfig::load(kubeconfig)?.into_client(store));
    let buffer = Arc::new(EventBuffer::new("webhook", webhook::LIMITS));
    buffer.push(b"{}\n");
    let _ = tokio::join!(buffer.close(), Box::pin(webhook::run(client, Arc::clone(&buffer))));
    let (dropped, cause) = buffer.dropped();
    if dropped == 0 { Ok(()) } else { Err(cause) }
}
