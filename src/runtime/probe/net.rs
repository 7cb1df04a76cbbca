//! Probes over real sockets.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Request, header};
use http_body_util::{BodyExt, Empty, Limited};
use hyper_util::rt::TokioIo;
use nix::libc;
use nix::sys::socket::{setsockopt, sockopt};
use reqwest::Url;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use super::{Prober, Target, grpc};

/// Most bytes of an answer that are read (kubelet's bound).
const MAX_ANSWER_BYTES: usize = 10 * 1024;
/// Most requests of one probe, where each sends on to the next (Go's bound).
const MAX_REDIRECTS: usize = 10;

/// Asks over the node's network.
pub struct NetProber {
    tls: Arc<ClientConfig>,
}

impl NetProber {
    /// Takes no settings.
    ///
    /// # Errors
    /// Where the TLS library has no protocol version to offer.
    pub fn new() -> Result<Arc<Self>, rustls::Error> {
        Ok(Arc::new(Self { tls: unverified()? }))
    }

    async fn ask(&self, target: &Target) -> Result<(), String> {
        match target {
            Target::Tcp { host, port } => {
                let stream = connect(host, *port).await?;
                // Ended at once: otherwise the node remembers each of these connections for a minute.
                let at_once = libc::linger { l_onoff: 1, l_linger: 0 };
                setsockopt(&stream, sockopt::Linger, &at_once).map_err(|error| error.to_string())
            }
            Target::Grpc { host, port, service } => {
                grpc::check(connect(host, *port).await?, &format!("{host}:{port}"), service).await
            }
            Target::Http { tls, host, port, path, headers } => {
                let scheme = if *tls { "https" } else { "http" };
                let url = format!("{scheme}://{host}:{port}{path}");
                self.follow(Url::parse(&url).map_err(|error| format!("{url}: {error}"))?, headers).await
            }
        }
    }

    /// Asks, and goes where it is sent, as long as that is the same host.
    async fn follow(&self, mut url: Url, headers: &[(String, String)]) -> Result<(), String> {
        let host = url.host_str().unwrap_or_default().to_owned();
        for _ in 0..MAX_REDIRECTS {
            let (status, next) = self.get(&url, headers).await?;
            let next = next.and_then(|next| url.join(&next).ok());
            match (status, next) {
                (301..=303 | 307 | 308, Some(next)) if next.host_str() == Some(&host) => url = next,
                (200..400, _) => return Ok(()),
                (code, _) => return Err(format!("HTTP probe failed with statuscode: {code}")),
            }
        }
        Err(format!("stopped after {MAX_REDIRECTS} redirects"))
    }

    /// The answer's status, and where it sends to.
    async fn get(&self, url: &Url, headers: &[(String, String)]) -> Result<(u16, Option<String>), String> {
        let host = url.host_str().unwrap_or_default().to_owned();
        let stream = connect(&host, url.port_or_known_default().unwrap_or_default()).await?;
        let request = request(url, headers)?;
        if url.scheme() != "https" {
            return exchange(stream, request).await;
        }
        let name = host.trim_matches(['[', ']']).to_owned();
        let name = ServerName::try_from(name).map_err(|error| error.to_string())?;
        let connector = tokio_rustls::TlsConnector::from(Arc::clone(&self.tls));
        exchange(connector.connect(name, stream).await.map_err(|error| error.to_string())?, request).await
    }
}

#[async_trait]
impl Prober for NetProber {
    async fn probe(&self, target: &Target, timeout: Duration) -> Result<(), String> {
        let answer = tokio::time::timeout(timeout, self.ask(target)).await;
        let late = "context deadline exceeded (Client.Timeout exceeded while awaiting headers)";
        let result = answer.unwrap_or_else(|_| Err(late.to_owned()));
        result.map_err(|error| match target {
            Target::Http { tls, host, port, path, .. } if !error.starts_with("HTTP probe failed") => {
                let scheme = if *tls { "https" } else { "http" };
                format!("Get \"{scheme}://{host}:{port}{path}\": {error}")
            }
            _ => error,
        })
    }
}

async fn connect(host: &str, port: u16) -> Result<TcpStream, String> {
    let stream = TcpStream::connect((host.trim_matches(['[', ']']), port)).await;
    stream.map_err(|error| match error.kind() {
        std::io::ErrorKind::ConnectionRefused => format!("dial tcp {host}:{port}: connect: connection refused"),
        _ => format!("dial tcp {host}:{port}: {error}"),
    })
}

fn request(url: &Url, headers: &[(String, String)]) -> Result<Request<Empty<Bytes>>, String> {
    // The URL has left the default port out.
    let host = url.host_str().unwrap_or_default();
    let authority = url.port().map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"));
    let path = url.query().map_or_else(|| url.path().to_owned(), |query| format!("{}?{query}", url.path()));
    let mut request = Request::get(path)
        .header(header::HOST, authority)
        .header(header::USER_AGENT, "kube-probe/1.36")
        .header(header::ACCEPT, "*/*")
        .header(header::CONNECTION, "close")
        .body(Empty::new())
        .map_err(|error| error.to_string())?;
    let mut own = HeaderMap::new();
    for (name, value) in headers {
        let name = HeaderName::try_from(name).map_err(|error| error.to_string())?;
        own.append(name, HeaderValue::try_from(value).map_err(|error| error.to_string())?);
    }
    // Those of the pod take the place of ours, and stand beside each other.
    own.keys().for_each(|name| drop(request.headers_mut().remove(name)));
    request.headers_mut().extend(own);
    Ok(request)
}

