//! Links in proxied HTML: absolute paths get the proxy's own path before them, so that they lead back through the API.

use bytes::Bytes;
use futures::TryStreamExt as _;
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE};
use http::{Response, StatusCode};
use http_body_util::BodyExt as _;

use crate::request::body::{self, Body};
use crate::request::headers::header;

/// Attributes whose values are addresses.
const ATTRIBUTES: [&[u8]; 6] = [b"href", b"src", b"action", b"formaction", b"poster", b"cite"];
/// Bytes of a name that are remembered; more than any of [`ATTRIBUTES`] has.
const NAME_BYTES: usize = 12;

/// The answer with its links below `prefix`. What is no HTML, is compressed or is a range stays as it is.
pub fn rewritten(mut response: Response<Body>, prefix: String) -> Response<Body> {
    let is_html = header(response.headers(), &CONTENT_TYPE).starts_with("text/html");
    if !is_html || response.headers().contains_key(CONTENT_ENCODING) || response.status() == StatusCode::PARTIAL_CONTENT
    {
        return response;
    }
    response.headers_mut().remove(CONTENT_LENGTH);
    let mut scanner = Scanner { prefix, state: State::Text, name: Vec::new() };
    response.map(|page| body::stream(page.into_data_stream().map_ok(move |chunk| scanner.feed(&chunk))))
}

/// Finds the values of attributes across chunks, in constant memory.
struct Scanner {
    prefix: String,
    state: State,
    name: Vec<u8>,
}

/// Where the scanner is. A byte is the quote that ends the value.
#[derive(Clone, Copy)]
enum State {
    Text,
    TagStart,
    Tag,
    Equals,
    LinkStart(u8),
    LinkSlash(u8),
    Value(u8),
}

impl Scanner {
    fn feed(&mut self, chunk: &[u8]) -> Bytes {
        let mut out = Vec::with_capacity(chunk.len());
        for &byte in chunk {
            // The link's own slash is written already; a second one would begin a host's name.
            if matches!(self.state, State::LinkSlash(_)) && byte != b'/' {
                out.extend(self.prefix.bytes().skip(1).chain([b'/']));
            }
            out.push(byte);
            self.state = self.next(byte);
        }
        out.into()
    }

    fn next(&mut self, byte: u8) -> State {
        match (self.state, byte) {
            (State::Text | State::TagStart, b'<') => State::TagStart,
            (State::TagStart, _) if byte.is_ascii_alphabetic() => State::Tag,
            (State::Text | State::TagStart, _) | (State::Tag | State::Equals, b'>') => State::Text,
            (State::Tag, b'=') => State::Equals,
            (State::Equals, b'"' | b'\'') if ATTRIBUTES.contains(&self.name.as_slice()) => State::LinkStart(byte),
            (State::Equals, b'"' | b'\'') => State::Value(byte),
            (State::Tag | State::Equals, _) => {
                if byte.is_ascii_whitespace() {
                    self.name.clear();
                } else if self.name.len() < NAME_BYTES {
                    self.name.push(byte.to_ascii_lowercase());
                }
                State::Tag
            }
            (State::LinkStart(quote), b'/') => State::LinkSlash(quote),
            (State::LinkStart(quote) | State::LinkSlash(quote) | State::Value(quote), _) => {
                if byte == quote {
                    State::Tag
                } else {
                    State::Value(quote)
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::answer;

    #[tokio::test]
    async fn absolute_paths_lead_through_the_proxy_however_the_page_is_cut() {
        let kept = r#"href="/a" <a href="//host/a" title="/a > b"> <a href="a/b"> 1 < 2 src="/a""#;
        for (kind, page, expect) in [
            ("text/html", r#"<a id="x" HREF="/a"><img src='/'>"#, r#"<a id="x" HREF="/p/a"><img src='/p/'>"#),
            ("text/html", kept, kept),
            ("text/plain", r#"<a href="/a">"#, r#"<a href="/a">"#),
        ] {
            let bytes = futures::stream::iter(page.bytes().map(|byte| Ok(Bytes::from(vec![byte]))));
            let answer = rewritten(answer::typed(kind, body::stream(bytes)), "/p".to_owned());
            assert_eq!(answer.into_body().collect().await.unwrap().to_bytes(), expect);
        }
    }
}
