//! Time limits of requests. Streams are limited only until they begin.

use std::time::Duration;

use shoal_kube::status::{Reason, Status};
use shoal_registry::query::Query;

/// How long a request may take, as in Kubernetes; `?timeout=` can only shorten it.
const LONGEST: Duration = Duration::from_mins(1);
/// Units of Go's durations, in seconds.
const UNITS: [(&str, f64); 7] =
    [("ns", 1e-9), ("us", 1e-6), ("µs", 1e-6), ("ms", 1e-3), ("s", 1.0), ("m", 60.0), ("h", 3600.0)];

/// The limit of a request.
pub fn of(query: &Query) -> Result<Duration, Status> {
    let Some(text) = query.get("timeout").filter(|text| *text != "0") else { return Ok(LONGEST) };
    let invalid = || format!("invalid timeout specified in the request URL - time: invalid duration {text:?}");
    let seconds = seconds(text).ok_or_else(|| Status::bad_request(invalid()))?;
    Ok(Duration::try_from_secs_f64(seconds).ok().filter(|limit| !limit.is_zero()).unwrap_or(LONGEST).min(LONGEST))
}

/// The result of `work`, or 504. A write that was proposed by then may still be committed.
pub async fn within<T>(limit: Duration, work: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let late = "Timeout: request did not complete within the allotted timeout";
    tokio::time::timeout(limit, work).await.unwrap_or_else(|_| Err(Status::new(Reason::Timeout, late)))
}

/// Reads `1m30.5s`.
fn seconds(mut text: &str) -> Option<f64> {
    let is_numeric = |letter: char| letter.is_ascii_digit() || letter == '.';
    let mut sum = 0.0;
    while !text.is_empty() {
        let (number, rest) = text.split_at(text.find(|letter| !is_numeric(letter))?);
        let (unit, rest) = rest.split_at(rest.find(is_numeric).unwrap_or(rest.len()));
        sum += number.parse::<f64>().ok()? * UNITS.iter().find(|(name, _)| *name == unit)?.1;
        text = rest;
    }
    Some(sum)
}
