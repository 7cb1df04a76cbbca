//! The start of a TLS connection: its SNI name decides whether the proxy terminates it, and with which certificate.

use std::net::SocketAddr;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::server::{Accepted, Acceptor, ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ServerConfig, ServerConnection};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::server::{StartHandshake, TlsStream};
use x509_parser::prelude::{FromDer as _, X509Certificate, X509Name};

use super::IngressProxy;
use super::certificates::{self, FirstFitting};
use super::config::ActiveConfig;
use super::headers::{PeerCertificate, TlsSession};
use super::verify::ClientCheck;
use shoal_route::backend::RouteBackend;
use shoal_route::table::{PortKey, PortMode, Termination, TlsListener};

/// The protocol of TLS-ALPN-01 challenges.
const ACME_PROTOCOL: &[u8] = b"acme-tls/1";
/// A limit for the ClientHello, which is held in memory.
const MAX_HELLO_BYTES: usize = 32 << 10;

/// A connection whose handshake is done, as far as the proxy takes part in it.
pub(super) enum Handshaken {
    Https(Box<TlsStream<TcpStream>>, TlsSession),
    Decrypted(Box<TlsStream<TcpStream>>, Vec<RouteBackend>),
    /// With the bytes that were read from it.
    Passthrough(TcpStream, Vec<u8>, Vec<RouteBackend>),
}

/// What to do after the ClientHello.
enum Next {
    Terminate {
        config: ServerConfig,
        check: Option<Arc<ClientCheck>>,
        session: TlsSession,
        to: Option<Vec<RouteBackend>>,
    },
    Passthrough(Vec<RouteBackend>),
    Challenge(ServerConfig),
}

/// The certificates of HTTP/3, which serves the hosts without client validation at the node's own addresses.
pub(super) struct Http3Certificates(pub Arc<IngressProxy>, pub u16);

impl IngressProxy {
    /// `None` if the handshake fails, or no listener has the name.
    pub(super) async fn handshake(&self, mut stream: TcpStream, local: SocketAddr) -> Option<Handshaken> {
        let (accepted, hello) = read_hello(&mut stream).await?;
        match self.after_hello(&accepted.client_hello(), local)? {
            Next::Passthrough(backends) => Some(Handshaken::Passthrough(stream, hello, backends)),
            Next::Challenge(config) => {
                let mut stream =
                    StartHandshake::from_parts(accepted, stream).into_stream(Arc::new(config)).await.ok()?;
                stream.shutdown().await.ok().and(None)
            }
            Next::Terminate { config, check, mut session, to } => {
                let stream = StartHandshake::from_parts(accepted, stream).into_stream(Arc::new(config)).await.ok()?;
                session.cipher = stream.get_ref().1.negotiated_cipher_suite();
                session.peer = check.and_then(|check| peer_certificate(&check, stream.get_ref().1));
                let is_verified = session.peer.as_ref().is_some_and(|peer| peer.error.is_none());
                if !is_verified && session.validation.as_ref().is_some_and(|validation| validation.is_enforced) {
                    return None;
                }
                Some(match to {
                    Some(backends) => Handshaken::Decrypted(Box::new(stream), backends),
                    None => Handshaken::Https(Box::new(stream), session),
                })
            }
        }
    }

    fn after_hello(&self, hello: &ClientHello<'_>, local: SocketAddr) -> Option<Next> {
        let active = self.config();
        let name = hello.server_name().unwrap_or_default();
        let is_challenge = hello.alpn().into_iter().flatten().any(|protocol| protocol == ACME_PROTOCOL);
        if let Some(proof) = active.routes.challenges.tls_alpn.get(name).filter(|_| is_challenge) {
            let mut config = self.server_tls.clone()?;
            config.cert_resolver = Arc::new(FirstFitting(vec![certificates::for_challenge(name, proof)?]));
            config.alpn_protocols = vec![ACME_PROTOCOL.to_vec()];
            return Some(Next::Challenge(config));
        }
        let mode = active.routes.port(false, local.port(), local.ip())?;
        let PortMode::Tls(listeners) = mode else {
            return None;
        };
        let (termination, to) = match listeners.get(name)? {
            TlsListener::Passthrough(backends) => return Some(Next::Passthrough(backends.clone())),
            TlsListener::Terminate(termination, backends) => (termination, Some(backends.clone())),
            TlsListener::Https(termination, _) => (termination, None),
        };
        let validation = termination.client_validation.clone();
        let check = match &validation {
            Some(validation) => Some(active.materials.client_check(validation)?),
            None => None,
        };
        let mut config = check.as_ref().map(|check| &check.config).or(self.server_tls.as_ref())?.clone();
        config.cert_resolver = Arc::new(self.certificates(&active, termination));
        if to.is_none() {
            config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        }
        let is_shared = shared_port(&active, local.port()).is_some_and(|shared| std::ptr::eq(shared, mode));
        let server_name = hello.server_name().map(str::to_owned);
        let session =
            TlsSession { server_name, offers_http3: is_shared && check.is_none(), validation, ..TlsSession::default() };
        Some(Next::Terminate { config, check, session, to })
    }

