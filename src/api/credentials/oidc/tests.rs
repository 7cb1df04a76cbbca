//! Tokens of an issuer that really answers, over TLS.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};

use http::{Request, Response};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rcgen::{CertificateParams, KeyPair as TlsKey};
use ring::rand::SystemRandom;
use ring::signature::{self, EcdsaKeyPair, KeyPair as _, RsaKeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::json;
use tokio::net::TcpListener;

use super::*;
use crate::server::service::tests::TestApi;
use shoal_kube::strategy::Requester as _;

/// An RSA key of this test alone, in PKCS#8.
const RSA: &[u8] = include_bytes!("tests/rsa.der");

/// Signs tokens.
enum Signer {
    Ec(EcdsaKeyPair),
    Rsa(RsaKeyPair),
}

impl Signer {
    fn ec() -> Self {
        let (kind, random) = (&signature::ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
        let made = EcdsaKeyPair::generate_pkcs8(kind, &random).unwrap();
        Self::Ec(EcdsaKeyPair::from_pkcs8(kind, made.as_ref(), &random).unwrap())
    }

    fn published(&self, id: &str) -> Value {
        let encoded = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
        match self {
            Self::Ec(key) => {
                let (x, y) = key.public_key().as_ref()[1..].split_at(32);
                json!({ "kty": "EC", "crv": "P-256", "kid": id, "x": encoded(x), "y": encoded(y) })
            }
            Self::Rsa(key) => {
                let parts = ring::rsa::PublicKeyComponents::<Vec<u8>>::from(key.public());
                json!({ "kty": "RSA", "use": "sig", "kid": id, "n": encoded(&parts.n), "e": encoded(&parts.e) })
            }
        }
    }

    fn token(&self, id: &str, claims: &Value) -> String {
        let algorithm = if matches!(self, Self::Ec(_)) { "ES256" } else { "RS256" };
        let encoded = |value: &Value| URL_SAFE_NO_PAD.encode(value.to_string());
        let signed = format!("{}.{}", encoded(&json!({ "alg": algorithm, "kid": id })), encoded(claims));
        let signature = match self {
            Self::Ec(key) => key.sign(&SystemRandom::new(), signed.as_bytes()).unwrap().as_ref().to_vec(),
            Self::Rsa(key) => {
                let mut signature = vec![0; key.public().modulus_len()];
                let (kind, random) = (&signature::RSA_PKCS1_SHA256, SystemRandom::new());
                key.sign(kind, &random, signed.as_bytes(), &mut signature).unwrap();
                signature
            }
        };
        format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
    }
}

/// An issuer at an address of its own, which publishes these keys.
pub struct Provider {
    pub url: String,
    ca_file: PathBuf,
    asked: Arc<AtomicUsize>,
    _dir: tempfile::TempDir,
}

impl Provider {
    pub async fn start(keys: Value) -> Self {
        #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let dir = tempfile::tempdir().unwrap();
        let key = TlsKey::generate().unwrap();
        let certificate = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap().self_signed(&key).unwrap();
        let ca_file = dir.path().join("ca.pem");
        std::fs::write(&ca_file, certificate.pem()).unwrap();
        let secret = PrivateKeyDer::from_pem_slice(key.serialize_pem().as_bytes()).unwrap();
        #[expect(deprecated, reason = "the process has a default provider")]
        let config = rustls::ServerConfig::builder().with_no_client_auth();
        let config = config.with_single_cert(vec![certificate.der().clone()], secret).unwrap();
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}/realm", listener.local_addr().unwrap());
        let asked = Arc::new(AtomicUsize::new(0));
        let (issuer, counted) = (url.clone(), Arc::clone(&asked));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let Ok(stream) = acceptor.accept(stream).await else { continue };
                let (issuer, keys, counted) = (issuer.clone(), keys.clone(), Arc::clone(&counted));
                let answer = service_fn(move |request: Request<hyper::body::Incoming>| {
                    let body = match request.uri().path() {
                        "/realm/.well-known/openid-configuration" => {
                            counted.fetch_add(1, Ordering::Relaxed);
                            json!({ "issuer": issuer, "jwks_uri": format!("{issuer}/keys") })
                        }
                        "/realm/keys" => json!({ "keys": keys }),
                        _ => Value::Null,
                    };
                    async move { Ok::<_, std::convert::Infallible>(Response::new(body.to_string())) }
                });
                tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), answer));
            }
        });
        Self { url, ca_file, asked, _dir: dir }
    }

    fn settings(&self) -> OidcSettings {
        OidcSettings {
            issuer: self.url.clone(),
            client_id: "kubectl".to_owned(),
            username_claim: "email".to_owned(),
            groups_claim: "groups".to_owned(),
            groups_prefix: "corp:".to_owned(),
            required_claims: BTreeMap::from([("tenant".to_owned(), "shop".to_owned())]),
            ca_file: Some(self.ca_file.clone()),
            ..OidcSettings::default()
        }
    }

    fn claims(&self) -> Value {
        json!({
            "iss": self.url, "aud": ["other", "kubectl"], "exp": 4_000_000_000u64, "sub": "1", "email": "jane@example.com",
            "email_verified": true, "groups": ["staff"], "tenant": "shop",
        })
    }
}

