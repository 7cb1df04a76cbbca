//! The ACME account: its key in a Secret, and its registration with the configured server.

#[cfg(feature = "fuzz")]
pub mod fuzz;

use std::sync::Arc;
use std::time::Duration;

use instant_acme::{Account, Key};
use k8s_openapi::api::core::v1::Secret;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject as _;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::transport::Transport;
use crate::autoscaling::host::HostTerm;
use shoal_api::client::EndpointResolver;
use shoal_model::Revision;
use shoal_plan::net::acme::planner::NAME;
use shoal_plan::net::acme::stored::{self, PrivateKeyPem};
use shoal_plan::net::proxy_settings::AcmeSettings;
use shoal_view::Stored as _;

/// Includes the wait for another certificate's attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// Why there is no account. Nothing was ordered.
#[derive(Debug, thiserror::Error)]
pub enum AccountError {
    #[error("failed to store the account key: {0}")]
    CreateKey(String),
    #[error("the Secret kube-system/shoal-acme-account has no P-256 key in PKCS #8 as tls.key; repair or delete it")]
    InvalidKey,
    #[error("failed to read acme.ca_file on the leader: {0}")]
    CaFile(std::io::Error),
    #[error("failed to register the account: {0}")]
    Register(instant_acme::Error),
    #[error("failed to register the account: no response in {CONNECT_TIMEOUT:?}")]
    Timeout,
}

/// Registers the account at its first use, and shares it among the certificates.
pub struct SharedAccount {
    term: Arc<HostTerm>,
    settings: AcmeSettings,
    /// With the revision of the key's Secret.
    registered: Mutex<Option<(Revision, Account)>>,
}

impl SharedAccount {
    pub fn new(term: Arc<HostTerm>, settings: AcmeSettings) -> Self {
        Self { term, settings, registered: Mutex::default() }
    }

    pub async fn get(&self) -> Result<Account, AccountError> {
        let connect = async {
            let mut registered = self.registered.lock().await;
            let (revision, key) = self.key().await?;
            if let Some((_, account)) = registered.as_ref().filter(|(known, _)| *known == revision) {
                return Ok(account.clone());
            }
            let account = self.register(key).await?;
            *registered = Some((revision, account.clone()));
            Ok(account)
        };
        timeout(CONNECT_TIMEOUT, connect).await.map_err(|_| AccountError::Timeout)?
    }

    /// Makes the next use read the CA file and the directory again, and register again.
    pub fn forget(&self) {
        if let Ok(mut registered) = self.registered.try_lock() {
            *registered = None;
        }
    }

    /// The key is stored before its first use, so a crash does not leave an account behind.
    async fn key(&self) -> Result<(Revision, PrivatePkcs8KeyDer<'static>), AccountError> {
        let read = || self.term.host.registry.store().get(&stored::account_secret());
        if read().is_none() {
            let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
                .map_err(|error| AccountError::CreateKey(error.to_string()))?;
            let create = stored::create_account_key(&PrivateKeyPem(key.serialize_pem()));
            self.term.execute(NAME, create).await.map_err(|status| AccountError::CreateKey(status.message.clone()))?;
        }
        let record = read().ok_or_else(|| AccountError::CreateKey("the Secret was deleted".into()))?;
        let pem = record.object().typed::<Secret>().ok().and_then(|secret| secret.data?.remove("tls.key"));
        let key = pem.and_then(|pem| PrivatePkcs8KeyDer::from_pem_slice(&pem.0).ok());
        Ok((record.modified, key.ok_or(AccountError::InvalidKey)?))
    }

    /// The server returns the existing account of a known key (RFC 8555, section 7.3.1).
    async fn register(&self, der: PrivatePkcs8KeyDer<'static>) -> Result<Account, AccountError> {
        let key = Key::from_pkcs8_der(der.clone_key()).map_err(|_| AccountError::InvalidKey)?;
        // The library would panic.
        if self.settings.directory.parse::<http::Uri>().is_err() {
            return Err(AccountError::Register(instant_acme::Error::Other("acme.directory is not a valid URL".into())));
        }
        let ca_bundle = match &self.settings.ca_file {
            Some(path) => tokio::fs::read(path).await.map_err(AccountError::CaFile)?,
            None => Vec::new(),
        };
        let registry = &self.term.host.registry;
        let resolver = Arc::new(EndpointResolver::new(registry.store().clone()));
        let transport = Transport::new(resolver, ca_bundle, Arc::clone(&registry.world().clock));
        let builder = Account::builder_with_http(Box::new(transport));
        let created = builder.create_from_key((key, der.into()), self.settings.directory.clone()).await;
        let (account, _) = created.map_err(AccountError::Register)?;
        let contact = format!("mailto:{}", self.settings.email.as_deref().unwrap_or_default());
        // A rejected contact must not stop renewals.
        if let Err(error) = account.update_contacts(&[&contact]).await {
            tracing::warn!(%error, "failed to set acme.email as the contact of the ACME account");
        }
        Ok(account)
    }
}
