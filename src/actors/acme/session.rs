//! Sends the planner's requests about one certificate to the ACME server, and classifies the failures.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::BoxFuture;
use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType, Error, Identifier, NewOrder,
    OrderStatus, Problem,
};
use k8s_openapi::api::core::v1::Secret;
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use tokio::time::timeout;
use x509_parser::extensions::GeneralName;

use super::account::{AccountError, SharedAccount};
use super::inventory::{from_unix, validity};
use super::probe;
use super::transport::{self, ResponseHead};
use shoal_model::CollectTree as _;
use shoal_plan::net::acme::job::CertificateJob;
use shoal_plan::net::acme::protocol::{AcmeFailure, AcmeRequest, AcmeResponse};
use shoal_plan::net::acme::stored::{Challenge, ChallengeKind, Order, PrivateKeyPem, Validity};
use shoal_view::ObjectCache;

/// Limits one [`AcmeRequest`], which can take several HTTP requests for each host.
const CALL_TIMEOUT: Duration = Duration::from_secs(180);
/// The pause after a rate limit without `Retry-After`.
const RATE_LIMIT_PAUSE: Duration = Duration::from_secs(3600);
/// Tokens have 43 characters in practice.
const MAX_TOKEN_BYTES: usize = 128;
const PROBLEM_PREFIX: &str = "urn:ietf:params:acme:error:";

/// The requests of one turn.
pub struct Session<'a> {
    account: &'a SharedAccount,
    cache: &'a ObjectCache,
    job: &'a CertificateJob,
    /// The result of the last [`AcmeRequest::Fetch`].
    fetched: Option<instant_acme::Order>,
}

