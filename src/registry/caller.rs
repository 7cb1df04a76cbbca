//! The caller of a verb.

use crate::annotations::AuditAnnotations;
use crate::identity::Identity;
use crate::webhook_calls::WebhookCalls;
use shoal_store::Fence;

/// Who asks, and under which causal id.
#[derive(Debug, Clone)]
pub struct Caller {
    /// Who.
    pub identity: Identity,
    /// The causal id of the request; goes into the log with its writes.
    pub cause: u64,
    /// The epoch that a control actor writes under.
    pub fence: Option<Fence>,
    /// Whether the caller's writes are rejected while a restore is in progress. Set for controllers' plans.
    pub pauses_for_restore: bool,
    /// The request's calls to admission webhooks.
    pub webhook_calls: WebhookCalls,
    /// Receives annotations for the request's audit event.
    pub audit: AuditAnnotations,
}

impl Caller {
    /// A caller without a fence.
    pub fn new(identity: Identity, cause: u64) -> Self {
        Self {
            identity,
            cause,
            fence: None,
            pauses_for_restore: false,
            webhook_calls: WebhookCalls::default(),
            audit: AuditAnnotations::default(),
        }
    }

    /// Whether the caller is one of the cluster's own writers: a controller or a node's agent.
    pub(crate) fn is_internal(&self) -> bool {
        self.pauses_for_restore || self.identity.is_controller() || self.identity.node_name().is_some()
    }
}
