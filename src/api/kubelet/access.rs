//! Decides who may read a node's kubelet pages, with the API's own authenticators and authorizers.

use std::sync::Arc;

use async_trait::async_trait;
use http::HeaderMap;
use http::header::{AUTHORIZATION, HeaderValue};
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};

use crate::auth_webhooks::{AuthWebhooks, WebhookTokens};
use crate::credentials::authn::{self, Authenticators, expiry_of, identity_of};
use crate::request::peer::Peer;
use crate::server::service::Service;
use shoal_kube::status::Status;
use shoal_mesh::identity::{LiveIdentity, PeerRejection};
use shoal_model::Timestamp;
use shoal_model::selector::FieldSelector;
use shoal_registry::authz::{Authorizer, Decision, Named, RequestAttributes};
use shoal_registry::identity::Identity;
use shoal_world::clock::Clock;

/// The credential of a request. It has no `Debug`, so that no token is logged.
#[derive(Clone, Serialize, Deserialize)]
pub enum ClientCredential {
    Token(String),
    /// A certificate in DER whose key the client has proven in the TLS handshake.
    Certificate(Vec<u8>),
}

/// The subresource of `nodes` that guards a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NodeSubresource {
    Metrics,
    Stats,
    Log,
    Pods,
    Healthz,
    Configz,
    Proxy,
}

impl NodeSubresource {
    /// `path` is decoded and has no leading slash.
    pub fn of(path: &str) -> Self {
        match path.split('/').next() {
            Some("metrics") => Self::Metrics,
            Some("stats") => Self::Stats,
            Some("logs") => Self::Log,
            Some("pods" | "runningpods") => Self::Pods,
            Some("healthz") => Self::Healthz,
            Some("configz") => Self::Configz,
            _ => Self::Proxy,
        }
    }

    /// `get` on any of these allows the request, as in `pkg/kubelet/server/auth.go`.
    pub fn names(self) -> &'static [&'static str] {
        match self {
            Self::Metrics => &["metrics"],
            Self::Stats => &["stats"],
            Self::Log => &["log"],
            Self::Pods => &["pods", "proxy"],
            Self::Healthz => &["healthz", "proxy"],
            Self::Configz => &["configz", "proxy"],
            Self::Proxy => &["proxy"],
        }
    }
}

/// The result of a review.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KubeletVerdict {
    Allowed,
    Unauthenticated,
    Forbidden { user: String },
}

/// Reviews the requests to one node.
#[async_trait]
pub trait KubeletAccess: Send + Sync + 'static {
    /// # Errors
    /// If no decision could be obtained.
    async fn review(&self, credential: &ClientCredential, page: NodeSubresource) -> Result<KubeletVerdict, Status>;
}

/// Reviews requests against the local replica.
pub struct KubeletReviewer {
    authenticators: Authenticators,
    authorizer: Arc<dyn Authorizer>,
    webhooks: Arc<AuthWebhooks>,
    live: LiveIdentity,
    clock: Arc<dyn Clock>,
}

impl KubeletReviewer {
    pub fn new(service: &Service, authorizer: Arc<dyn Authorizer>, live: LiveIdentity) -> Self {
        let webhooks = Arc::clone(&service.auth_webhooks);
        let webhook_tokens = WebhookTokens(Arc::clone(&webhooks));
        let authenticators = authn::standard(Arc::clone(&service.tokens), Arc::clone(&service.oidc), webhook_tokens);
        Self { authenticators, authorizer, webhooks, live, clock: Arc::clone(&service.registry.world().clock) }
    }

    /// Decides on a request to `node`.
    pub async fn review(&self, node: &str, credential: &ClientCredential, page: NodeSubresource) -> KubeletVerdict {
        let Some(identity) = self.authenticate(credential).await else { return KubeletVerdict::Unauthenticated };
        let fields = FieldSelector::default();
        for &subresource in page.names() {
            let object = Named { group: "", plural: "nodes", subresource, namespace: "", name: node, fields: &fields };
            let request = RequestAttributes { identity: &identity, verb: "get", path: "", object: Some(object) };
            if matches!(self.webhooks.decide(&*self.authorizer, &request, "v1").await, Decision::Allow(_)) {
                return KubeletVerdict::Allowed;
            }
        }
        KubeletVerdict::Forbidden { user: identity.user.to_string() }
    }

    async fn authenticate(&self, credential: &ClientCredential) -> Option<Identity> {
        match credential {
            ClientCredential::Certificate(der) => {
                is_valid_certificate(&self.live, der, self.clock.now()).then(|| identity_of(der)).flatten()
            }
            ClientCredential::Token(token) => {
                let header = HeaderValue::from_bytes(format!("Bearer {token}").as_bytes()).ok()?;
                let headers = HeaderMap::from_iter([(AUTHORIZATION, header)]);
                let identity = self.authenticators.authenticate(&Peer::default(), &headers).await;
                identity.ok().map(Identity::authenticated)
            }
        }
    }
}

/// Whether a client certificate is from a trusted CA and is neither expired nor revoked. A worker does not receive the
/// revocations of users, so a replica checks again.
pub fn is_valid_certificate(live: &LiveIdentity, der: &[u8], now: Timestamp) -> bool {
    expiry_of(der).is_some_and(|expiry| expiry > now)
        && matches!(live.peer_of(&[CertificateDer::from(der)]), Ok(_) | Err(PeerRejection::NotANode))
        && live.bundle().issuer_of(der).is_some()
}
