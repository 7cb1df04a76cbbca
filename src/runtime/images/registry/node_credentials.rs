//! The credentials for a pull that a CRI runtime performs.

use std::sync::Arc;

use super::registries::Registries;
use super::session::PullSession;
use super::settings::RegistrySettings;
use crate::images::reference::Reference;
use crate::{Error, PullAuth};

impl Registries {
    /// The pod's and then the node's credentials for the image's own registry; `None` is an anonymous attempt.
    pub(crate) async fn credentials_for(
        self: &Arc<Self>,
        name: &Reference,
        pod_auth: Option<&PullAuth>,
    ) -> Result<Vec<Option<PullAuth>>, Error> {
        let reference = name.to_string();
        let session = PullSession::start(self, &reference, pod_auth).await;
        let session = session.map_err(|error| Error::Pull { reference, reason: error.to_string() })?;
        // Without settings there are no mirrors, and the only endpoint is the registry.
        match RegistrySettings::default().endpoints(name).pop() {
            Some(registry) => Ok(session.credentials(&registry).await),
            None => Ok(vec![pod_auth.cloned()]),
        }
    }
}