    pub(super) fn certificates(&self, active: &ActiveConfig, termination: &Termination) -> FirstFitting {
        let load = |secret| active.materials.certificate(secret).cloned();
        let mut all: Vec<_> = termination.certificates.iter().filter_map(load).collect();
        if all.is_empty() {
            all.extend(active.peers.default_certificate.as_ref().and_then(load).or_else(|| self.fallback.clone()));
        }
        FirstFitting(all)
    }
}

impl std::fmt::Debug for Http3Certificates {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Http3Certificates")
    }
}

impl ResolvesServerCert for Http3Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let active = self.0.config();
        let PortMode::Tls(listeners) = shared_port(&active, self.1)? else {
            return None;
        };
        match listeners.get(hello.server_name().unwrap_or_default())? {
            TlsListener::Https(termination, _) if termination.client_validation.is_none() => {
                self.0.certificates(&active, termination).resolve(hello)
            }
            _ => None,
        }
    }
}

fn shared_port(active: &ActiveConfig, number: u16) -> Option<&PortMode> {
    active.routes.ports.get(&PortKey { is_udp: false, number, address: None })
}

/// Also returns the bytes that were read, for passthrough.
async fn read_hello(stream: &mut TcpStream) -> Option<(Accepted, Vec<u8>)> {
    let (mut acceptor, mut bytes) = (Acceptor::default(), Vec::with_capacity(2048));
    while bytes.len() < MAX_HELLO_BYTES {
        let known = bytes.len();
        stream.read_buf(&mut bytes).await.ok().filter(|length| *length > 0)?;
        let mut new = bytes.get(known..)?;
        while !new.is_empty() {
            acceptor.read_tls(&mut new).ok().filter(|length| *length > 0)?;
        }
        match acceptor.accept() {
            Ok(Some(accepted)) => return Some((accepted, bytes)),
            Ok(None) => {}
            Err((_, mut alert)) => {
                let mut record = Vec::new();
                alert.write_all(&mut record).ok()?;
                return stream.write_all(&record).await.ok().and(None);
            }
        }
    }
    None
}

fn peer_certificate(check: &ClientCheck, connection: &ServerConnection) -> Option<PeerCertificate> {
    let (leaf, intermediates): (&CertificateDer<'_>, _) = connection.peer_certificates()?.split_first()?;
    let (_, parsed) = X509Certificate::from_der(leaf).ok()?;
    Some(PeerCertificate {
        error: check.verify(leaf, intermediates).err().map(|error| error.to_string()),
        subject: distinguished_name(parsed.subject()),
        issuer: distinguished_name(parsed.issuer()),
        der: leaf.to_vec(),
    })
}

/// The form of RFC 2253, as nginx prints it. Escaping keeps a value such as `x,CN=admin` from looking like two attributes.
fn distinguished_name(name: &X509Name<'_>) -> String {
    let attributes = name.iter_attributes().map(|attribute| {
        let kind = attribute.attr_type().to_id_string();
        let kind = match kind.as_str() {
            "2.5.4.3" => "CN",
            "2.5.4.5" => "serialNumber",
            "2.5.4.6" => "C",
            "2.5.4.7" => "L",
            "2.5.4.8" => "ST",
            "2.5.4.10" => "O",
            "2.5.4.11" => "OU",
            "0.9.2342.19200300.100.1.1" => "UID",
            "0.9.2342.19200300.100.1.25" => "DC",
            "1.2.840.113549.1.9.1" => "emailAddress",
            other => other,
        };
        let value = attribute.as_slice().iter().map(|byte| match byte {
            b',' | b'+' | b'"' | b'\\' | b'<' | b'>' | b';' => format!("\\{}", char::from(*byte)),
            b' '..=b'~' => char::from(*byte).to_string(),
            _ => format!("\\{byte:02X}"),
        });
        format!("{kind}={}", value.collect::<String>())
    });
    let mut attributes: Vec<_> = attributes.collect();
    attributes.reverse();
    attributes.join(",")
}
