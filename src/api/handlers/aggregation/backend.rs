//! One extension API server, as this node sees it.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use parking_lot::Mutex;

use crate::client::{ClientKeyPair, Destination, EndpointResolver, HttpsClient, ServerTrust, TlsSettings};
use crate::filters::user_shares::UserShares;
use shoal_mesh::identity::Credential;
use shoal_plan::aggregation::ExtensionServer;

/// Maximum number of requests to one APIService that are not long-running or have no response head yet.
const MAX_REQUESTS: usize = 1024;

/// The state of an APIService. It lasts until the Service or the trust settings in the `spec` change.
pub struct ExtensionBackend {
    pub server: ExtensionServer,
    /// Limits proxied requests, by user.
    pub requests: UserShares,
    pub observed: Mutex<ServerState>,
    /// The client, with the certificate that it presents.
    client: Mutex<Option<(Arc<Credential>, Arc<HttpsClient>)>>,
}

/// The results of the background checks.
#[derive(Clone, Default)]
pub struct ServerState {
    /// `None` before the first check.
    pub availability: Option<Availability>,
    /// The number of changes to unavailable, by reason.
    pub outages: BTreeMap<&'static str, u64>,
    /// The resources in the form of aggregated discovery. `None` if the last check did not yield them.
    pub resources: Option<Download>,
    /// The paths and definitions of this group version. Like the next field, it is retained during an outage.
    pub openapi_v2: Option<Download>,
    pub openapi_v3: Option<Download>,
}

/// The content of an `Available` condition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Availability {
    pub reason: &'static str,
    pub message: String,
}

/// A JSON document that was checked and can be served.
#[derive(Clone)]
pub struct Download {
    pub bytes: Bytes,
    /// The SHA-256 digest of `bytes`, in URL-safe base64.
    pub digest: Arc<str>,
}

impl ExtensionBackend {
    pub fn new(server: ExtensionServer) -> Self {
        Self { server, requests: UserShares::new(MAX_REQUESTS), observed: Mutex::default(), client: Mutex::default() }
    }

    /// Returns the client that presents `credential`.
    pub fn client(
        &self,
        resolver: &Arc<EndpointResolver>,
        credential: Arc<Credential>,
    ) -> Result<Arc<HttpsClient>, String> {
        let mut current = self.client.lock();
        if let Some((_, client)) = current.as_ref().filter(|(presented, _)| Arc::ptr_eq(presented, &credential)) {
            return Ok(Arc::clone(client));
        }
        let server = &self.server;
        let bundle = STANDARD.decode(&server.ca_bundle).map_err(|_| "the CA bundle is not valid base64")?;
        let trust = if server.skips_verification { ServerTrust::Insecure } else { ServerTrust::CaBundle(&bundle) };
        let key_pair =
            ClientKeyPair { chain: credential.certificate_pem.as_bytes(), key: credential.key_pem.as_bytes() };
        let destination =
            Destination::Service { namespace: server.namespace.clone(), name: server.name.clone(), port: server.port };
        let client =
            HttpsClient::new(Arc::clone(resolver), destination, TlsSettings { trust, key_pair: Some(key_pair) });
        let client = Arc::new(client.map_err(|error| error.to_string())?);
        *current = Some((credential, Arc::clone(&client)));
        Ok(client)
    }

    /// Whether this node's last check passed.
    pub fn is_available(&self) -> bool {
        self.observed.lock().availability.as_ref().is_some_and(Availability::is_available)
    }

    /// Records the result of a check.
    pub fn observe(&self, availability: Availability, resources: Option<Download>) {
        let mut observed = self.observed.lock();
        let is_new = observed.availability.as_ref().is_none_or(|previous| previous.reason != availability.reason);
        if is_new && !availability.is_available() {
            *observed.outages.entry(availability.reason).or_default() += 1;
        }
        observed.availability = Some(availability);
        observed.resources = resources;
    }
}

impl Availability {
    const PASSED: &str = "Passed";

    pub fn passed() -> Self {
        Self { reason: Self::PASSED, message: "all checks passed".to_owned() }
    }

    pub fn is_available(&self) -> bool {
        self.reason == Self::PASSED
    }
}

impl Download {
    pub fn new(bytes: impl Into<Bytes>) -> Self {
        let bytes = bytes.into();
        let digest = URL_SAFE_NO_PAD.encode(ring::digest::digest(&ring::digest::SHA256, &bytes)).into();
        Self { bytes, digest }
    }
}
