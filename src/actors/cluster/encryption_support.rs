//! Checks that every node can encrypt before `network.encryption` is turned on.
//!
//! The check is an admission plugin, so it covers `shoal config set`, kubectl and the voters' files alike.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt as _;
use serde_json::Value;
use tokio::time::Instant;

use super::senders;
use crate::settings::{LiveSettings, NodeSettings, RuntimeKind};
use shoal_kube::json::at;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_mesh::address::{Address, CallError, Class, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::router::{Handler, Protocol};
use shoal_mesh::sender::Senders;
use shoal_model::NodeId;
use shoal_plan::cluster::encryption::{OFF, SETTING, WIREGUARD};
use shoal_plan::cluster::settings::{NAME, NAMESPACE};
use shoal_plan::net::tunnels::stage_of;
use shoal_plan::net::wireguard::TunnelStage;
use shoal_registry::admission::{Admission, AdmissionRequest};
use shoal_runtime::network::wireguard;
use shoal_store::level;
use shoal_view::ObjectCache;

/// The timeouts for one node, and for all nodes together.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const SURVEY_TIMEOUT: Duration = Duration::from_secs(20);
const MAX_CONCURRENT_CALLS: usize = 64;
/// Maximum number of nodes that a refusal names, and of characters in the reason of each.
const MAX_NAMED: usize = 20;
const MAX_REASON: usize = 500;

/// The admission plugin.
pub struct RequireEncryptionSupport {
    pub mesh: Mesh,
    pub objects: Arc<ObjectCache>,
}

/// The mesh protocol that runs [`check_host`] on a node, and its handler.
struct SupportCalls(LiveSettings);

/// Checks that this node can encrypt.
///
/// # Errors
/// The cause and the remedy.
pub async fn check_host(settings: &NodeSettings) -> Result<(), String> {
    let port = settings.network.wireguard.port;
    // These ports may not be bound yet.
    if [settings.listen.port(), settings.network.vxlan_port, settings.ingress.https_port].contains(&port) {
        return Err(format!("UDP port {port} is used for `listen`, VXLAN or HTTP/3; change network.wireguard_port"));
    }
    if settings.runtime == RuntimeKind::Hollow {
        return Ok(());
    }
    wireguard::check_support(&settings.network.bridge, port).await.map(drop)
}

/// Lets the voters check this node.
pub fn serve(mesh: &Mesh, settings: LiveSettings) {
    mesh.exports().serve::<SupportCalls>(SupportCalls::ACTOR, Arc::new(SupportCalls(settings)));
}

impl Protocol for SupportCalls {
    const ACTOR: &'static str = "encryption/support";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = ();
    /// The reason why the node cannot encrypt.
    type Answer = Option<String>;

    fn senders((): &()) -> Senders {
        senders::NODE_REPORTS
    }
}

#[async_trait]
impl Handler<Self> for SupportCalls {
    async fn handle(&self, _: &NodeId, (): ()) -> Result<Option<String>, Rejection> {
        Ok(check_host(&self.0.current()).await.err())
    }
}

#[async_trait]
impl Admission for RequireEncryptionSupport {
    fn name(&self) -> &'static str {
        "RequireEncryptionSupport"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        // The leader creates the ConfigMap with the value that is already in force.
        let is_created_by_user = request.creates(id::CONFIG_MAPS) && !request.identity.is_controller();
        request.name == NAME
            && request.namespace == NAMESPACE
            && (is_created_by_user || request.updates(id::CONFIG_MAPS))
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        let refuse = |reason: String| request.forbidden(object, &reason);
        // `kubectl replace --force` deletes the ConfigMap first.
        let old = request.old.map_or_else(|| self.is_enforced().then_some(WIREGUARD), value_of);
        if !check_change(old, value_of(object), request.store.level()).map_err(refuse)? || self.is_single_node() {
            return Ok(());
        }
        self.survey(self.live_nodes(request)).await.map_err(refuse)
    }
}

impl RequireEncryptionSupport {
    fn is_enforced(&self) -> bool {
        self.objects.snapshot().nodes().all().any(|(_, node)| !node.declared && stage_of(node) == TunnelStage::Require)
    }

    /// A single node needs no WireGuard. The join of a second one checks both.
    fn is_single_node(&self) -> bool {
        let snapshot = self.objects.snapshot();
        self.objects.is_filled() && snapshot.nodes().all().filter(|(_, node)| node.has_pod_range()).count() == 1
    }

    /// A dead machine must not keep the traffic of all others in plain text, so it only causes a warning.
    fn live_nodes(&self, request: &AdmissionRequest<'_>) -> Vec<NodeId> {
        let snapshot = self.objects.snapshot();
        let mut live = Vec::new();
        for (name, entry) in snapshot.nodes().all().filter(|(_, entry)| entry.has_pod_range()) {
            if entry.declared {
                request.warnings.add(format!("node {name} is down and was not checked for WireGuard"));
            } else {
                live.push(NodeId(Arc::clone(name)));
            }
        }
        live
    }

