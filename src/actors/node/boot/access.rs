//! Sets up the audit log and the authentication and authorization webhooks from the files that the settings name.

use crate::settings::NodeSettings;
use shoal_api::audit::AuditSetup;
use shoal_api::auth_webhooks::ReviewSetup;
use shoal_api::server::service::Service;

/// The checked contents of those files.
pub struct AccessFiles {
    audit: AuditSetup,
    authentication: Option<ReviewSetup>,
    authorization: Option<ReviewSetup>,
}

impl AccessFiles {
    /// Reads the files. The error names the setting, the file and the cause.
    pub fn load(settings: &NodeSettings) -> Result<Self, String> {
        let api = &settings.api;
        Ok(Self {
            audit: AuditSetup::load(&api.audit, &settings.data)?,
            authentication: ReviewSetup::load("authn.webhook.config_file", &api.authentication_webhook)?,
            authorization: ReviewSetup::load("authz.webhook.config_file", &api.authorization_webhook)?,
        })
    }

    /// Applies them, and `dashboard.enabled` of `settings`. Call it before the API serves its first request.
    pub fn install(self, service: &Service, settings: &NodeSettings) {
        service.set_dashboard_enabled(settings.api.is_dashboard_enabled);
        self.audit.start(&service.registry, &service.metrics);
        service.auth_webhooks.install(self.authentication, self.authorization, service.registry.store());
    }
}