fn believing(provider: &Provider) -> OidcUsers {
    let users = OidcUsers::default();
    users.trust(vec![Issuer::new(provider.settings()).unwrap()], Arc::new(shoal_world::clock::SystemClock));
    users
}

#[tokio::test]
async fn users_of_an_issuer_are_known_by_their_tokens_and_by_nothing_else() {
    let (ec, rsa) = (Signer::ec(), Signer::Rsa(RsaKeyPair::from_pkcs8(RSA).unwrap()));
    let provider = Provider::start(json!([ec.published("a"), rsa.published("b")])).await;
    let users = believing(&provider);
    for (signer, id) in [(&ec, "a"), (&rsa, "b")] {
        let jane = users.judge(&signer.token(id, &provider.claims())).await.unwrap().unwrap();
        let groups = ["corp:staff", "system:authenticated"];
        assert_eq!(jane.user_info(), json!({ "username": "jane@example.com", "groups": groups }));
    }
    let stranger = Signer::ec();
    assert!(users.judge(&stranger.token("a", &provider.claims())).await.unwrap().is_err(), "signed by somebody else");
    for (claim, value) in [
        ("exp", json!(1)),
        ("exp", Value::Null),
        ("nbf", json!(3_900_000_000u64)),
        ("aud", json!("other")),
        ("email", json!("")),
        ("email", json!("system:admin")),
        ("email_verified", json!(false)),
        ("email_verified", json!("false")),
        ("email_verified", json!("true")),
        ("email_verified", json!(0)),
        ("email_verified", Value::Null),
        ("exp", json!("never")),
        ("exp", json!("inf")),
        ("nbf", json!("3900000000")),
        ("nbf", json!("tomorrow")),
        ("nbf", json!([1])),
        ("aud", json!(["kubectl", 1])),
        ("groups", json!(["staff", 1])),
        ("groups", json!({ "staff": true })),
        ("tenant", json!("other")),
    ] {
        let mut claims = provider.claims();
        claims[claim] = value.clone();
        assert!(users.judge(&ec.token("a", &claims)).await.unwrap().is_err(), "{claim} {value}");
    }
    for (claim, value) in
        [("nbf", json!(1.5)), ("nbf", json!("1")), ("groups", json!("staff")), ("groups", Value::Null)]
    {
        let mut claims = provider.claims();
        claims[claim] = value.clone();
        assert!(users.judge(&ec.token("a", &claims)).await.unwrap().is_ok(), "{claim} {value}");
    }
    let mut foreign = provider.claims();
    foreign["iss"] = "https://example.com".into();
    assert!(users.judge(&ec.token("a", &foreign)).await.is_none(), "others may know");
    assert_eq!(provider.asked.load(Ordering::Relaxed), 1, "whatever comes, the issuer is asked now and then only");
}

#[tokio::test]
async fn an_issuer_makes_nobody_a_part_of_the_cluster() {
    let ec = Signer::ec();
    let provider = Provider::start(json!([ec.published("a")])).await;
    let mut settings = provider.settings();
    settings.groups_prefix = String::new();
    let users = OidcUsers::default();
    users.trust(vec![Issuer::new(settings).unwrap()], Arc::new(shoal_world::clock::SystemClock));
    let mut claims = provider.claims();
    claims["groups"] = json!(["system:masters", "staff"]);
    let jane = users.judge(&ec.token("a", &claims)).await.unwrap().unwrap();
    assert_eq!(jane.all_groups(), ["staff", "system:authenticated"]);
}

#[tokio::test]
async fn a_request_with_such_a_token_is_that_users() {
    let ec = Signer::ec();
    let provider = Provider::start(json!([ec.published("a")])).await;
    let api = TestApi::start().await;
    let clock = Arc::new(shoal_world::clock::SystemClock);
    api.service.oidc.trust(vec![Issuer::new(provider.settings()).unwrap()], clock);
    let review = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let ask = async |token: &str| {
        let request = Request::builder().method("POST").uri(review).header("authorization", format!("Bearer {token}"));
        let request =
            request.header("content-type", "application/json").body(crate::request::body::full("{}")).unwrap();
        api.raw(request, None).await.status().as_u16()
    };
    let good = ec.token("a", &provider.claims());
    assert_eq!(ask(&good).await, 201);
    assert_eq!(ask(&Signer::ec().token("a", &provider.claims())).await, 401);
    let question = json!({ "spec": { "token": good } });
    let told = api.ok("POST", "/apis/authentication.k8s.io/v1/tokenreviews", question).await;
    assert_eq!(told["status"]["user"]["username"], "jane@example.com");
}