    async fn survey(&self, nodes: Vec<NodeId>) -> Result<(), String> {
        if !self.objects.is_filled() {
            return Err("this node has not loaded the list of nodes yet; try again".to_owned());
        }
        let deadline = Instant::now() + SURVEY_TIMEOUT;
        let calls: Vec<_> = nodes.into_iter().map(|node| self.check_node(node, deadline)).collect();
        let mut responses = futures::stream::iter(calls).buffer_unordered(MAX_CONCURRENT_CALLS);
        let mut obstacles: BTreeMap<NodeId, String> = BTreeMap::new();
        while let Some(obstacle) = responses.next().await {
            obstacles.extend(obstacle);
        }
        if obstacles.is_empty() {
            return Ok(());
        }
        let mut message = format!("failed to turn on {SETTING}; nothing was changed");
        for (node, obstacle) in obstacles.iter().take(MAX_NAMED) {
            message.push_str(&format!("\n  node {node} {obstacle}"));
        }
        if obstacles.len() > MAX_NAMED {
            message.push_str(&format!("\n  and {} more", obstacles.len() - MAX_NAMED));
        }
        Err(message)
    }

    async fn check_node(&self, node: NodeId, deadline: Instant) -> Option<(NodeId, String)> {
        let timeout = CALL_TIMEOUT.min(deadline.saturating_duration_since(Instant::now()));
        let response = self.mesh.call::<SupportCalls>(&Address::new(&node, SupportCalls::ACTOR), (), timeout).await;
        Some((node, describe_obstacle(response)?))
    }
}

/// Validates a change of the stored value, and returns whether it turns encryption on.
fn check_change(old: Option<&str>, new: Option<&str>, cluster_level: u32) -> Result<bool, String> {
    // An outdated manifest must not expose the traffic.
    if old == Some(WIREGUARD) && new.is_none() && cluster_level >= level::RETURNING_NODES {
        return Err(format!("{SETTING} cannot be unset while it is on; to stop encrypting, set it to {OFF}"));
    }
    match new.filter(|_| old != new) {
        None | Some(OFF) => Ok(false),
        Some(WIREGUARD) if cluster_level >= level::RETURNING_NODES => Ok(true),
        Some(WIREGUARD) => Err(format!(
            "{SETTING} needs feature level {}; upgrade all nodes and finalize the upgrade",
            level::RETURNING_NODES
        )),
        // Running nodes would keep their last valid value, and new nodes would use the default.
        Some(_) => Err(format!("{SETTING} must be {OFF} or {WIREGUARD}")),
    }
}

fn describe_obstacle(response: Result<Option<String>, CallError>) -> Option<String> {
    Some(match response {
        Ok(reason) => {
            let reason: String = reason?.chars().filter(|letter| !letter.is_control()).take(MAX_REASON).collect();
            format!("cannot encrypt: {reason}")
        }
        Err(CallError::Refused(Rejection::UnknownActor(_))) => {
            "runs an older release or is still starting; upgrade it, or try again".to_owned()
        }
        Err(error) => format!("did not respond ({error}); start it, or try again when it has been declared dead"),
    })
}

fn value_of(config_map: &Value) -> Option<&str> {
    at(config_map, "/data").get(SETTING)?.as_str()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encryption_support_is_checked_only_when_the_setting_is_turned_on() {
        for (old, new, cluster_level, expected) in [
            (None, Some(WIREGUARD), level::OWN, Some(true)),
            (Some(OFF), Some(WIREGUARD), level::PROCEDURES, None),
            (Some(WIREGUARD), Some(WIREGUARD), level::OWN, Some(false)),
            (Some(WIREGUARD), None, level::OWN, None),
            (Some(WIREGUARD), None, level::PROCEDURES, Some(false)),
            (Some(WIREGUARD), Some(OFF), level::OWN, Some(false)),
            (Some(OFF), None, level::OWN, Some(false)),
            (None, Some(OFF), level::PROCEDURES, Some(false)),
            (Some(WIREGUARD), Some("on"), level::OWN, None),
            (Some("on"), Some("on"), level::OWN, Some(false)),
        ] {
            assert_eq!(check_change(old, new, cluster_level).ok(), expected, "{old:?} to {new:?}");
        }
    }

    #[test]
    fn encryption_support_is_not_assumed_of_old_or_silent_nodes() {
        assert_eq!(describe_obstacle(Ok(None)), None);
        let old = CallError::Refused(Rejection::UnknownActor(String::new()));
        assert!(describe_obstacle(Err(old)).unwrap().contains("older release"));
        assert!(describe_obstacle(Err(CallError::Timeout)).unwrap().contains("did not respond"));
    }
}
