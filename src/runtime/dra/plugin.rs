//! Calls to one instance of a DRA driver. Each call has its own connection, so the driver may restart at any time.

use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::time::Duration;

use super::messages::{Claim, ClaimsRequest, HealthReport, PrepareResponse, UnprepareResponse};
use crate::Error;
use crate::csi::{AnnouncedPlugin, GrpcFailure, GrpcSocket, GrpcStream};
use shoal_node::devices::{ClaimRecord, PreparedDevice};

/// The supported versions, the preferred one first.
const SERVICES: [Service; 2] = [
    Service {
        name: "v1.DRAPlugin",
        prepare: "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/NodePrepareResources",
        unprepare: "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/NodeUnprepareResources",
    },
    Service {
        name: "v1beta1.DRAPlugin",
        prepare: "/k8s.io.kubelet.pkg.apis.dra.v1beta1.DRAPlugin/NodePrepareResources",
        unprepare: "/k8s.io.kubelet.pkg.apis.dra.v1beta1.DRAPlugin/NodeUnprepareResources",
    },
];
/// The optional health services with their methods, the preferred one first.
const HEALTH_SERVICES: [(&str, &str); 2] = [
    ("v1.DRAResourceHealth", "/v1.DRAResourceHealth/NodeWatchResources"),
    ("v1alpha1.DRAResourceHealth", "/v1alpha1.DRAResourceHealth/NodeWatchResources"),
];
/// The API's limit for the name of a driver.
const MAX_NAME_BYTES: usize = 63;
/// The characters of a driver's error that reach an event.
const MAX_ERROR_CHARS: usize = 700;

/// One instance of a driver.
#[derive(Debug)]
pub struct DraPlugin {
    name: String,
    socket: GrpcSocket,
    service: Service,
    health_method: Option<&'static str>,
}

#[derive(Debug, Clone, Copy)]
struct Service {
    name: &'static str,
    prepare: &'static str,
    unprepare: &'static str,
}

impl DraPlugin {
    /// Each call may take until `deadline`.
    ///
    /// # Errors
    /// [`Error::Config`] if the plugin has an invalid name or no supported version.
    pub fn new(announced: AnnouncedPlugin, deadline: Duration) -> Result<Self, Error> {
        let AnnouncedPlugin { name, socket, versions, .. } = announced;
        let is_valid = name.len() <= MAX_NAME_BYTES
            && name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-'));
        if !is_valid {
            return Err(Error::Config("the name of the DRA driver is not a DNS subdomain of at most 63 bytes".into()));
        }
        let is_offered = |service: &str| versions.iter().any(|version| version == service);
        let Some(service) = SERVICES.into_iter().find(|service| is_offered(service.name)) else {
            let supported = SERVICES.map(|service| service.name).join(", ");
            return Err(Error::Config(format!("DRA driver {name} offers none of the supported services: {supported}")));
        };
        let health_method = HEALTH_SERVICES.into_iter().find(|(service, _)| is_offered(service)).map(|found| found.1);
        Ok(Self { name, socket: GrpcSocket { path: socket, deadline }, service, health_method })
    }

    /// The name of the driver.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Calls `NodePrepareResources`. After an error, the driver may have prepared a part of the claim.
    pub async fn prepare(&self, claim: &ClaimRecord) -> Result<Vec<PreparedDevice>, Error> {
        const CALL: &str = "NodePrepareResources";
        let response = self.socket.call::<_, PrepareResponse>(self.service.prepare, request(claim)).await;
        let result = response.map_err(|failure| self.failed(&failure))?.claims.remove(&claim.uid);
        self.check(CALL, claim, result.as_ref().map(|result| result.error.as_str()))?;
        let devices = result.into_iter().flat_map(|result| result.devices).map(|device| PreparedDevice {
            requests: device.requests,
            pool: device.pool,
            device: device.name,
            share_id: device.share_id,
            cdi_names: device.cdi_names,
        });
        Ok(devices.collect())
    }

    /// Calls `NodeUnprepareResources`.
    pub async fn unprepare(&self, claim: &ClaimRecord) -> Result<(), Error> {
        let response = self.socket.call::<_, UnprepareResponse>(self.service.unprepare, request(claim)).await;
        let result = response.map_err(|failure| self.failed(&failure))?.claims.remove(&claim.uid);
        self.check("NodeUnprepareResources", claim, result.as_ref().map(|result| result.error.as_str()))
    }

    /// Whether a process listens at the socket. A driver that is killed leaves its sockets behind.
    pub(super) async fn is_listening(&self) -> bool {
        // By descriptor, because the address of a socket holds only 107 bytes.
        let file = std::fs::File::options().read(true).custom_flags(nix::libc::O_PATH).open(&self.socket.path);
        let Ok(file) = file else { return false };
        tokio::net::UnixStream::connect(format!("/proc/self/fd/{}", file.as_raw_fd())).await.is_ok()
    }

    /// Starts `NodeWatchResources`. `None` if the plugin does not offer it.
    pub(super) async fn watch_health(&self) -> Option<Result<GrpcStream<HealthReport>, GrpcFailure>> {
        Some(self.socket.watch(self.health_method?, ()).await)
    }

    fn failed(&self, failure: &GrpcFailure) -> Error {
        Error::System(format!("DRA driver {}: {}", self.name, failure.text))
    }

    /// `error` is that of the claim's result, and `None` if the response has no result for it.
    fn check(&self, call: &str, claim: &ClaimRecord, error: Option<&str>) -> Result<(), Error> {
        let (driver, claim) = (&self.name, &claim.name);
        match error {
            Some("") => Ok(()),
            Some(error) => {
                let error: String = error.chars().take(MAX_ERROR_CHARS).collect();
                Err(Error::System(format!("DRA driver {driver}: {call} failed for ResourceClaim {claim}: {error}")))
            }
            None => Err(Error::System(format!("DRA driver {driver}: {call} skipped ResourceClaim {claim}"))),
        }
    }
}

fn request(claim: &ClaimRecord) -> ClaimsRequest {
    let claim = Claim { namespace: claim.namespace.clone(), uid: claim.uid.clone(), name: claim.name.clone() };
    ClaimsRequest { claims: vec![claim] }
}
