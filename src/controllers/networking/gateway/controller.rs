//! The controller of Gateway API. It creates the class `shoal` and the Services of Gateways, and writes every status.
//!
//! One change can affect many objects. So a round of changes is resolved once, and only the objects that are out of date
//! are queued. Each has its own key, so that a refused write delays no other.

use rand::Rng;
use serde_json::json;

use super::report;
use super::status::CONTROLLER;
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId, Timestamp};
use shoal_plan::cluster::worker_scope::gateway::{self, GATEWAY_CLASSES, GATEWAYS, GROUP, RESOURCES};
use shoal_plan::net::services::Services;
use shoal_plan::{Command, Controller, Follows, Plan, Selection, Snapshot};

const CLASS: &str = "shoal";
const FOLLOWED: &[ResourceId] = &[
    GATEWAY_CLASSES,
    GATEWAYS,
    gateway::LISTENER_SETS,
    gateway::HTTP_ROUTES,
    gateway::GRPC_ROUTES,
    gateway::TLS_ROUTES,
    gateway::TCP_ROUTES,
    gateway::UDP_ROUTES,
    gateway::REFERENCE_GRANTS,
    gateway::BACKEND_TLS_POLICIES,
    id::CUSTOM_RESOURCE_DEFINITIONS,
    id::NAMESPACES,
    id::NODES,
    id::SERVICES,
    id::SECRETS,
    id::CONFIG_MAPS,
    id::INGRESSES,
    id::INGRESS_CLASSES,
];
const API_ENDPOINTS: Selection = Selection::of(id::ENDPOINT_SLICES).within("default").named("kubernetes");

/// The controller.
#[derive(Debug, Default)]
pub struct Gateways;

impl Controller for Gateways {
    fn name(&self) -> &'static str {
        "gateway-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Selected(FOLLOWED, &[API_ENDPOINTS])
    }

    fn prepare(&self, snapshot: &mut Snapshot) {
        snapshot.keep::<Services>();
    }

    fn marks(&self, _object: &Object, _snapshot: &Snapshot) -> Vec<ObjectKey> {
        Vec::new()
    }

    fn wakes(&self, changed: &[&Object], snapshot: &Snapshot) -> Vec<ObjectKey> {
        let is_relevant = |object: &&Object| object.key.group_plural().0 == GROUP || object.key.is(id::NODES);
        let has_gateways = snapshot.list(GATEWAYS, None).next().is_some();
        let mut keys = Vec::from_iter(lacks_class(snapshot).then(class_key));
        if has_gateways && !changed.is_empty() || changed.iter().any(is_relevant) {
            keys.extend(report::changes(snapshot).into_keys());
        }
        keys
    }

    /// Plans in whole rounds. Otherwise each finished write would start a resolution for one more key.
    fn needs_all_in_sight(&self) -> bool {
        true
    }

    fn batch(&self) -> usize {
        512
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        self.reconcile_batch(std::slice::from_ref(key), snapshot, now, rng).pop().unwrap_or_else(|| Ok(Plan::default()))
    }

    fn reconcile_batch(
        &self,
        keys: &[ObjectKey],
        snapshot: &Snapshot,
        now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Vec<Result<Plan, DecodeError>> {
        let mut changes = report::changes(snapshot);
        let plan = |key: &ObjectKey| {
            let Some(object) = snapshot.get(key) else {
                return Ok(Plan::of(Vec::from_iter((*key == class_key() && lacks_class(snapshot)).then(create_class))));
            };
            let change = changes.remove(key).unwrap_or_default();
            let status = change.status.map(|status| status.write(object, now)).transpose()?.flatten();
            // The status comes first: a quota may refuse the Service.
            Ok(Plan::of(status.into_iter().chain(change.command).collect()))
        };
        keys.iter().map(plan).collect()
    }
}

fn class_key() -> ObjectKey {
    ObjectKey::new(GATEWAY_CLASSES, "", CLASS)
}

/// The class needs every kind in `v1`, which Gateway API 1.6 is the first release to have.
fn lacks_class(snapshot: &Snapshot) -> bool {
    let catalog = snapshot.catalog().current();
    let is_served = |resource: &ResourceId| {
        let definition =
            || ObjectKey::new(id::CUSTOM_RESOURCE_DEFINITIONS, "", &format!("{}.{GROUP}", resource.plural));
        catalog.find(GROUP, "v1", resource.plural).is_some()
            && snapshot.get(&definition()).is_some_and(|definition| !definition.is_terminating())
    };
    snapshot.ingress_settings().is_enabled && snapshot.get(&class_key()).is_none() && RESOURCES.iter().all(is_served)
}

fn create_class() -> Command {
    let body = json!({
        "apiVersion": format!("{GROUP}/v1"), "kind": "GatewayClass",
        "metadata": { "name": CLASS }, "spec": { "controllerName": CONTROLLER },
    });
    Command::Create { resource: GATEWAY_CLASSES, namespace: String::new(), body }
}