/// Why a request failed. The stored state is unchanged.
#[derive(Debug, thiserror::Error)]
enum CallError {
    #[error(transparent)]
    Account(#[from] AccountError),
    #[error(transparent)]
    Server(#[from] Error),
    #[error("failed to create the key or the certificate signing request: {0}")]
    Key(#[from] rcgen::Error),
    /// The order cannot succeed. The set has the hosts whose validation failed.
    #[error("{0}")]
    Invalid(String, BTreeSet<String>),
    #[error("the ACME server did not complete the requests in {CALL_TIMEOUT:?}")]
    Timeout,
}

impl<'a> Session<'a> {
    pub fn new(account: &'a SharedAccount, cache: &'a ObjectCache, job: &'a CertificateJob) -> Self {
        Self { account, cache, job, fetched: None }
    }

    pub fn call<'s>(&'s mut self, request: &'s AcmeRequest) -> BoxFuture<'s, Result<AcmeResponse, AcmeFailure>> {
        Box::pin(async move {
            let (result, head) = transport::observe(timeout(CALL_TIMEOUT, self.perform(request))).await;
            match result.unwrap_or(Err(CallError::Timeout)) {
                Ok(AcmeResponse::InProgress { .. }) => Ok(AcmeResponse::InProgress { retry_after: head.retry_after }),
                Ok(response) => Ok(response),
                Err(error) => {
                    // The server may have a new CA certificate or new URLs, or may have lost the account.
                    if matches!(error, CallError::Server(_)) && head.status != 429 {
                        self.account.forget();
                    }
                    Err(classify(request, error, head))
                }
            }
        })
    }

    async fn perform(&mut self, request: &AcmeRequest) -> Result<AcmeResponse, CallError> {
        let account = self.account.get().await?;
        match request {
            AcmeRequest::Place { hosts, is_replacement } => {
                let key = PrivateKeyPem(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_pem());
                let identifiers: Vec<_> = hosts.iter().cloned().map(Identifier::Dns).collect();
                let mut order = NewOrder::new(&identifiers);
                if let Some(current) = self.certificate_id().filter(|_| *is_replacement) {
                    order = order.replaces(current);
                }
                Ok(AcmeResponse::Placed { url: account.new_order(&order).await?.url().to_owned(), key })
            }
            AcmeRequest::Fetch(order) => {
                self.fetched = None;
                inspect(self.open(&account, order).await?, order).await
            }
            AcmeRequest::Accept(order) => {
                let silent_nodes = probe::wait_for_proxies(self.cache, order).await;
                accept(self.open(&account, order).await?, order.kind).await?;
                Ok(AcmeResponse::Accepted { silent_nodes })
            }
            AcmeRequest::Finalize(order) => {
                let mut parameters = CertificateParams::new(order.hosts.iter().cloned().collect::<Vec<_>>())?;
                parameters.distinguished_name = DistinguishedName::new();
                let csr = parameters.serialize_request(&KeyPair::from_pem(&order.key.0)?)?;
                self.open(&account, order).await?.finalize_csr(csr.der()).await?;
                Ok(AcmeResponse::InProgress { retry_after: None })
            }
            AcmeRequest::RenewalInfo => self.renewal_window(&account).await,
        }
    }

    async fn open(&mut self, account: &Account, order: &Order) -> Result<&mut instant_acme::Order, Error> {
        let remote = match self.fetched.take() {
            Some(remote) => remote,
            None => account.order(order.url.clone().ok_or("the URL of the order")?).await?,
        };
        Ok(self.fetched.insert(remote))
    }

    async fn renewal_window(&self, account: &Account) -> Result<AcmeResponse, CallError> {
        let unknown = AcmeResponse::RenewalWindow { window: None, retry_after: None };
        let Some(id) = self.certificate_id() else { return Ok(unknown) };
        match account.renewal_info(&id).await {
            Ok((info, retry_after)) => {
                let start = from_unix(info.suggested_window.start.unix_timestamp());
                let end = from_unix(info.suggested_window.end.unix_timestamp());
                Ok(AcmeResponse::RenewalWindow { window: Some((start, end)), retry_after: Some(retry_after) })
            }
            Err(Error::Unsupported(_)) => Ok(unknown),
            Err(error) => Err(error.into()),
        }
    }

    /// Identifies the current certificate for ARI.
    fn certificate_id(&self) -> Option<CertificateIdentifier<'static>> {
        let (secret, _) = self.job.current.as_ref()?;
        let chain = secret.typed::<Secret>().ok()?.data?.remove("tls.crt")?;
        let leaf = CertificateDer::from_pem_slice(&chain.0).ok()?;
        CertificateIdentifier::try_from(&leaf).ok().map(CertificateIdentifier::into_owned)
    }
}

async fn inspect(remote: &mut instant_acme::Order, order: &Order) -> Result<AcmeResponse, CallError> {
    let in_progress = AcmeResponse::InProgress { retry_after: None };
    let status = remote.state().status;
    match status {
        OrderStatus::Pending if !order.is_accepted => Ok(AcmeResponse::Challenges(challenges(remote, order).await?)),
        OrderStatus::Pending | OrderStatus::Processing => Ok(in_progress),
        OrderStatus::Ready => Ok(AcmeResponse::Ready),
        OrderStatus::Invalid => Err(diagnose(remote).await?),
        OrderStatus::Valid => {
            let Some(chain) = remote.certificate().await? else { return Ok(in_progress) };
            let validity = verify_chain(&chain, order);
            let validity =
                validity.ok_or_else(|| invalid("the certificate does not match the ordered key and hosts"))?;
            Ok(AcmeResponse::Issued { chain, validity })
        }
    }
}

async fn challenges(remote: &mut instant_acme::Order, order: &Order) -> Result<Vec<Challenge>, CallError> {
    if remote.state().authorizations.len() > order.hosts.len() {
        return Err(invalid("the server requires more authorizations than the order has hosts"));
    }
    let mut challenges = Vec::new();
    let mut authorizations = remote.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status != AuthorizationStatus::Pending {
            continue;
        }
        let host = authorization.identifier().to_string();
        let Some(challenge) = authorization.challenge(challenge_type(order.kind)) else {
            return Err(invalid(&format!("the server offers no {} challenge for {host}", order.kind)));
        };
        let token = challenge.token.clone();
        let is_base64url = token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        if !is_base64url || !(1..=MAX_TOKEN_BYTES).contains(&token.len()) || !order.hosts.contains(&host) {
            return Err(invalid(&format!("the server sent a malformed challenge for {host}")));
        }
        let key_authorization = challenge.key_authorization().as_str().to_owned();
        challenges.push(Challenge { host, token, key_authorization });
    }
    Ok(challenges)
}

/// Skips the challenges that an earlier leader has accepted.
async fn accept(remote: &mut instant_acme::Order, kind: ChallengeKind) -> Result<(), Error> {
    let mut authorizations = remote.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status == AuthorizationStatus::Pending
            && let Some(mut challenge) = authorization.challenge(challenge_type(kind))
            && challenge.status == ChallengeStatus::Pending
        {
            challenge.set_ready().await?;
        }
    }
    Ok(())
}

/// Finds out why an order is invalid.
async fn diagnose(remote: &mut instant_acme::Order) -> Result<CallError, Error> {
    let of_order = remote.state().error.as_ref().map_or_else(|| "the order is invalid or has expired".into(), describe);
    let mut hosts = BTreeSet::new();
    let mut causes = Vec::new();
    let mut authorizations = remote.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let authorization = authorization?;
        if authorization.status == AuthorizationStatus::Invalid {
            let host = authorization.identifier().to_string();
            let cause = authorization.challenges.iter().find_map(|challenge| challenge.error.as_ref()).map(describe);
            causes.push(format!("validation of {host} failed: {}", cause.as_deref().unwrap_or("no reason given")));
            hosts.insert(host);
        }
    }
    Ok(CallError::Invalid(if causes.is_empty() { of_order } else { causes.join("; ") }, hosts))
}

/// The validity of the leaf, if it has the key and all hosts of the order. The proxy could not serve any other.
fn verify_chain(chain: &str, order: &Order) -> Option<Validity> {
    let chain: Vec<_> = CertificateDer::pem_slice_iter(chain.as_bytes()).collect::<Result<_, _>>().ok()?;
    let leaf = chain.first()?;
    let (_, certificate) = x509_parser::parse_x509_certificate(leaf).ok()?;
    let key = KeyPair::from_pem(&order.key.0).ok()?;
    let names = &certificate.subject_alternative_name().ok()??.value.general_names;
    let has_hosts = order.hosts.iter().all(|host| names.contains(&GeneralName::DNSName(host)));
    let has_key = *certificate.public_key().subject_public_key.data == *key.public_key_raw();
    validity(leaf).filter(|_| has_hosts && has_key)
}

