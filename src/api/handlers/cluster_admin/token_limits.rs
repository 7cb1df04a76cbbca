//! The lifetime and the number of uses that a request for a join token may ask for.

use std::time::Duration;

use super::bodies::TokenRequest;
use super::input::read;
use crate::request::body::Body;
use shoal_kube::status::Status;
use shoal_model::well_known::MAX_TOKEN_TTL;

/// Lifetime of a token where the request names none.
pub const DEFAULT_TOKEN_TTL: Duration = Duration::from_hours(24);
/// Most uses of a token that may be counted.
pub const MAX_TOKEN_USES: u32 = 100_000;

/// The lifetime, the uses and the field `control` of a body; an empty body asks for the defaults.
pub(super) async fn token_request(body: Body) -> Result<(Duration, Option<u32>, bool), Status> {
    let request: TokenRequest = read(body).await?;
    let ttl = request.ttl_seconds.map_or(DEFAULT_TOKEN_TTL, Duration::from_secs);
    if ttl.is_zero() || ttl > MAX_TOKEN_TTL {
        let longest = MAX_TOKEN_TTL.as_secs();
        return Err(Status::bad_request(format!("ttl_seconds must be between 1 and {longest}")));
    }
    if request.uses.is_some_and(|uses| uses == 0 || uses > MAX_TOKEN_USES) {
        return Err(Status::bad_request(format!("uses must be between 1 and {MAX_TOKEN_USES}")));
    }
    Ok((ttl, request.uses, request.control))
}
