//! Sends a request to a bucket, classifies its failures and repeats it.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use reqwest::{RequestBuilder, StatusCode};
use rustic_core::Id;
use tokio::time::{Instant, sleep, timeout};

use crate::files::MAX_FILE_BYTES;
use shoal_model::Backoff;

/// The number of attempts if the address may be wrong, or if an earlier request has already waited in vain.
const QUICK_ATTEMPTS: u32 = 6;
/// A failure is reported once a request has taken this long.
const REPORT_AFTER: Duration = Duration::from_secs(3);
/// The minimum time between two reports about a bucket.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum length of the server's explanation in an error, in characters.
const MAX_REASON: usize = 200;
/// Amazon's error codes that have a 4xx status although the same request can succeed later.
const TEMPORARY_CODES: [&str; 7] = [
    "BadDigest",
    "ConnectionClosedByRequester",
    "IncompleteBody",
    "OperationAborted",
    "RequestTimeout",
    "Throttling",
    "ThrottlingException",
];

/// Repeats the requests to one bucket.
pub(crate) struct RequestRetry {
    backoff: Backoff,
    /// The limit for all attempts of one request.
    limit: Duration,
    state: Mutex<BucketState>,
    reported: Mutex<Option<Instant>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum BucketState {
    /// No S3 server has responded yet.
    Unknown,
    Reached,
    /// A request has timed out, and none has succeeded since. The cleanup must not wait as long again.
    TimedOut,
}

enum AttemptError {
    Temporary(io::Error),
    Permanent(io::Error),
}

impl RequestRetry {
    pub(crate) fn new(backoff: Backoff, limit: Duration) -> Self {
        Self { backoff, limit, state: Mutex::new(BucketState::Unknown), reported: Mutex::default() }
    }

    /// Sends an idempotent request until it succeeds and `decode` accepts the response.
    pub(super) async fn send<T>(
        &self,
        request: RequestBuilder,
        decode: fn(StatusCode, Bytes) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut cause = "the server did not respond".to_owned();
        let began = Instant::now();
        let attempts = async {
            let mut failures = 0;
            loop {
                let response = self.attempt(request.try_clone().ok_or(io::ErrorKind::InvalidInput)?).await;
                let error = match response.map(|(status, body)| decode(status, body)) {
                    Ok(Ok(decoded)) => {
                        *self.state.lock() = BucketState::Reached;
                        return Ok(decoded);
                    }
                    Ok(Err(error)) | Err(AttemptError::Temporary(error)) => error,
                    Err(AttemptError::Permanent(error)) => return Err(error),
                };
                let delay = self.backoff.delay(failures);
                failures += 1;
                if failures >= QUICK_ATTEMPTS && *self.state.lock() != BucketState::Reached {
                    return Err(error);
                }
                self.report(&error, began.elapsed());
                cause = error.to_string();
                sleep(with_jitter(delay, Id::random().as_u32())).await;
            }
        };
        let result: Result<io::Result<T>, _> = timeout(self.limit, attempts).await;
        result.unwrap_or_else(|_| {
            *self.state.lock() = BucketState::TimedOut;
            Err(io::Error::new(io::ErrorKind::TimedOut, format!("{cause} (retried for {} s)", self.limit.as_secs())))
        })
    }

    fn report(&self, error: &io::Error, waited: Duration) {
        let mut reported = self.reported.lock();
        if waited >= REPORT_AFTER && reported.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
            *reported = Some(Instant::now());
            let minutes = self.limit.saturating_sub(waited).as_secs().div_ceil(60);
            tracing::warn!("a request to the backup bucket failed: {error}; retrying for at most {minutes} min");
        }
    }

    async fn attempt(&self, request: RequestBuilder) -> Result<(StatusCode, Bytes), AttemptError> {
        let temporary = |error| AttemptError::Temporary(transport_error(error));
        let mut response = request.send().await.map_err(temporary)?;
        let status = response.status();
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(temporary)? {
            body.extend_from_slice(&chunk);
            if body.len() as u64 > MAX_FILE_BYTES {
                return Err(AttemptError::Permanent(io::ErrorKind::FileTooLarge.into()));
            }
        }
        if status.is_success() {
            return Ok((status, body.into()));
        }
        let body = String::from_utf8_lossy(&body);
        let mut state = self.state.lock();
        // A proxy also returns 502 or 503 for a host that does not exist, but without an S3 error code.
        if *state == BucketState::Unknown && !element(&body, "Code").is_empty() {
            *state = BucketState::Reached;
        }
        let region = response.headers().get("x-amz-bucket-region").and_then(|value| value.to_str().ok());
        Err(classify(status, &body, region))
    }
}

/// The innermost cause, without the URL, which holds the access key ID and a signature.
pub(super) fn transport_error(error: reqwest::Error) -> io::Error {
    let error = error.without_url();
    let mut cause: &dyn std::error::Error = &error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    let message = cause.to_string();
    let advice = if message.contains("UnknownIssuer") {
        " (pass the server's CA certificate with --s3-ca-file, or add it to the repository's Secret as ca.crt)"
    } else {
        ""
    };
    io::Error::other(message + advice)
}

/// Between half of `delay` and all of it, so that throttled requests do not return together.
pub(super) fn with_jitter(delay: Duration, random: u32) -> Duration {
    delay * (500 + random % 501) / 1000
}

fn classify(status: StatusCode, body: &str, region: Option<&str>) -> AttemptError {
    let code = element(body, "Code");
    let kind = match status.as_u16() {
        404 if code != "NoSuchBucket" => io::ErrorKind::NotFound,
        416 => io::ErrorKind::UnexpectedEof,
        507 => io::ErrorKind::StorageFull,
        _ => io::ErrorKind::Other,
    };
    let advice = if status.is_redirection() {
        let region = region.map_or_default(|region| format!(" ({region:.32})"));
        format!("; use the endpoint of the bucket's region{region}")
    } else if code == "InvalidObjectState" {
        "; restore the repository's objects from their archive storage class".into()
    } else {
        String::new()
    };
    let reason = format!("the server returned {status}: {code} {}", element(body, "Message"));
    let error = io::Error::new(kind, format!("{}{advice}", reason.trim_end_matches([' ', ':', '.'])));
    let is_temporary = match status.as_u16() {
        501 | 505 | 507 => false,
        408 | 429 => true,
        _ => status.is_server_error() || TEMPORARY_CODES.contains(&code.as_str()),
    };
    if is_temporary { AttemptError::Temporary(error) } else { AttemptError::Permanent(error) }
}

/// The text of an element of an S3 error document. Other elements repeat the signed request.
fn element(document: &str, name: &str) -> String {
    let rest = document.split_once(&format!("<{name}>")).map_or("", |(_, rest)| rest);
    rest.chars().take_while(|c| *c != '<').filter(|c| !c.is_control()).take(MAX_REASON).collect()
}
