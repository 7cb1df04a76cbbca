//! An OIDC issuer with real TLS on loopback. It checks PKCE, and accepts each code and refresh token once.

use std::convert::Infallible;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use rustls::pki_types::PrivatePkcs8KeyDer;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::credentials::oidc::OidcSettings;
use shoal_registry::query::Query;
use shoal_world::clock::Clock;
use shoal_world::task::spawn_bounded;

pub const TOKEN_SECONDS: u64 = 300;

pub struct IssuerState {
    /// The query of the log-in that waits for its code to be redeemed.
    pub authorization: Option<Query>,
    /// Replaces claims of the ID tokens.
    pub overrides: Value,
    /// The number of token responses. The only valid refresh token is this number.
    pub issued: u32,
    pub is_user_disabled: bool,
    /// The `Authorization` header of the last token request.
    pub client_authentication: Option<String>,
    url: String,
    clock: Arc<dyn Clock>,
}

pub struct TestIssuer {
    pub settings: OidcSettings,
    pub state: Arc<Mutex<IssuerState>>,
    pub directory: tempfile::TempDir,
}

impl TestIssuer {
    pub async fn start(clock: Arc<dyn Clock>) -> Self {
        #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap().self_signed(&key).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let ca_file = directory.path().join("ca.pem");
        std::fs::write(&ca_file, certificate.pem()).unwrap();
        let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
        #[expect(deprecated, reason = "the process has a default provider")]
        let config = rustls::ServerConfig::builder().with_no_client_auth();
        let config = config.with_single_cert(vec![certificate.der().clone()], key).unwrap();
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let state = Arc::new(Mutex::new(IssuerState {
            authorization: None,
            overrides: json!({}),
            issued: 0,
            is_user_disabled: false,
            client_authentication: None,
            url: url.clone(),
            clock,
        }));
        let shared = Arc::clone(&state);
        spawn_bounded(async move {
            while let Ok((stream, _)) = listener.accept().await {
                stream.set_nodelay(true).unwrap();
                let Ok(stream) = acceptor.accept(stream).await else { continue };
                let state = Arc::clone(&shared);
                let handler = service_fn(move |request| respond(request, Arc::clone(&state)));
                spawn_bounded(
                    hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), handler),
                );
            }
        });
        let settings = OidcSettings {
            issuer: url,
            client_id: "shoal".to_owned(),
            username_claim: "sub".to_owned(),
            ca_file: Some(ca_file),
            ..OidcSettings::default()
        };
        Self { settings, state, directory }
    }
}

impl IssuerState {
    fn redeem(&mut self, form: &Query) -> Option<Value> {
        let seconds = self.clock.now().0 as u64 / 1_000_000;
        let mut claims = json!({ "iss": self.url, "aud": "shoal", "sub": "jane", "exp": seconds + TOKEN_SECONDS });
        let is_valid = if form.get("grant_type")? == "refresh_token" {
            form.get("refresh_token")? == self.issued.to_string()
        } else {
            let login = self.authorization.take()?;
            claims["nonce"] = login.get("nonce").into();
            let digest = ring::digest::digest(&ring::digest::SHA256, form.get("code_verifier")?.as_bytes());
            form.get("code")? == "a+code"
                && login.get("code_challenge")? == URL_SAFE_NO_PAD.encode(digest)
                && login.get("redirect_uri") == form.get("redirect_uri")
        };
        if !is_valid || self.is_user_disabled {
            return None;
        }
        claims.as_object_mut()?.extend(self.overrides.as_object()?.clone());
        self.issued += 1;
        let parts = [json!({ "alg": "EdDSA" }), claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let signature = URL_SAFE_NO_PAD.encode(signing_key().sign(parts.as_bytes()));
        Some(json!({ "id_token": format!("{parts}.{signature}"), "refresh_token": self.issued.to_string() }))
    }
}

async fn respond(request: Request<Incoming>, state: Arc<Mutex<IssuerState>>) -> Result<Response<String>, Infallible> {
    let (head, body) = request.into_parts();
    let form = Query::parse(str::from_utf8(&body.collect().await.unwrap().to_bytes()).unwrap());
    let mut state = state.lock();
    let url = state.url.clone();
    let document = match head.uri.path() {
        "/keys" => {
            let key = URL_SAFE_NO_PAD.encode(signing_key().public_key());
            Some(json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "x": key }] }))
        }
        "/token" => {
            state.client_authentication = head.headers.get("authorization").map(|value| value.to_str().unwrap().into());
            state.redeem(&form)
        }
        _ => Some(json!({
            "issuer": url, "jwks_uri": format!("{url}/keys"), "authorization_endpoint": format!("{url}/login"),
            "token_endpoint": format!("{url}/token"), "scopes_supported": ["openid", "phone", "offline_access"],
        })),
    };
    let code = if document.is_some() { 200 } else { 400 };
    let body = document.unwrap_or_else(|| json!({ "error": "invalid_grant" }));
    Ok(Response::builder().status(code).body(body.to_string()).unwrap())
}

fn signing_key() -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap()
}
