//! A client that sends raw bytes to a listener of the harness and returns the reply. Failures give a short or empty reply.

#![expect(deprecated, reason = "ring has no post-quantum key exchange")]

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::QuicClientConfig;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring::default_provider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// A valid HTTP/3 control stream: its type, and SETTINGS with a limit for field sections.
pub const HTTP3_CONTROL: &[u8] = b"\0\x04\x03\x06\x7f\xff";
/// The largest UDP payload over IPv4.
pub const MAX_DATAGRAM_BYTES: usize = 65_507;
/// The time for a handshake or a transfer, in addition to [`Peer::wait`].
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(500);

/// A client of one port at 127.0.0.1.
#[derive(Clone)]
pub struct Peer {
    address: SocketAddr,
    /// How long to wait for the start of a reply.
    wait: Duration,
    certificate: Option<Arc<CertifiedKey>>,
}

impl Peer {
    /// A client for arbitrary input, which waits only briefly for a reply.
    pub fn at(port: u16) -> Self {
        Self { address: (Ipv4Addr::LOCALHOST, port).into(), wait: Duration::from_millis(5), certificate: None }
    }

    /// Waits long enough for an assertion about the reply to valid input.
    pub fn patient(self) -> Self {
        Self { wait: Duration::from_secs(5), ..self }
    }

    /// Presents a client certificate, which may be malformed. `key` must be valid. Both are DER.
    pub fn with_certificate(self, certificate: &[u8], key: &[u8]) -> Self {
        let key = PrivateKeyDer::try_from(key.to_vec()).expect("the key is DER");
        let key = default_provider().key_provider.load_private_key(key).expect("the key is valid");
        Self { certificate: Some(Arc::new(CertifiedKey::new(vec![certificate.to_vec().into()], key))), ..self }
    }

    /// Sends `bytes` on a new TCP connection.
    pub async fn tcp(&self, bytes: &[u8]) -> Vec<u8> {
        let Some(stream) = self.connect().await else { return Vec::new() };
        self.exchange(stream, bytes, false).await
    }

    /// Sends the part of `bytes` that fits in one datagram from a new port, and returns the first reply.
    pub async fn udp(&self, bytes: &[u8]) -> Vec<u8> {
        self.udp_from(0, bytes).await
    }

