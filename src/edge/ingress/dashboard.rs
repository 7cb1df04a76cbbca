//! Publishes the dashboard: only `/ui/`, only over HTTPS, and only to an API server that the cluster CA has certified.
//!
//! The proxy has no client certificate, so a request has only the credentials that its browser sends.

use std::sync::Arc;

use http::header::{HeaderValue, LOCATION};
use http::{Response, StatusCode};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};

use super::dial::TlsClient;

/// Only API servers have a certificate for this name.
const API_SERVER_NAME: &str = "kubernetes.default.svc";

/// Returns a client that trusts only the CAs in `ca_pem`.
pub(super) fn client(ca_pem: &str) -> Result<TlsClient, rustls::Error> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(ca_pem.as_bytes()).flatten());
    #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let tls = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    TlsClient::new(tls.with_root_certificates(roots).with_no_client_auth(), Some(API_SERVER_NAME))
}

/// Returns `Ok(None)` for a request to forward, and otherwise a redirect or the status that rejects it.
///
/// `host` is the validated `Host` header. `path` is as the client sent it, and has no parent segment.
pub(super) fn screen(is_tls: bool, host: &str, path: &str) -> Result<Option<Response<()>>, StatusCode> {
    let is_dashboard = path == "/ui" || path.starts_with("/ui/");
    let location = match (is_tls, is_dashboard) {
        (true, true) => return Ok(None),
        (_, false) if path != "/" => return Err(StatusCode::NOT_FOUND),
        (true, false) => "/ui/".to_owned(),
        // With a port in the address, the port for HTTPS is unknown.
        (false, _) if host.contains(':') => return Err(StatusCode::FORBIDDEN),
        (false, _) => format!("https://{host}/ui/"),
    };
    let mut redirect = Response::new(());
    *redirect.status_mut() = StatusCode::FOUND;
    redirect
        .headers_mut()
        .insert(LOCATION, HeaderValue::from_bytes(location.as_bytes()).map_err(|_| StatusCode::BAD_REQUEST)?);
    Ok(Some(redirect))
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use bytes::Bytes;
    use http_body_util::Empty;
    use hyper_util::rt::TokioIo;
    use rustls::pki_types::PrivateKeyDer;
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn dashboard_route_forwards_only_ui_over_https() {
        for (is_tls, host, path, expected) in [
            (true, "a.test", "/ui", "forward"),
            (true, "a.test:8443", "/ui/api/version", "forward"),
            (true, "a.test", "/", "/ui/"),
            (true, "a.test", "/api/v1/secrets", "404"),
            (true, "a.test", "/uix", "404"),
            (true, "a.test", "//ui/", "404"),
            (false, "a.test", "/", "https://a.test/ui/"),
            (false, "a.test", "/ui/auth/session", "https://a.test/ui/"),
            (false, "a.test:8080", "/ui/", "403"),
        ] {
            let outcome = match screen(is_tls, host, path) {
                Ok(None) => "forward".to_owned(),
                Ok(Some(redirect)) => redirect.headers()[LOCATION].to_str().unwrap().to_owned(),
                Err(status) => status.as_str().to_owned(),
            };
            assert_eq!(outcome, expected, "{is_tls} {host}{path}");
        }
    }

    /// Serves one connection with a new self-signed certificate for `name`, and returns that certificate.
    async fn serve_tls(name: &str) -> (SocketAddr, String) {
        let made = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
        let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
        #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
        let builder = rustls::ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let config = builder.with_single_cert(vec![made.cert.der().clone()], key).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            let Ok(stream) = tokio_rustls::TlsAcceptor::from(Arc::new(config)).accept(stream).await else {
                return;
            };
            let respond = hyper::service::service_fn(|_| async { Response::builder().body(Empty::<Bytes>::new()) });
            let _ = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), respond).await;
        });
        (address, made.cert.pem())
    }

    #[tokio::test]
    async fn dashboard_client_verifies_the_ca_and_the_name() {
        let foreign_ca = rcgen::generate_simple_self_signed([API_SERVER_NAME.to_owned()]).unwrap().cert.pem();
        for (name, is_trusted, is_accepted) in
            [(API_SERVER_NAME, true, true), (API_SERVER_NAME, false, false), ("127.0.0.1", true, false)]
        {
            let (address, ca) = serve_tls(name).await;
            let client = client(if is_trusted { &ca } else { &foreign_ca }).unwrap();
            let outcome = client.connect(tokio::net::TcpStream::connect(address).await.unwrap(), None).await;
            assert_eq!(outcome.is_ok(), is_accepted, "{name} {is_trusted} {outcome:?}");
        }
    }
}
