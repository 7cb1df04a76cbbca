//! The pod network test of `shoal doctor`: attaches a temporary namespace like a pod and sends traffic from it.
//!
//! `probes` sends the packets; `blocker` finds the firewall rule that drops them.

mod blocker;
mod probes;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use super::{IpFamily, PodAttachment, PodNetwork};
use crate::{Error, netns};
use blocker::DropTrace;

/// The pod UID under which the temporary namespace is attached.
const TEST_UID: &str = "shoal-doctor";
/// Maximum number of failed checks that are repeated with tracing.
const MAX_TRACES: usize = 5;

/// Held while the temporary namespace exists.
static RUNNING: Mutex<()> = Mutex::const_new(());

/// What to test.
#[derive(Debug, Clone)]
pub struct PathTest {
    /// The destinations.
    pub targets: Vec<PathTarget>,
    /// The node's nftables table, which holds the trace rules while a failed check is repeated.
    pub table: String,
    /// The UDP port of VXLAN, or of WireGuard if pod traffic is encrypted.
    pub tunnel_port: u16,
}

/// One destination.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathTarget {
    /// The cluster DNS address, over UDP and TCP.
    Dns {
        /// Its address and port.
        server: SocketAddr,
        /// A name that it must resolve.
        name: String,
    },
    /// The Service address of the API.
    Api(SocketAddr),
    /// The pod range of another node.
    Node {
        /// The node's name.
        name: String,
        /// The address of its bridge.
        bridge: IpAddr,
        /// Some of its pods that no NetworkPolicy selects. If there are none, the bridge stands in for them.
        pods: Vec<IpAddr>,
    },
}

/// The result for one destination.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathCheck {
    /// The destination.
    pub target: PathTarget,
    /// What happened.
    pub outcome: PathOutcome,
    /// The rule of this host that dropped the packets, if one was found.
    pub blocker: Option<String>,
}

/// What happened to the packets for one destination.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathOutcome {
    /// It responded.
    Reached,
    /// It responded to small packets, and larger ones were tried.
    Measured {
        /// The MTU of the pod's interface.
        mtu: usize,
        /// The largest packet that got a response, in bytes.
        largest: usize,
    },
    /// The other node's bridge responded, but its pods did not.
    BridgeOnly,
    /// It did not respond; the text is the error.
    Failed(String),
}

/// Whether `uid` is the namespace of a test that is running now. The node must not remove it as an orphan; it does
/// remove one that a killed node process left.
pub fn is_running(uid: &str) -> bool {
    uid == TEST_UID && RUNNING.try_lock().is_err()
}

impl PathTest {
    /// Runs the checks and detaches the namespace. Concurrent tests wait for each other.
    ///
    /// # Errors
    /// If the namespace cannot be attached or detached.
    pub async fn run(&self, network: &dyn PodNetwork) -> Result<Vec<PathCheck>, Error> {
        let _running = RUNNING.lock().await;
        let pod = PodAttachment {
            pod_uid: TEST_UID.into(),
            namespace: String::new(),
            hostname: TEST_UID.into(),
            host_network: false,
            host_ipc: true,
            host_users: true,
            host_ports: Vec::new(),
        };
        let checks = async {
            let attached = network.attach(&pod).await?;
            let namespace = attached.network_namespace.ok_or_else(|| Error::NotFound("the test namespace".into()))?;
            Ok(self.check_all(namespace, &attached.ips).await)
        };
        let checks = checks.await;
        network.detach(TEST_UID).await.and(checks)
    }

    async fn check_all(&self, namespace: PathBuf, addresses: &[IpAddr]) -> Vec<PathCheck> {
        let probe = |target: &PathTarget| {
            let (namespace, target) = (namespace.clone(), target.clone());
            async move {
                let outcome = netns::in_thread(move || netns::enter(&namespace).map(|()| probes::check(&target)));
                outcome.await.unwrap_or_else(|error| PathOutcome::Failed(error.to_string()))
            }
        };
        let outcomes = join_all(self.targets.iter().map(&probe)).await;
        let (mut checks, mut traces) = (Vec::new(), 0);
        for (target, mut outcome) in self.targets.iter().zip(outcomes) {
            let (mut blocker, family) = (None, target.family());
            let source = addresses.iter().copied().find(|address| family.has(*address));
            if let Some(source) = source.filter(|_| outcome.is_failure() && traces < MAX_TRACES) {
                traces += 1;
                let trace = DropTrace::start(self, target, source).await;
                outcome = probe(target).await;
                blocker = trace.finish().await.filter(|_| outcome.is_failure());
            }
            checks.push(PathCheck { target: target.clone(), outcome, blocker });
        }
        checks
    }
}

impl PathTarget {
    fn family(&self) -> IpFamily {
        match self {
            Self::Dns { server, .. } | Self::Api(server) => IpFamily::of(server.ip()),
            Self::Node { bridge, .. } => IpFamily::of(*bridge),
        }
    }
}

impl PathOutcome {
    /// Whether even small packets got no response.
    pub fn is_failure(&self) -> bool {
        matches!(self, Self::BridgeOnly | Self::Failed(_))
    }
}
