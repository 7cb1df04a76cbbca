//! A webhook server with real TLS on loopback, for the tests of admission, conversion and other extensions.

use std::convert::Infallible;
use std::sync::Arc;

use base64::Engine as _;
use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use http::{Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::pki_types::PrivatePkcs8KeyDer;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::TestApi;
use crate::request::body::{self, Body};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_store::{Expect, Op, Txn};

pub enum Reply {
    Json(Value),
    Raw(u16, Bytes),
    /// No response.
    Hang,
    /// A 200 response whose body never ends.
    Endless,
}

type Handler = dyn Fn(String, Value) -> BoxFuture<'static, Reply> + Send + Sync;
type Calls = Arc<Mutex<Vec<(String, Value)>>>;

/// Dropping it closes the listener and all connections.
pub struct WebhookServer {
    pub port: u16,
    pub ca_pem: String,
    calls: Calls,
    _listener: JoinSet<()>,
}

impl WebhookServer {
    /// `handler` gets the path without the query, and the body.
    pub async fn start(handler: impl Fn(&str, &Value) -> Reply + Send + Sync + 'static) -> Self {
        Self::start_async(move |path, sent| Box::pin(ready(handler(&path, &sent)))).await
    }

    pub async fn start_async(
        handler: impl Fn(String, Value) -> BoxFuture<'static, Reply> + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Self::serve(listener, Arc::new(handler))
    }

    fn serve(listener: TcpListener, handler: Arc<Handler>) -> Self {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let names = ["127.0.0.1".to_owned(), "hook.default.svc".to_owned()];
        let certificate = rcgen::CertificateParams::new(names).unwrap().self_signed(&key).unwrap();
        #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
        let config = rustls::ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certificate.der().clone()], PrivatePkcs8KeyDer::from(key.serialize_der()).into())
            .unwrap();
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
        let port = listener.local_addr().unwrap().port();
        let calls = Calls::default();
        let recorded = Arc::clone(&calls);
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                stream.set_nodelay(true).unwrap();
                let (acceptor, handler, calls) = (acceptor.clone(), Arc::clone(&handler), Arc::clone(&recorded));
                connections.spawn(async move {
                    let Ok(stream) = acceptor.accept(stream).await else { return };
                    let service = service_fn(move |request| respond(request, Arc::clone(&handler), Arc::clone(&calls)));
                    let _ = hyper::server::conn::http1::Builder::new()
                        .serve_connection(TokioIo::new(stream), service)
                        .await;
                });
            }
        });
        Self { port, ca_pem: certificate.pem(), calls, _listener: task }
    }

    pub fn url(&self, path: &str) -> String {
        format!("https://127.0.0.1:{}{path}", self.port)
    }

    /// The CA certificate in base64.
    pub fn ca_bundle(&self) -> String {
        base64::engine::general_purpose::STANDARD.encode(&self.ca_pem)
    }

    /// A `clientConfig` with a URL.
    pub fn client_config(&self, path: &str) -> Value {
        json!({ "url": self.url(path), "caBundle": self.ca_bundle() })
    }

    /// A `clientConfig` with the Service that [`Self::expose`] creates.
    pub fn service_config(&self, path: &str) -> Value {
        json!({ "service": { "namespace": "default", "name": "hook", "path": path }, "caBundle": self.ca_bundle() })
    }

    /// Stores the Service `default/hook` with this server as its endpoint. The API would reject a loopback endpoint.
    pub async fn expose(&self, api: &TestApi) {
        let metadata =
            json!({ "name": "hook", "namespace": "default", "labels": { "kubernetes.io/service-name": "hook" } });
        let service = json!({ "metadata": metadata, "spec": { "ports": [{ "name": "https", "port": 443 }] } });
        let slice = json!({
            "metadata": metadata, "addressType": "IPv4", "ports": [{ "name": "https", "port": self.port }],
            "endpoints": [{ "addresses": ["127.0.0.1"] }],
        });
        for (resource, object) in [(id::SERVICES, service), (id::ENDPOINT_SLICES, slice)] {
            let key = ObjectKey::new(resource, "default", "hook");
            let action = shoal_registry::encode::encode(&key.resource, &object).unwrap().into_action();
            let write = Txn::one(Op { key, expect: Expect::Any, action }, 0);
            api.service.registry.store().commit(write).await.unwrap();
        }
    }

    /// The paths and bodies of the calls since the last use of this method.
    pub fn take_calls(&self) -> Vec<(String, Value)> {
        std::mem::take(&mut self.calls.lock())
    }
}

async fn respond(
    request: Request<Incoming>,
    handler: Arc<Handler>,
    calls: Calls,
) -> Result<Response<Body>, Infallible> {
    let path = request.uri().path().to_owned();
    let sent = request.into_body().collect().await.map_or_default(http_body_util::Collected::to_bytes);
    let sent: Value = serde_json::from_slice(&sent).unwrap_or_default();
    calls.lock().push((path.clone(), sent.clone()));
    let response = Response::builder().header("content-type", "application/json");
    let response = match handler(path, sent).await {
        Reply::Json(value) => response.body(body::full(value.to_string())),
        Reply::Raw(code, bytes) => response.status(code).body(body::full(bytes)),
        Reply::Hang => std::future::pending().await,
        Reply::Endless => {
            let chunk = Bytes::from(vec![b' '; 64 << 10]);
            response.body(body::stream(futures::stream::repeat_with(move || Ok(chunk.clone()))))
        }
    };
    Ok(response.unwrap())
}
