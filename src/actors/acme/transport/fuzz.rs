//! A transport for the fuzz target `worker`. It opens no connection, because an input can name any host.

use std::collections::VecDeque;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use parking_lot::Mutex;

use shoal_model::Timestamp;

/// Returns its responses in order.
pub struct ScriptedTransport(pub Mutex<VecDeque<Response<Bytes>>>);

impl HttpClient for ScriptedTransport {
    fn request(&self, request: Request<BodyWrapper<Bytes>>) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let method = request.method().clone();
        let response = self.0.lock().pop_front().filter(|response| response.body().len() <= super::LIMITS.max_bytes);
        Box::pin(async move { super::adapt(&method, response.ok_or(Error::Str("no response"))?, Timestamp(0)) })
    }
}
