//! Webhook authentication and authorization, as in Kubernetes.
//!
//! Both come last. The cluster's own credentials are never sent to the authentication webhook, and the authorization webhook
//! is called only if no built-in authorizer has an opinion. A request that the cluster can allow by itself therefore does
//! not depend on either.
//!
//! - `reviewer` posts a review and caches its status.
//! - `reviews` builds the `TokenReview` and the `SubjectAccessReview`, and interprets their results.

mod reviewer;
mod reviews;

pub use self::reviewer::{ReviewSettings, ReviewSetup, ReviewVersion};
pub use self::reviews::{AuthWebhooks, WebhookTokens};