async fn exchange<S>(stream: S, request: Request<Empty<Bytes>>) -> Result<(u16, Option<String>), String>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(|error| error.to_string())?;
    let answer = async {
        let response = sender.send_request(request).await.map_err(|error| error.to_string())?;
        let next = response.headers().get(header::LOCATION).and_then(|next| next.to_str().ok()).map(str::to_owned);
        let status = response.status().as_u16();
        let _ = Limited::new(response.into_body(), MAX_ANSWER_BYTES).collect().await;
        Ok((status, next))
    };
    // The connection lives no longer than the exchange: nothing is spawned.
    tokio::pin!(answer);
    tokio::pin!(connection);
    tokio::select! {
        result = &mut answer => result,
        result = &mut connection => match result {
            Ok(()) => answer.await,
            Err(error) => Err(error.to_string()),
        },
    }
}

/// TLS to pods, whose certificates nobody here could know: those of probes, and of requests that are passed on, are not verified in
/// Kubernetes either.
///
/// # Errors
/// Where the TLS library has no protocol version to offer.
pub fn unverified() -> Result<Arc<ClientConfig>, rustls::Error> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let trust = Arc::new(TrustAnything(Arc::clone(&provider)));
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let builder = builder.dangerous().with_custom_certificate_verifier(trust);
    Ok(Arc::new(builder.with_no_client_auth()))
}

/// See [`unverified`].
#[derive(Debug)]
struct TrustAnything(Arc<rustls::crypto::CryptoProvider>);

impl ServerCertVerifier for TrustAnything {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use http::{Response, StatusCode, Version};
    use http_body_util::{Full, StreamBody};
    use hyper::body::Frame;
    use hyper::service::service_fn;
    use hyper_util::rt::TokioExecutor;
    use hyper_util::server::conn::auto;
    use tokio::net::TcpListener;

    use super::*;

    /// Serves what a probe may find, by path; gRPC for the service `db` only.
    async fn server() -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        shoal_world::task::spawn_bounded(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let answer = service_fn(|request: Request<hyper::body::Incoming>| async move {
                    let to = |next: &str| Response::builder().status(302).header("location", next).body(Bytes::new());
                    let values = request.headers().get_all("x-own").iter().count();
                    let made = match request.uri().path() {
                        "/away" => to("http://elsewhere.example/"),
                        "/bad" => to("/missing"),
                        "/good" => to("/fine?really"),
                        "/round" => to("/round"),
                        "/fine" | "/" => Response::builder().body(Bytes::new()),
                        "/two" if values == 2 => Response::builder().body(Bytes::new()),
                        "/grpc.health.v1.Health/Check" => return Ok(health(request).await),
                        _ => Response::builder().status(StatusCode::NOT_FOUND).body(Bytes::new()),
                    };
                    Ok::<_, std::convert::Infallible>(made.unwrap().map(|bytes| Full::new(bytes).boxed()))
                });
                shoal_world::task::spawn_bounded(async move {
                    let _ =
                        auto::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), answer).await;
                });
            }
        });
        port
    }

    type Body = http_body_util::combinators::BoxBody<Bytes, std::convert::Infallible>;

    async fn health(request: Request<hyper::body::Incoming>) -> Response<Body> {
        assert_eq!(request.version(), Version::HTTP_2);
        let asked = request.into_body().collect().await.unwrap().to_bytes();
        let status = if asked.ends_with(b"db") { 1 } else { 2 };
        let trailers = HeaderMap::from_iter([(HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"))]);
        let frames = [Frame::data(Bytes::from(vec![0, 0, 0, 0, 2, 8, status])), Frame::trailers(trailers)];
        Response::new(StreamBody::new(futures::stream::iter(frames.map(Ok))).boxed())
    }

    #[tokio::test]
    async fn redirects_are_followed_on_the_same_host() {
        let (port, prober) = (server().await, NetProber::new().unwrap());
        for (path, expect) in [
            ("/fine", Ok(())),
            ("/good", Ok(())),
            ("/away", Ok(())),
            ("/bad", Err("statuscode: 404")),
            ("/round", Err("stopped after 10 redirects")),
            ("/two", Ok(())),
        ] {
            let own = ["a", "b"].map(|value| ("x-own".to_owned(), value.to_owned())).into();
            let target = Target::Http { tls: false, host: "127.0.0.1".into(), port, path: path.into(), headers: own };
            match (prober.probe(&target, Duration::from_secs(5)).await, expect) {
                (Ok(()), Ok(())) => {}
                (Err(error), Err(expect)) => assert!(error.contains(expect), "{path}: {error}"),
                (found, _) => panic!("{path}: {found:?}"),
            }
        }
    }

    #[tokio::test]
    async fn a_grpc_server_has_to_say_that_it_serves() {
        let (port, prober) = (server().await, NetProber::new().unwrap());
        let ask = async |service: &str| {
            let target = Target::Grpc { host: "127.0.0.1".into(), port, service: service.into() };
            prober.probe(&target, Duration::from_secs(5)).await
        };
        assert_eq!(ask("db").await, Ok(()));
        assert_eq!(ask("").await, Err("service unhealthy (responded with \"NOT_SERVING\")".to_owned()));
    }
}
