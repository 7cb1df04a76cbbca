//! The health protocol of gRPC (`grpc.health.v1.Health/Check`): one call, whose messages are a string and a number.

use bytes::{BufMut as _, Bytes, BytesMut};
use http::{HeaderMap, Request, Response, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;

/// Most bytes of an answer that are read.
const MAX_ANSWER_BYTES: usize = 4 * 1024;
/// `SERVING`.
const SERVING: u64 = 1;
/// Names of the others, by their numbers.
const STATUSES: [&str; 4] = ["UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN"];
/// Code of a server that does not know the protocol.
const UNIMPLEMENTED: &str = "12";

/// Asks for the health of `service`.
pub(super) async fn check(stream: TcpStream, authority: &str, service: &str) -> Result<(), String> {
    let request = Request::post(format!("http://{authority}/grpc.health.v1.Health/Check"))
        .header(header::CONTENT_TYPE, "application/grpc")
        .header(header::TE, "trailers")
        .header(header::USER_AGENT, "kube-probe/1.37")
        .body(Full::new(message(service)))
        .map_err(|error| error.to_string())?;
    let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
    let (mut sender, connection) = handshake.map_err(|error| error.to_string())?;
    let answer = async { read(sender.send_request(request).await.map_err(|error| error.to_string())?).await };
    // The connection lives no longer than the call.
    tokio::select! {
        biased;
        result = answer => result,
        ended = connection => Err(ended.err().map_or_else(|| "the connection was closed".to_owned(), |error| error.to_string())),
    }
}

/// A message as it travels: not compressed, its length, its one field.
fn message(service: &str) -> Bytes {
    let mut body = BytesMut::new();
    if !service.is_empty() {
        body.put_u8(1 << 3 | 2);
        put_number(&mut body, service.len() as u64);
        body.put_slice(service.as_bytes());
    }
    let mut out = BytesMut::from(&[0][..]);
    out.put_u32(u32::try_from(body.len()).unwrap_or(u32::MAX));
    out.unsplit(body);
    out.freeze()
}

fn put_number(out: &mut BytesMut, mut number: u64) {
    while number > 0x7f {
        out.put_u8((number & 0x7f) as u8 | 0x80);
        number >>= 7;
    }
    out.put_u8((number & 0x7f) as u8);
}

async fn read(response: Response<Incoming>) -> Result<(), String> {
    if !response.status().is_success() {
        return Err(format!("the server returned HTTP status {}", response.status()));
    }
    let headers = response.headers().clone();
    let body =
        Limited::new(response.into_body(), MAX_ANSWER_BYTES).collect().await.map_err(|error| error.to_string())?;
    let trailers = body.trailers().cloned().unwrap_or_default();
    failure(&headers).or_else(|| failure(&trailers)).map_or(Ok(()), Err)?;
    match status(&body.to_bytes()) {
        Some(SERVING) => Ok(()),
        other => {
            let name = other.and_then(|number| STATUSES.get(usize::try_from(number).ok()?)).unwrap_or(&"nothing");
            Err(format!("service unhealthy (responded with {name:?})"))
        }
    }
}

/// What a call has failed with, where these headers say so.
fn failure(headers: &HeaderMap) -> Option<String> {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let code = text("grpc-status").filter(|code| *code != "0")?;
    if code == UNIMPLEMENTED {
        return Some("this server does not implement the grpc health protocol (grpc.health.v1.Health)".to_owned());
    }
    Some(format!("health rpc probe failed: code {code}: {}", text("grpc-message").unwrap_or_default()))
}

/// The number that the answer has; one without a field says 0.
fn status(message: &[u8]) -> Option<u64> {
    let body = message.get(5..)?;
    match body {
        [] => Some(0),
        [0x08, number] => Some(u64::from(*number)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_have_the_form_of_the_protocol() {
        assert_eq!(message(""), &[0, 0, 0, 0, 0][..]);
        assert_eq!(message("db"), &[0, 0, 0, 0, 4, 0x0a, 2, b'd', b'b'][..]);
        assert_eq!(message(&"a".repeat(200))[5..8], [0x0a, 0xc8, 1]);
        assert_eq!(status(&[0, 0, 0, 0, 2, 8, 1]), Some(SERVING));
        assert_eq!(status(&[0, 0, 0, 0, 0]), Some(0));
        assert_eq!(status(&[]), None);
    }
}