fn classify(request: &AcmeRequest, error: CallError, head: ResponseHead) -> AcmeFailure {
    let error = match error {
        CallError::Invalid(message, hosts) => return AcmeFailure { hosts, ..AcmeFailure::terminal(message) },
        CallError::Key(_) => return AcmeFailure::terminal(error.to_string()),
        other => other,
    };
    let problem = match &error {
        CallError::Server(Error::Api(problem)) | CallError::Account(AccountError::Register(Error::Api(problem))) => {
            Some(problem)
        }
        _ => None,
    };
    let kind = problem.map_or("", problem_kind);
    let is_rate_limit = head.status == 429 || kind == "rateLimited";
    let is_repeatable = is_rate_limit || ["badNonce", "orderNotReady", "accountDoesNotExist"].contains(&kind);
    // If accepting a challenge fails, the next read of the order shows whether the order has failed.
    let concerns_order = matches!(error, CallError::Server(_)) && !matches!(request, AcmeRequest::Accept(_));
    AcmeFailure {
        ends_order: concerns_order && !is_repeatable && (400..500).contains(&head.status) && head.status != 408,
        message: match (&error, problem) {
            (CallError::Server(_), Some(problem)) => describe(problem),
            _ => error.to_string(),
        },
        hosts: match (request, problem) {
            (AcmeRequest::Place { hosts, .. }, Some(problem)) => blamed_hosts(problem, hosts),
            _ => BTreeSet::new(),
        },
        retry_after: head.retry_after.filter(|_| head.status >= 400).or(is_rate_limit.then_some(RATE_LIMIT_PAUSE)),
    }
}

/// Let's Encrypt sends subproblems only for several hosts. A single host is quoted in the text.
fn blamed_hosts(problem: &Problem, hosts: &BTreeSet<String>) -> BTreeSet<String> {
    let detail = problem.detail.as_deref().unwrap_or_default();
    let is_blamed = |host: &&String| {
        let identifier = Some(Identifier::Dns((*host).clone()));
        problem.subproblems.iter().any(|one| one.identifier == identifier) || detail.contains(&format!("\"{host}\""))
    };
    hosts.iter().filter(is_blamed).cloned().collect_tree()
}

fn describe(problem: &Problem) -> String {
    format!("{} ({})", problem.detail.as_deref().unwrap_or("the server reported an error"), problem_kind(problem))
}

fn problem_kind(problem: &Problem) -> &str {
    problem.r#type.as_deref().unwrap_or("unknown").trim_start_matches(PROBLEM_PREFIX)
}

fn challenge_type(kind: ChallengeKind) -> ChallengeType {
    match kind {
        ChallengeKind::Http01 => ChallengeType::Http01,
        ChallengeKind::TlsAlpn01 => ChallengeType::TlsAlpn01,
    }
}

fn invalid(message: &str) -> CallError {
    CallError::Invalid(message.to_owned(), BTreeSet::new())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn acme_problems_are_classified() {
        let request = AcmeRequest::Place { hosts: ["a.test".into(), "b.a.test".into()].into(), is_replacement: false };
        let minute = Some(Duration::from_secs(60));
        for (status, kind, sent_delay, ends_order, delay) in [
            (429, "rateLimited", minute, false, minute),
            (429, "rateLimited", None, false, Some(RATE_LIMIT_PAUSE)),
            (503, "serverInternal", minute, false, minute),
            (400, "badNonce", None, false, None),
            (400, "rejectedIdentifier", None, true, None),
        ] {
            let problem = json!({ "type": format!("{PROBLEM_PREFIX}{kind}"), "detail": r#"not for "b.a.test""# });
            let error = Error::Api(serde_json::from_value(problem).unwrap());
            let failure = classify(&request, error.into(), ResponseHead { status, retry_after: sent_delay });
            assert_eq!((failure.ends_order, failure.retry_after), (ends_order, delay), "{kind}");
            assert_eq!(failure.hosts, ["b.a.test".to_owned()].into());
        }
    }

    #[test]
    fn acme_certificate_must_have_the_ordered_key_and_hosts() {
        let keys = [
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        ];
        let key = PrivateKeyPem(keys[0].serialize_pem());
        let order = Order { hosts: ["a.test".into()].into(), key, ..Order::default() };
        for (host, key, is_valid) in
            [("a.test", &keys[0], true), ("b.test", &keys[0], false), ("a.test", &keys[1], false)]
        {
            let chain = CertificateParams::new([host.to_owned()]).unwrap().self_signed(key).unwrap().pem();
            assert_eq!(verify_chain(&chain, &order).is_some(), is_valid);
        }
        assert_eq!(verify_chain("<html>", &order), None);
    }
}
