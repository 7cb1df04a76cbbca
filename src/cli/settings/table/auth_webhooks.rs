//! The rows of the tables `authn.webhook` and `authz.webhook`.

use std::time::Duration;

use crate::settings::parse;
use crate::settings::row::{Setting, one};
use shoal_api::auth_webhooks::ReviewVersion;

pub(super) const SETTINGS: &[Setting] = &[
    one(
        "authn.webhook.config_file",
        "file",
        "Kubeconfig of a webhook that authenticates bearer tokens by TokenReview. Empty: none.",
        |s, v| {
            s.node.api.authentication_webhook.config_file = v.into();
            Ok(())
        },
    ),
    one(
        "authn.webhook.version",
        "v1 or v1beta1",
        "API version of the authentication webhook's TokenReviews.",
        |s, v| version(v).map(|version| s.node.api.authentication_webhook.version = version),
    ),
    one("authn.webhook.timeout", "duration", "Timeout of a call to the authentication webhook.", |s, v| {
        timeout(v).map(|timeout| s.node.api.authentication_webhook.timeout = timeout)
    }),
    one(
        "authn.webhook.cache_ttl",
        "duration",
        "How long responses of the authentication webhook are cached.",
        |s, v| {
            let webhook = &mut s.node.api.authentication_webhook;
            webhook.accepted_ttl = ttl(v)?;
            webhook.rejected_ttl = webhook.accepted_ttl;
            Ok(())
        },
    ),
    one(
        "authz.webhook.config_file",
        "file",
        "Kubeconfig of a webhook that authorizes requests by SubjectAccessReview if RBAC does not allow them. Empty: none.",
        |s, v| {
            s.node.api.authorization_webhook.config_file = v.into();
            Ok(())
        },
    ),
    one("authz.webhook.version", "v1 or v1beta1", "API version of the authorization webhook's reviews.", |s, v| {
        version(v).map(|version| s.node.api.authorization_webhook.version = version)
    }),
    one("authz.webhook.timeout", "duration", "Timeout of a call to the authorization webhook.", |s, v| {
        timeout(v).map(|timeout| s.node.api.authorization_webhook.timeout = timeout)
    }),
    one(
        "authz.webhook.authorized_ttl",
        "duration",
        "How long the authorization webhook's approvals are cached.",
        |s, v| ttl(v).map(|ttl| s.node.api.authorization_webhook.accepted_ttl = ttl),
    ),
    one(
        "authz.webhook.unauthorized_ttl",
        "duration",
        "How long the authorization webhook's other responses are cached.",
        |s, v| ttl(v).map(|ttl| s.node.api.authorization_webhook.rejected_ttl = ttl),
    ),
];

fn version(text: &str) -> Result<ReviewVersion, String> {
    parse::choice(text, &[("v1", ReviewVersion::V1), ("v1beta1", ReviewVersion::V1Beta1)])
}

fn timeout(text: &str) -> Result<Duration, String> {
    parse::within(text, Duration::from_millis(100), Duration::from_secs(30))
}

fn ttl(text: &str) -> Result<Duration, String> {
    parse::within(text, Duration::ZERO, Duration::from_hours(24))
}
