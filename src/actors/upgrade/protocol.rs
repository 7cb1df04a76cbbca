//! The mesh protocol for upgrade commands, and the observation of all nodes through it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;

use super::test_pod;
use shoal_controllers::storage::moves::status::status;
use shoal_kube::resource::id;
use shoal_mesh::address::{Address, CallError, Class, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::router::Protocol;
use shoal_mesh::sender::Senders;
use shoal_model::{CollectTree as _, NodeId, Revision, Scope};
use shoal_plan::select;
use shoal_plan::storage::moves::{MoveState, RECORD, REQUEST};
use shoal_procedure::upgrade::node::{NodeUpgradeReport, ObservedCluster, ObservedNode, UpgradeCommand, UpgradeRole};
use shoal_store::{ReplicaRole, Store};
use shoal_view::{ObjectCache, Stored as _};

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of nodes that are called at once.
const CONCURRENT_CALLS: usize = 64;

/// Commands to a node.
pub struct UpgradeCalls;

impl Protocol for UpgradeCalls {
    const ACTOR: &'static str = "upgrade";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = UpgradeCommand;
    type Answer = NodeUpgradeReport;

    /// The commands run code as root. Voters can already do that on every node, by writing a pod.
    fn senders(_: &UpgradeCommand) -> Senders {
        Senders::Voters
    }
}

/// A voter's view of the other nodes.
#[derive(Clone)]
pub struct UpgradePeers {
    pub mesh: Mesh,
    pub store: Store,
    pub cache: Arc<ObjectCache>,
}

impl UpgradePeers {
    /// Requests every member's report. The durations of the result are zero.
    pub(super) async fn observe(&self) -> ObservedCluster {
        let roles = self.roles();
        let results = self.send(roles.keys().map(|node| (node.clone(), UpgradeCommand::Report)).collect()).await;
        let nodes = roles.into_iter().zip(results).map(|((name, role), result)| {
            let unsupported = matches!(result, Err(CallError::Refused(Rejection::UnknownActor(_))));
            ObservedNode { name, role, report: result.ok(), unsupported }
        });
        ObservedCluster {
            nodes: nodes.collect(),
            feature_level: self.store.level(),
            is_changing_voters: self.store.configurations().len() > 1,
            ..ObservedCluster::default()
        }
    }

    /// Adds the objects that a running operation waits for. `revision` is that of its record.
    pub(super) fn observe_objects(&self, revision: Option<Revision>, cluster: &mut ObservedCluster) {
        cluster.test_pod = test_pod::state(&self.store, revision);
        let listed = self.store.list(&Scope::resource(id::PERSISTENT_VOLUMES, None), None, None, 0);
        let volumes = listed.iter().flat_map(|listed| &listed.records).filter_map(|record| {
            let volume = record.object();
            let has_move = [REQUEST, RECORD].iter().any(|name| select::annotation(&volume, name).is_some());
            if has_move { status(&volume) } else { None }
        });
        cluster.moving_volume = volumes.filter(|one| one.state == MoveState::Moving).map(|one| one.volume).min();
    }

    /// Returns the results in the order of `commands`.
    pub(super) async fn send(
        &self,
        commands: Vec<(String, UpgradeCommand)>,
    ) -> Vec<Result<NodeUpgradeReport, CallError>> {
        let calls: Vec<_> = commands.into_iter().map(|(node, command)| self.call(node, command)).collect();
        futures::stream::iter(calls).buffered(CONCURRENT_CALLS).collect().await
    }

    async fn call(&self, node: String, command: UpgradeCommand) -> Result<NodeUpgradeReport, CallError> {
        let address = Address::new(&NodeId(node.as_str().into()), UpgradeCalls::ACTOR);
        let result = self.mesh.call_while_alive::<UpgradeCalls>(&address, command, CALL_TIMEOUT).await;
        result.inspect_err(|error| tracing::debug!(node, %error, "an upgrade request failed"))
    }

    /// The members. A Node object that a user created has no mesh address, and no process to upgrade.
    fn roles(&self) -> BTreeMap<String, UpgradeRole> {
        let snapshot = self.cache.snapshot();
        let view = self.mesh.view().borrow().clone();
        let members = snapshot
            .nodes()
            .all()
            .filter(|(name, entry)| !entry.addresses.is_empty() || view.reaches(&NodeId(Arc::clone(name))));
        let mut roles: BTreeMap<_, _> = members.map(|(name, _)| (name.to_string(), UpgradeRole::Worker)).collect_tree();
        roles.extend(self.store.members().into_iter().map(|replica| match replica.standing {
            ReplicaRole::Leader => (replica.node, UpgradeRole::Leader),
            ReplicaRole::Voter => (replica.node, UpgradeRole::Voter),
            ReplicaRole::Learner => (replica.node, UpgradeRole::Standby),
        }));
        roles
    }
}