    /// Like [`Self::udp`] with a fixed source port, for servers that keep state for each client.
    pub async fn udp_from(&self, port: u16, bytes: &[u8]) -> Vec<u8> {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).await.expect("the port is free");
        let mut reply = Vec::with_capacity(MAX_DATAGRAM_BYTES);
        let _ = socket.send_to(&bytes[..bytes.len().min(MAX_DATAGRAM_BYTES)], self.address).await;
        let _ = timeout(self.wait, socket.recv_buf_from(&mut reply)).await;
        reply
    }

    /// Sends `bytes` inside TLS. `name` must be a valid server name. An empty `alpn` offers no protocol.
    pub async fn tls(&self, name: &str, alpn: &[u8], bytes: &[u8]) -> Vec<u8> {
        let name = ServerName::try_from(name.to_owned()).expect("the name is valid");
        let Some(stream) = self.connect().await else { return Vec::new() };
        let handshake = TlsConnector::from(Arc::new(self.tls_config(alpn))).connect(name, stream);
        let Some(Ok(stream)) = self.bounded(handshake).await else { return Vec::new() };
        self.exchange(stream, bytes, alpn == b"h2").await
    }

    /// Sends `control` on a unidirectional stream and `request` on a request stream, and returns the response's frames.
    pub async fn http3(&self, name: &str, control: &[u8], request: &[u8]) -> Vec<u8> {
        let tls = QuicClientConfig::try_from(self.tls_config(b"h3")).expect("TLS 1.3 is enabled");
        let endpoint = quinn::Endpoint::client((Ipv4Addr::LOCALHOST, 0).into()).expect("a port is free");
        let handshake = endpoint.connect_with(quinn::ClientConfig::new(Arc::new(tls)), self.address, name);
        let mut reply = Vec::new();
        let exchange = async {
            let connection = handshake.expect("the name is valid").await.ok()?;
            // The end of the control stream is a connection error, so it stays open.
            let mut control_stream = connection.open_uni().await.ok()?;
            let _ = control_stream.write_all(control).await;
            let (mut send, mut receive) = connection.open_bi().await.ok()?;
            let _ = send.write_all(request).await;
            let _ = send.finish();
            tokio::io::copy(&mut receive, &mut reply).await.ok()
        };
        self.bounded(exchange).await;
        reply
    }

    async fn bounded<T>(&self, future: impl Future<Output = T>) -> Option<T> {
        timeout(self.wait + TRANSFER_TIMEOUT, future).await.ok()
    }

    async fn connect(&self) -> Option<TcpStream> {
        let stream = self.bounded(TcpStream::connect(self.address)).await?.expect("the server listens");
        // Connections in TIME_WAIT would exhaust the ports.
        let _ = stream.set_zero_linger();
        let _ = stream.set_nodelay(true);
        Some(stream)
    }

    async fn exchange(&self, mut stream: impl AsyncRead + AsyncWrite + Unpin, bytes: &[u8], is_h2: bool) -> Vec<u8> {
        let is_h2 = is_h2 || bytes.starts_with(b"PRI ");
        let mut reply = Vec::new();
        let exchange = async {
            stream.write_all(bytes).await?;
            stream.flush().await?;
            // The end of the stream cancels a request, so the server first gets time to respond.
            while let Ok(Ok(1..)) = timeout(self.wait, stream.read_buf(&mut reply)).await {
                if !is_h2 || has_http2_stream_ended(&reply) {
                    break;
                }
            }
            let _ = stream.shutdown().await;
            tokio::io::copy(&mut stream, &mut reply).await
        };
        self.bounded(exchange).await;
        reply
    }

    fn tls_config(&self, alpn: &[u8]) -> ClientConfig {
        let mut config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AnyCertificate))
            .with_no_client_auth();
        if let Some(certificate) = &self.certificate {
            config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(Arc::clone(certificate)));
        }
        config.alpn_protocols.extend((!alpn.is_empty()).then(|| alpn.to_vec()));
        config
    }
}

/// The HTTP/2 preface, SETTINGS and a GET of `https://{host}{path}`.
pub fn http2_get(host: &str, path: &str) -> Vec<u8> {
    // Indexes in the static table of RFC 7541.
    let fields = [vec![0x82, 0x87], field(0x01, host), field(0x04, path)].concat();
    let start: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0";
    [start, &(fields.len() as u16).to_be_bytes()[..], &[1, 5, 0, 0, 0, 1][..], &fields[..]].concat()
}

/// An HTTP/3 request stream with a GET of `https://{host}{path}`.
pub fn http3_get(host: &str, path: &str) -> Vec<u8> {
    // Indexes in the static table of RFC 9204.
    let fields = [vec![0, 0, 0xd1, 0xd7], field(0x50, host), field(0x51, path)].concat();
    [vec![1], (fields.len() as u16 | 0x4000).to_be_bytes().to_vec(), fields].concat()
}

/// Whether `reply` contains `part`, which must not be empty.
pub fn contains(reply: &[u8], part: &[u8]) -> bool {
    reply.windows(part.len()).any(|window| window == part)
}

fn field(name: u8, value: &str) -> Vec<u8> {
    assert!(value.len() < 127, "the length must fit in one byte");
    [&[name, value.len() as u8][..], value.as_bytes()].concat()
}

/// Whether a DATA or HEADERS frame has the END_STREAM flag.
fn has_http2_stream_ended(mut frames: &[u8]) -> bool {
    while let [a, b, c, kind, flags, ..] = *frames {
        if kind <= 1 && flags & 1 == 1 {
            return true;
        }
        frames = frames.get(9 + u32::from_be_bytes([0, a, b, c]) as usize..).unwrap_or_default();
    }
    false
}

/// Accepts the self-signed certificates of the harness's servers.
#[derive(Debug)]
struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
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
        default_provider().signature_verification_algorithms.supported_schemes()
    }
}
