//! The token with which a client asks for the next page of a list.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

use shoal_kube::status::Status;

/// Where a page ended.
#[derive(Serialize, Deserialize)]
pub struct ContinueToken {
    /// Revision of the whole list; 0 where it may be a newer one.
    pub(crate) rv: u64,
    /// Namespace of the last object.
    pub(crate) ns: String,
    /// Name of the last object.
    pub(crate) start: String,
    /// When it was issued, in Unix seconds. Older releases neither write nor read it; their tokens do not expire by age.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) issued: Option<i64>,
}

pub(crate) fn encode_token(token: &ContinueToken) -> String {
    URL_SAFE_NO_PAD.encode(serde_json::to_vec(token).unwrap_or_default())
}

pub fn decode_token(text: &str) -> Result<ContinueToken, Status> {
    let bytes = URL_SAFE_NO_PAD.decode(text).ok();
    bytes
        .and_then(|bytes| serde_json::from_slice(&bytes).ok())
        .ok_or_else(|| Status::bad_request("continue key is not valid: the token was not issued by this server"))
}

/// 410 with a token that continues at the newest revision instead, as the protocol allows.
pub(crate) fn expired_token(token: &ContinueToken) -> Status {
    let fresh = ContinueToken { rv: 0, ns: token.ns.clone(), start: token.start.clone(), issued: None };
    let mut status = Status::expired(
        "The provided continue parameter is too old to display a consistent list result. You can start a new list \
         without the continue parameter, or use the continue token in this response to retrieve the remainder of the \
         results. Continuing with the provided token results in an inconsistent list - objects that were created, \
         modified, or deleted between the time the first chunk was returned and now may show up in the list.",
    );
    status.continue_token = Some(encode_token(&fresh));
    status
}
