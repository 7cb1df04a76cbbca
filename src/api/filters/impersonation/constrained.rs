//! The modes of constrained impersonation (KEP-5284), in which a sender may act as another user only for some requests.

use crate::credentials::oidc::is_extra_key;
use crate::request::request_info::RequestInfo;
use shoal_kube::status::{Reason, Status};
use shoal_registry::identity::{Identity, MASTERS, NODE_PREFIX};

const NODE_NAME_EXTRA: &str = "authentication.kubernetes.io/node-name";

/// The kind of user that a grant covers.
#[derive(Debug, Clone, Copy)]
pub(super) enum Constraint {
    /// The node of the sender's pod.
    AssociatedNode,
    ArbitraryNode,
    ServiceAccount,
    /// Any user that is neither a node nor a ServiceAccount.
    UserInfo,
}

impl Constraint {
    /// The modes that can let `sender` act as `target`, in the order in which Kubernetes tries them.
    pub fn applicable(sender: &Identity, target: &Identity, request: &RequestInfo) -> Vec<Self> {
        // These endpoints issue sessions, or read and write objects, with all permissions of the acting user.
        if matches!(request.path.split('/').nth(1), Some("shoal" | "ui")) {
            return Vec::new();
        }
        let node = target.user.strip_prefix(NODE_PREFIX);
        if node.is_none() && target.account_namespace().is_none() {
            return vec![Self::UserInfo];
        }
        if !target.groups.is_empty() || !target.uid.is_empty() || !target.extra.is_empty() {
            return Vec::new();
        }
        let Some(node) = node else { return vec![Self::ServiceAccount] };
        let own_node = sender.extra.get(NODE_NAME_EXTRA).filter(|_| sender.account_namespace().is_some());
        if own_node.is_some_and(|names| *names == [node]) {
            vec![Self::AssociatedNode, Self::ArbitraryNode]
        } else {
            vec![Self::ArbitraryNode]
        }
    }

    /// The verb that the sender needs on each attribute of the target user.
    pub fn identity_verb(self) -> String {
        format!("impersonate:{}", self.name())
    }

    /// The verb that the sender needs on the target of a request with `verb`.
    pub fn action_verb(self, verb: &str) -> String {
        format!("impersonate-on:{}:{verb}", self.name())
    }

    /// The name in the check of the resource `nodes`. `None` if `target` is not a node.
    pub fn authorized_node(self, target: &Identity) -> Option<&str> {
        match self {
            Self::AssociatedNode => Some("*"),
            Self::ArbitraryNode => target.user.strip_prefix(NODE_PREFIX),
            Self::ServiceAccount | Self::UserInfo => None,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::AssociatedNode => "associated-node",
            Self::ArbitraryNode => "arbitrary-node",
            Self::ServiceAccount => "serviceaccount",
            Self::UserInfo => "user-info",
        }
    }
}

/// Rejects the groups and extras that no constrained grant covers.
pub(super) fn check_attributes(target: &Identity) -> Result<(), Status> {
    let attribute = if target.is_in(MASTERS) {
        "the system:masters group"
    } else if target.is_in("") {
        "the empty string group"
    } else if !target.extra.keys().all(|key| is_extra_key(key)) {
        "an invalid key in extra"
    } else if target.extra.values().flatten().any(String::is_empty) {
        "the empty string value in extra"
    } else {
        return Ok(());
    };
    Err(Status::new(Reason::Forbidden, format!("forbidden: impersonating {attribute} is not allowed")))
}
