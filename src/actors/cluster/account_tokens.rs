//! The keys that tokens of service accounts are signed with, and tokens in Secrets for those who ask for one by such a Secret
//! (`kubernetes.io/service-account-token`).

use std::sync::Arc;

use async_trait::async_trait;

use super::authority_work::AuthorityWork;
use shoal_api::credentials::tokens::ServiceAccountTokens;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::ResourceId;
use shoal_registry::Registry;
use shoal_store::Record;

/// Makes them.
pub struct AccountTokens {
    tokens: ServiceAccountTokens,
}

impl AccountTokens {
    /// Tokens of the accounts in a registry.
    pub fn new(registry: Arc<Registry>) -> Self {
        Self { tokens: ServiceAccountTokens::new(registry) }
    }
}

#[async_trait]
impl AuthorityWork for AccountTokens {
    const NAME: &'static str = "account-tokens";
    const RESOURCE: ResourceId = id::SECRETS;

    async fn work(&self, record: &Record) -> Result<(), Status> {
        self.tokens.fill(record).await
    }

    async fn keep(&self) -> Result<(), Status> {
        self.tokens.keep_keys().await
    }

    fn take_outside_change(&self) -> bool {
        self.tokens.take_account_change()
    }
}