const RULES: &str = r#"
- claimValidationRules:
  - expression: claims.?email_verified.orValue(true) == true
    message: unverified
  - expression: claims.exp - 0.5 > 0 && !has(claims.is__dash__blocked)
  claimMappings:
    username: {expression: "claims.email.split('@')[0]"}
    groups: {expression: claims.groups}
    uid: {expression: claims.sub}
    extra:
    - {key: example.com/tenant, valueExpression: claims.tenant}
    - {key: example.com/team, valueExpression: "claims.?team.orValue('')"}
  userValidationRules:
  - expression: "!('guests' in user.groups)"
    message: no guests
"#;

#[tokio::test]
async fn cel_rules_validate_and_map_claims() {
    let ec = Signer::ec();
    let provider = Provider::start(json!([ec.published("a")])).await;
    let settings = OidcSettings { rules: ClaimRules::parse_list(RULES).unwrap().remove(0), ..provider.settings() };
    let users = OidcUsers::default();
    users.trust(vec![Issuer::new(settings).unwrap()], Arc::new(shoal_world::clock::SystemClock));
    let judge = async |claim: &str, value: Value| {
        let mut claims = provider.claims();
        claims[claim] = value;
        users.judge(&ec.token("a", &claims)).await.unwrap()
    };
    let jane = judge("groups", json!(["staff", "", "system:masters"])).await.unwrap();
    let groups = ["staff", "system:authenticated"];
    let extra = json!({ "example.com/tenant": ["shop"] });
    assert_eq!(jane.user_info(), json!({ "username": "jane", "uid": "1", "groups": groups, "extra": extra }));
    for (claim, value, reason) in [
        ("email_verified", json!(false), "failed: unverified"),
        ("is-blocked", json!(true), "validation expression"),
        ("email", json!("@example.com"), "empty string"),
        ("email", json!("system:admin@example.com"), "reserved"),
        ("email", json!(1), "no such overload"),
        ("sub", json!(1), "the uid expression must return a string"),
        ("groups", json!(["staff", 1]), "a string or a list of strings"),
        ("groups", json!("guests"), "failed: no guests"),
        ("tenant", json!("other"), "is not \"shop\""),
    ] {
        let error = judge(claim, value).await.unwrap_err();
        assert!(error.contains(reason), "{claim}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expensive_cel_rules_wait_for_the_pool() {
    use futures::FutureExt as _;
    use shoal_world::pool;

    let text = "
- claimValidationRules: [{expression: 'lists.range(int(claims.n)).all(a, a >= 0)'}]
  userValidationRules: [{expression: 'lists.range(int(user.username)).all(a, a >= 0)'}]";
    let rules = super::rules::CompiledRules::new(&ClaimRules::parse_list(text).unwrap()[0]).unwrap();
    let claims = async |steps: u32| rules.map_claims(&json!({ "n": steps })).await.map(drop);
    let user = async |steps: u32| rules.validate_user(&Identity::new(&steps.to_string(), &[])).await;

    let mut holders = tokio::task::JoinSet::new();
    let mut releases = Vec::new();
    for _ in 0..pool::slots() {
        let (announce, announced) = tokio::sync::oneshot::channel();
        let (release, released) = std::sync::mpsc::channel::<()>();
        holders.spawn(pool::offload(async move { (announce.send(()), released.recv()) }));
        announced.await.unwrap();
        releases.push(release);
    }
    assert_eq!([claims(10).now_or_never(), user(10).now_or_never()], [Some(Ok(())), Some(Ok(()))]);
    assert_eq!([claims(10_000).now_or_never(), user(10_000).now_or_never()], [None, None]);
    drop(releases);
    assert_eq!([claims(10_000).await, user(10_000).await], [Ok(()), Ok(())]);
    assert!(claims(500_000).await.unwrap_err().contains("cost limit exceeded"));
}

#[test]
fn invalid_cel_rules_are_refused() {
    for (text, reason) in [
        ("[{claimValidationRules: [{expression: '('}]}]", "[0].claimValidationRules[0].expression: compilation failed"),
        ("[{claimValidationRules: [{expression: claims.a}]}]", "must evaluate to bool"),
        ("[{claimValidationRule: []}]", "unknown field `claimValidationRule`"),
        ("[{userValidationRules: [], userValidationRules: []}]", "duplicate field"),
        ("[{userValidationRules: [{expression: user.name == ''}]}]", "undefined field 'name'"),
        ("[{claimMappings: {username: {expression: claims.email}}}]", "claims.email_verified must be used"),
        ("[{claimMappings: {extra: [{key: team, valueExpression: claims.a}]}}]", "domain-prefixed path"),
        ("[{claimMappings: {extra: [{key: a.kubernetes.io/b, valueExpression: claims.a}]}}]", "reserved"),
        ("[{}, {}]", "[1].issuer: an earlier entry"),
    ] {
        let error = ClaimRules::parse_list(text).unwrap_err();
        assert!(error.contains(reason), "{text}: {error}");
    }
}
