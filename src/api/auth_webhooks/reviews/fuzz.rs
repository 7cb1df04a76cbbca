//! Access to the readers of an access webhook's response, for the fuzz target `responses`.

use serde_json::Value;

use super::{AuthWebhooks, read_user, reason_at};
use crate::credentials::tokens::ISSUER;

impl AuthWebhooks {
    /// Reads `status` as that of a `TokenReview` and of a `SubjectAccessReview`.
    pub fn fuzz_status(status: &Value) {
        drop(read_user(status, &[ISSUER]));
        drop(reason_at(status, "/reason"));
    }
}
