//! Probes over real sockets.

use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Request, header};
use http_body_util::{BodyExt, Empty};
use hyper_util::rt::TokioIo;
use reqwest::Url;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use super::{ProbeSuccess, Prober, Target, close, grpc};

/// Most bytes of an answer that are read (kubelet's bound).
const MAX_ANSWER_BYTES: usize = 10 * 1024;
/// Most requests of one probe, where each sends on to the next (Go's bound).
const MAX_REDIRECTS: usize = 10;
/// Maximum number of characters of a response body in a warning.
const MAX_QUOTED_CHARS: usize = 512;

/// The parts of an HTTP response that a probe uses.
struct HttpResponse {
    status: u16,
    location: Option<String>,
    /// Reading stops after [`MAX_ANSWER_BYTES`].
    body: Vec<u8>,
}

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

    async fn ask(&self, target: &Target) -> Result<ProbeSuccess, String> {
        match target {
            Target::Tcp { host, port } => {
                close::gracefully(connect(host, *port).await?);
                Ok(ProbeSuccess::Healthy)
            }
            Target::Grpc { host, port, service } => {
                let authority = format!("{host}:{port}");
                let stream = connect(host, *port).await?;
                // hyper's HTTP/2 client must own its stream.
                let duplicate = stream.as_fd().try_clone_to_owned().and_then(|fd| TcpStream::from_std(fd.into()));
                let result = Box::pin(grpc::check(stream, &authority, service)).await;
                duplicate.into_iter().for_each(close::gracefully);
                result.map(|()| ProbeSuccess::Healthy)
            }
            Target::Http { tls, host, port, path, headers } => {
                let scheme = if *tls { "https" } else { "http" };
                let url = format!("{scheme}://{host}:{port}{path}");
                self.follow(Url::parse(&url).map_err(|error| format!("{url}: {error}"))?, headers).await
            }
        }
    }

    /// Asks, and goes where it is sent, as long as that is the same host.
    async fn follow(&self, mut url: Url, headers: &[(String, String)]) -> Result<ProbeSuccess, String> {
        let host = url.host_str().unwrap_or_default().to_owned();
        for _ in 0..MAX_REDIRECTS {
            let HttpResponse { status, location, body } = self.get(&url, headers).await?;
            let next = location.and_then(|next| url.join(&next).ok());
            match (status, next) {
                (301..=303 | 307 | 308, Some(next)) if next.host_str() == Some(&host) => url = next,
                (200..300, _) => return Ok(ProbeSuccess::Healthy),
                (300..400, _) => {
                    let body: String = String::from_utf8_lossy(&body).chars().take(MAX_QUOTED_CHARS).collect();
                    return Ok(ProbeSuccess::Warning(format!("Probe terminated redirects, Response body: {body}")));
                }
                (code, _) => return Err(format!("HTTP probe failed with statuscode: {code}")),
            }
        }
        Err(format!("stopped after {MAX_REDIRECTS} redirects"))
    }

    /// Sends one request on a new connection.
    async fn get(&self, url: &Url, headers: &[(String, String)]) -> Result<HttpResponse, String> {
        let host = url.host_str().unwrap_or_default();
        let mut stream = connect(host, url.port_or_known_default().unwrap_or_default()).await?;
        let request = request(url, headers)?;
        let response = if url.scheme() == "https" {
            // Boxed, because the state of TLS would enlarge the future of every probe.
            Box::pin(self.exchange_over_tls(host, &mut stream, request)).await
        } else {
            exchange(&mut stream, request).await
        };
        close::gracefully(stream);
        response
    }

    async fn exchange_over_tls(
        &self,
        host: &str,
        stream: &mut TcpStream,
        request: Request<Empty<Bytes>>,
    ) -> Result<HttpResponse, String> {
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(|error| error.to_string())?;
        let connector = tokio_rustls::TlsConnector::from(Arc::clone(&self.tls));
        exchange(connector.connect(name, stream).await.map_err(|error| error.to_string())?, request).await
    }
}

