//! API aggregation, as far as controllers and the API server both need it: the APIServices that name another server, and
//! the progress of deleting a namespace's objects on those servers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;

use crate::cluster::status::printable;
use crate::snapshot::{Input, Snapshot};
use shoal_kube::json::{at, is_true, list, number, text};
use shoal_kube::kinds::built_in_group_priority;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, Revision};

/// Maximum number of APIServices in a status report.
const MAX_REPORTED: usize = 50;
/// The controller of local APIServices. The API server reports the availability of remote ones under the same name.
pub const API_SERVICE_CONTROLLER: &str = "apiservice-controller";
/// The controller that empties terminating namespaces.
pub const NAMESPACE_CONTROLLER: &str = "namespace-controller";
/// The ConfigMap in `kube-system` with the certificates of the front-proxy CAs.
pub const FRONT_PROXY_CA: &str = "shoal-front-proxy-ca";
/// The common name of the front proxy's client certificates.
pub const FRONT_PROXY_NAME: &str = "front-proxy-client";
/// The `groupPriorityMinimum` of a custom resource's APIService.
pub const CUSTOM_GROUP_PRIORITY: i64 = 1000;
/// The `versionPriority` of a custom resource's APIService.
pub const CUSTOM_VERSION_PRIORITY: i64 = 100;

/// An APIService whose requests go to another server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoteApi {
    /// `VERSION.GROUP`.
    pub name: String,
    pub revision: Revision,
    pub group: String,
    pub version: String,
    pub group_priority: i64,
    pub version_priority: i64,
    pub server: ExtensionServer,
    /// The stored `Available` condition; null if there is none.
    pub condition: Value,
}

/// The Service of an extension API server, and how its certificate is verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExtensionServer {
    pub namespace: String,
    pub name: String,
    pub port: u16,
    /// PEM in base64. Empty for the system trust store.
    pub ca_bundle: String,
    pub skips_verification: bool,
}

/// The result of one attempt to delete a namespace's objects of aggregated APIs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NamespaceSweep {
    /// The APIServices that existed at the time.
    pub apis: BTreeSet<String>,
    /// The `GROUP/VERSION` of each API whose resources are unknown.
    pub undiscovered: Vec<String>,
    /// The errors of list and delete requests.
    pub failures: Vec<String>,
    /// The number of remaining objects by `RESOURCE.GROUP`.
    pub remaining: BTreeMap<String, usize>,
    /// The number of remaining objects by finalizer.
    pub finalizers: BTreeMap<String, usize>,
}

/// The latest sweep of each terminating namespace, by its UID. Only the namespace controller's node has it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NamespaceSweeps(pub BTreeMap<String, Arc<NamespaceSweep>>);

impl Input for NamespaceSweeps {}

impl RemoteApi {
    /// Reads an APIService. Returns `None` if it is local, and also if it names a built-in group or the wrong name, as
    /// one that an earlier release stored can.
    pub fn read(object: &Value) -> Option<Self> {
        let service = Some(at(object, "/spec/service")).filter(|service| service.is_object())?;
        let group = text(object, "/spec/group");
        let version = text(object, "/spec/version");
        let name = format!("{version}.{group}");
        if built_in_group_priority(group).is_some() || name != text(object, "/metadata/name") {
            return None;
        }
        Some(Self {
            name,
            revision: Revision(text(object, "/metadata/resourceVersion").parse().unwrap_or_default()),
            group: group.to_owned(),
            version: version.to_owned(),
            group_priority: number(object, "/spec/groupPriorityMinimum"),
            version_priority: number(object, "/spec/versionPriority"),
            server: ExtensionServer {
                namespace: text(service, "/namespace").to_owned(),
                name: text(service, "/name").to_owned(),
                port: at(service, "/port").as_u64().and_then(|port| port.try_into().ok()).unwrap_or(443),
                ca_bundle: text(object, "/spec/caBundle").to_owned(),
                skips_verification: is_true(object, "/spec/insecureSkipTLSVerify"),
            },
            condition: available_condition(object).clone(),
        })
    }

    /// `GROUP/VERSION`.
    pub fn group_version(&self) -> String {
        format!("{}/{}", self.group, self.version)
    }
}

impl NamespaceSweep {
    /// Whether no object remains in any of the APIs.
    pub fn is_complete(&self) -> bool {
        self.undiscovered.is_empty() && self.failures.is_empty() && self.remaining.is_empty()
    }
}

/// The `Available` condition of an APIService; null if it has none.
pub fn available_condition(object: &Value) -> &Value {
    let conditions = list(object, "/status/conditions");
    conditions.iter().find(|condition| text(condition, "/type") == "Available").unwrap_or(&Value::Null)
}

/// The message of each remote APIService that was found to be unavailable, by name.
pub fn unavailable_apis(snapshot: &Snapshot) -> BTreeMap<String, String> {
    let remote = snapshot.list(id::API_SERVICES, None).filter_map(|object| RemoteApi::read(&object.value().ok()?));
    remote
        .filter(|api| text(&api.condition, "/status") == "False")
        .map(|api| (api.name, printable(text(&api.condition, "/message"))))
        .take(MAX_REPORTED)
        .collect_tree()
}

/// The latest sweep of a terminating namespace. `None` until one has covered every aggregated API.
pub fn sweep_of(namespace: &Object, snapshot: &Snapshot) -> Option<Arc<NamespaceSweep>> {
    let mut remote = snapshot.list(id::API_SERVICES, None).filter(|object| is_remote(object)).peekable();
    if remote.peek().is_none() {
        return Some(Arc::default());
    }
    let sweep = snapshot.input::<NamespaceSweeps>()?.0.get(namespace.uid())?;
    remote.all(|object| sweep.apis.contains(&*object.key.name)).then(|| Arc::clone(sweep))
}

/// Whether another server serves `api_version`, even if a CustomResourceDefinition defines it too.
pub fn is_aggregated(api_version: &str, snapshot: &Snapshot) -> bool {
    let Some((group, version)) = api_version.split_once('/') else { return false };
    built_in_group_priority(group).is_none()
        && snapshot.get(&api_service_key(group, version)).is_some_and(|object| is_remote(object))
}

/// The key of the APIService of a group and version.
pub fn api_service_key(group: &str, version: &str) -> ObjectKey {
    ObjectKey::new(id::API_SERVICES, "", &format!("{version}.{group}"))
}

fn is_remote(object: &Object) -> bool {
    object.mentions("\"service\"") && object.value().is_ok_and(|value| RemoteApi::read(&value).is_some())
}
