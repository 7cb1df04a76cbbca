//! The last step of every response: errors become a `Status` body, then come indentation, HEAD and compression.

use http::header::ACCEPT;
use http::{HeaderMap, Method, Response};

use super::negotiate::{self, Encoding};
use super::{answer, compress, pretty};
use crate::request::body::{self, Body};
use crate::request::headers::header;
use crate::request::peer::Peer;
use shoal_kube::status::Status;
use shoal_registry::query::Query;
use shoal_world::pool;

/// The client's preferences. They are read before a handler takes the headers.
#[derive(Clone, Copy)]
pub struct ResponseFormat {
    error_encoding: Encoding,
    pretty: bool,
    head_only: bool,
    gzip: bool,
}

impl ResponseFormat {
    /// Reads the preferences. An unsupported `Accept` header gets its error in JSON.
    pub fn of(method: &Method, query: &Query, headers: &HeaderMap, peer: &Peer) -> Self {
        let accepted = negotiate::accepted(header(headers, &ACCEPT), true);
        Self {
            error_encoding: accepted.map_or(Encoding::Json, |accepted| accepted.encoding),
            pretty: pretty::is_wanted(query, headers),
            head_only: method == Method::HEAD,
            gzip: compress::wanted(headers, peer),
        }
    }

    /// Formats a handler's response.
    pub async fn success(self, response: Response<Body>) -> Response<Body> {
        let response = self.indent(response).await;
        if self.head_only {
            body::head(response)
        } else if self.gzip {
            compress::compressed(response)
        } else {
            response
        }
    }

    /// Formats an error.
    pub async fn failure(self, status: &Status) -> Response<Body> {
        let response = self.indent(answer::failure(status, self.error_encoding)).await;
        if self.head_only { body::head(response) } else { response }
    }

    async fn indent(self, response: Response<Body>) -> Response<Body> {
        if !self.pretty {
            return response;
        }
        let length = http_body::Body::size_hint(response.body()).exact().unwrap_or(0);
        pool::run(usize::try_from(length).unwrap_or(usize::MAX), Box::pin(pretty::printed(response))).await
    }
}