#[async_trait]
impl Prober for NetProber {
    async fn probe(&self, target: &Target, timeout: Duration) -> Result<ProbeSuccess, String> {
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
        .header(header::USER_AGENT, "kube-probe/1.37")
        .header(header::ACCEPT, "*/*")
        .header(header::CONNECTION, "close")
        .body(Empty::new())
        .map_err(|error| error.to_string())?;
    let mut own = HeaderMap::new();
    for (name, value) in headers {
        let name = HeaderName::try_from(name).map_err(|error| error.to_string())?;
        own.append(name, HeaderValue::from_bytes(value.as_bytes()).map_err(|error| error.to_string())?);
    }
    // Those of the pod take the place of ours, and stand beside each other.
    own.keys().for_each(|name| drop(request.headers_mut().remove(name)));
    request.headers_mut().extend(own);
    Ok(request)
}

async fn exchange<S>(stream: S, request: Request<Empty<Bytes>>) -> Result<HttpResponse, String>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(|error| error.to_string())?;
    let answer = async {
        let response = sender.send_request(request).await.map_err(|error| error.to_string())?;
        let location = response.headers().get(header::LOCATION).and_then(|next| next.to_str().ok()).map(str::to_owned);
        let status = response.status().as_u16();
        let (mut frames, mut body) = (response.into_body(), Vec::new());
        while body.len() < MAX_ANSWER_BYTES
            && let Some(Ok(frame)) = frames.frame().await
        {
            body.extend_from_slice(&frame.into_data().unwrap_or_default());
        }
        Ok(HttpResponse { status, location, body })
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
    shoal_tls::ServerVerifier::Insecure.client_config(None).map(Arc::new)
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
                    let to = |next: &str| {
                        Response::builder().status(302).header("location", next).body(Bytes::from("Found"))
                    };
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
            ("/fine", Ok(ProbeSuccess::Healthy)),
            ("/good", Ok(ProbeSuccess::Healthy)),
            ("/away", Ok(ProbeSuccess::Warning("Probe terminated redirects, Response body: Found".to_owned()))),
            ("/bad", Err("statuscode: 404")),
            ("/round", Err("stopped after 10 redirects")),
            ("/two", Ok(ProbeSuccess::Healthy)),
        ] {
            let own = ["a", "b"].map(|value| ("x-own".to_owned(), value.to_owned())).into();
            let target = Target::Http { tls: false, host: "127.0.0.1".into(), port, path: path.into(), headers: own };
            match (prober.probe(&target, Duration::from_secs(5)).await, expect) {
                (Ok(found), Ok(expect)) => assert_eq!(found, expect, "{path}"),
                (Err(error), Err(expect)) => assert!(error.contains(expect), "{path}: {error}"),
                (found, _) => panic!("{path}: {found:?}"),
            }
        }
    }

    #[tokio::test]
    async fn probes_close_with_fin_even_if_the_server_sends_more_than_they_read() {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (host, port) = ("127.0.0.1".to_owned(), listener.local_addr().unwrap().port());
        let page = format!("HTTP/1.1 200 OK\r\nContent-Length: 200000\r\n\r\n{}", "x".repeat(200_000));
        let http = Target::Http { tls: false, host: host.clone(), port, path: "/".into(), headers: Vec::new() };
        for (target, output) in [(Target::Tcp { host, port }, "220 ready\r\n"), (http, &page)] {
            let server = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                // Waits for the request, or for the FIN of a TCP probe.
                stream.peek(&mut [0]).await.unwrap();
                stream.write_all(output.as_bytes()).await.unwrap();
                stream.read_to_end(&mut Vec::new()).await.unwrap();
                stream.take_error().unwrap()
            };
            let prober = NetProber::new().unwrap();
            let (result, error) = tokio::join!(prober.probe(&target, Duration::from_secs(30)), server);
            assert_eq!((result, error.map(|error| error.kind())), (Ok(ProbeSuccess::Healthy), None), "{target:?}");
        }
    }

    #[tokio::test]
    async fn a_grpc_server_has_to_say_that_it_serves() {
        let (port, prober) = (server().await, NetProber::new().unwrap());
        let ask = async |service: &str| {
            let target = Target::Grpc { host: "127.0.0.1".into(), port, service: service.into() };
            prober.probe(&target, Duration::from_secs(5)).await
        };
        assert_eq!(ask("db").await, Ok(ProbeSuccess::Healthy));
        assert_eq!(ask("").await, Err("service unhealthy (responded with \"NOT_SERVING\")".to_owned()));
    }
}
