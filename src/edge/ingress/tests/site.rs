//! A proxy with rules that a test writes directly, and clients for it.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use rcgen::{CertificateParams, DnType, Issuer, KeyPair};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

use super::IngressPorts;
use crate::ingress::{IngressConfig, IngressProxy};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_route::backend::{BackendTarget, RouteBackend, RouteOwner, ServicePort};
use shoal_route::filter::RouteFilter;
use shoal_route::path::PathMatch;
use shoal_route::rule::RouteRule;
use shoal_route::table::{MaterialKind, PortKey, PortMode, RouteTable, Router, Termination, TlsListener};

/// A running proxy.
pub struct Site {
    pub proxy: Arc<IngressProxy>,
    pub http: SocketAddr,
    pub https: SocketAddr,
}

/// A certificate authority.
pub struct Authority {
    pub pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Site {
    /// The name of a Service port lists its endpoints, and every external name is the loopback address.
    pub fn start(config: IngressConfig) -> Self {
        let endpoints = |port: &ServicePort| port.port.split(',').map(|one| one.parse().unwrap()).collect();
        let proxy = IngressProxy::new(Arc::new(endpoints), 1 << 20);
        proxy.resolver.get_or_init(|| Box::new(|_| Box::pin(async { vec![IpAddr::from([127, 0, 0, 1])] })));
        proxy.configure(config);
        let ports = IngressPorts::bind(0, 0).unwrap();
        let local = |listener: &TcpListener| SocketAddr::from(([127, 0, 0, 1], listener.local_addr().unwrap().port()));
        let (http, https) = (local(&ports.http), local(&ports.https));
        tokio::spawn(Arc::clone(&proxy).listen(ports));
        Self { proxy, http, https }
    }

    /// Sends `METHOD TARGET` for `a.test` over a new connection.
    pub async fn send(&self, line: &str, headers: &[(&str, &str)]) -> Response<Bytes> {
        send(TcpStream::connect(self.http).await.unwrap(), line, headers).await.unwrap()
    }
}

impl Authority {
    pub fn new(name: &str) -> Self {
        let (mut parameters, key) =
            (CertificateParams::default(), KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
        parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        parameters.distinguished_name.push(DnType::CommonName, name);
        Self { pem: parameters.self_signed(&key).unwrap().pem(), issuer: Issuer::new(parameters, key) }
    }

    /// A certificate and its key in PEM.
    pub fn issue(&self, name: &str, common_name: &str) -> [String; 2] {
        let (mut parameters, key) = (
            CertificateParams::new([name.to_owned()]).unwrap(),
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        );
        parameters.distinguished_name.push(DnType::CommonName, common_name);
        [parameters.signed_by(&key, &self.issuer).unwrap().pem(), key.serialize_pem()]
    }
}

/// The body is the value of the header `x-body`.
pub async fn send(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    line: &str,
    headers: &[(&str, &str)],
) -> hyper::Result<Response<Bytes>> {
    let (method, target) = line.split_once(' ').unwrap();
    let value = |wanted| headers.iter().find(|(name, _)| *name == wanted).map(|(_, value)| (*value).to_owned());
    let mut request =
        Request::builder().method(method).uri(target).header("host", value("host").unwrap_or("a.test".into()));
    for (name, value) in headers.iter().filter(|(name, _)| *name != "host") {
        request = request.header(*name, *value);
    }
    let request = request.body(Full::new(Bytes::from(value("x-body").unwrap_or_default()))).unwrap();
    let (mut client, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let (head, body) = client.send_request(request).await?.into_parts();
    Ok(Response::from_parts(head, body.collect().await?.to_bytes()))
}

/// An endpoint whose responses have no body.
pub async fn server<F>(respond: impl Fn(Request<Incoming>) -> F + Clone + Send + 'static) -> SocketAddr
where
    F: Future<Output = http::response::Builder> + Send,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let respond = respond.clone();
            let service = hyper::service::service_fn(move |request| {
                let response = respond(request);
                async { response.await.body(Full::<Bytes>::default()) }
            });
            tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    });
    address
}

/// The status, and the values of some headers; `-` for a missing one.
pub fn summary(response: &Response<Bytes>, names: &[&str]) -> String {
    let values = names.iter().map(|name| response.headers().get(*name).map_or("-", |value| value.to_str().unwrap()));
    std::iter::once(response.status().as_str()).chain(values).collect::<Vec<_>>().join(" ")
}

pub fn backend(endpoints: &[SocketAddr]) -> RouteBackend {
    let port = endpoints.iter().map(ToString::to_string).collect::<Vec<_>>().join(",").into();
    let target = BackendTarget::Service(ServicePort {
        service: ObjectKey::new(id::SERVICES, "shop", "web"),
        port,
        is_h2c: false,
    });
    RouteBackend::new(target, Arc::new(RouteOwner { host: "a.test".into(), ..RouteOwner::default() }))
}

pub fn rule(prefix: &str, filters: Vec<RouteFilter>, endpoint: SocketAddr) -> RouteRule {
    RouteRule { filters, ..RouteRule::new(PathMatch::Prefix(prefix.into()), backend(&[endpoint])) }
}

pub fn tcp_port(number: u16) -> PortKey {
    PortKey { is_udp: false, number, address: None }
}

/// Serves `rules` for every host at the ports 80 and 443.
pub fn with_rules(rules: Vec<RouteRule>) -> IngressConfig {
    let http = PortMode::Http([(String::new(), "r".into())].into_iter().collect());
    let https =
        PortMode::Tls([(String::new(), TlsListener::Https(Termination::default(), "r".into()))].into_iter().collect());
    let router = Router { hosts: [(String::new(), rules.into())].into_iter().collect(), falls_through: false };
    let ports = [(tcp_port(80), http), (tcp_port(443), https)].into();
    super::config(RouteTable { ports, routers: [("r".into(), router)].into(), ..RouteTable::default() })
}

pub fn add_secret(config: &mut IngressConfig, name: &str, kind: MaterialKind, data: &[(&str, &str)]) -> ObjectKey {
    let key = ObjectKey::new(id::SECRETS, "shop", name);
    let data = data.iter().map(|(key, value)| ((*key).to_owned(), Bytes::from((*value).to_owned())));
    config.materials.insert((key.clone(), kind), Arc::new(data.collect()));
    key
}
