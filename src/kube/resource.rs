//! A resource: what the API says of it, and the rules of its objects. Discovery, routing, OpenAPI, the write path and
//! printing follow from this value. Built-in ones are made in `kinds`, others of their definitions; `catalog` holds all.

use std::any::TypeId;
use std::borrow::Cow;
use std::fmt;
use std::sync::{Arc, LazyLock};

use k8s_openapi::NamespaceResourceScope;
use schemars::{JsonSchema, SchemaGenerator};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::kinds::{self, CustomType, Rules};
use super::print::Printer;
use shoal_model::{ObjectKey, ResourceId};

/// A verb of the API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verb {
    /// POST.
    Create,
    /// DELETE of one.
    Delete,
    /// DELETE of a collection.
    DeleteCollection,
    /// GET of one.
    Get,
    /// GET of a collection.
    List,
    /// PATCH.
    Patch,
    /// PUT.
    Update,
    /// GET with `watch`.
    Watch,
}

/// All verbs, in the order that discovery lists them.
pub const ALL_VERBS: &[Verb] = &[
    Verb::Create,
    Verb::Delete,
    Verb::DeleteCollection,
    Verb::Get,
    Verb::List,
    Verb::Patch,
    Verb::Update,
    Verb::Watch,
];

/// A resource at one version.
#[derive(shoal_model::ThreadSafe)]
pub struct Resource {
    /// Group and plural.
    pub id: ResourceId,
    /// `v1`, ...
    pub version: &'static str,
    /// `Pod`, ...
    pub kind: &'static str,
    /// `PodList`, ...
    pub list_kind: String,
    /// Singular, lower-case name.
    pub singular: String,
    /// `po`, ...
    pub short_names: Vec<&'static str>,
    /// `all`, ...
    pub categories: Vec<&'static str>,
    /// Whether its objects live in a namespace.
    pub namespaced: bool,
    /// What the collection and its objects offer.
    pub verbs: &'static [Verb],
    /// Subresources.
    pub subresources: Vec<Subresource>,
    /// The type's name in the published schema, e.g. `io.k8s.api.core.v1.Pod`.
    pub type_name: &'static str,
    /// Where its objects are stored as those of another: `events.k8s.io` as core events, a version of a custom resource as
    /// the one that is stored.
    pub stored_as: Option<Arc<Resource>>,
    /// What a client that still uses it is warned of.
    pub deprecation: Option<Cow<'static, str>>,
    /// What is to be known of objects that are stored, and that nothing acts on yet.
    pub no_effect: Option<&'static str>,
    /// How its objects are stored, where that is in the form of another built-in version.
    pub conversion: Option<Conversion>,
    /// How writes treat its objects.
    pub strategy: Strategy,
    /// Fields that its objects can be selected by, beside their names.
    pub selectable: Vec<&'static str>,
    /// How its objects are shown in a table.
    pub printer: Printer,
    /// The rules of its objects.
    pub rules: Arc<dyn Rules>,
    /// What its objects are made of.
    pub(crate) object_type: ObjectType,
}

/// The two ways between a version and the one that is stored.
#[derive(Clone, Copy)]
pub struct Conversion {
    /// From what a client wrote.
    pub to_storage: fn(Value) -> Value,
    /// To what a client asked for.
    pub from_storage: fn(Value) -> Value,
}

/// What objects are made of.
pub(crate) enum ObjectType {
    /// A type of `k8s-openapi`.
    BuiltIn(BuiltInType),
    /// A schema that a definition holds.
    Custom(Arc<CustomType>),
}

/// A type of `k8s-openapi`, as functions.
pub(crate) struct BuiltInType {
    /// Adds the type's schema.
    pub add_schema: fn(&mut SchemaGenerator),
    /// What the type makes of a document. In tests only: a product that can decode every type is larger by all of them.
    #[cfg(any(test, feature = "fuzz"))]
    pub through: fn(&[u8]) -> Result<serde_json::Value, String>,
}

#[cfg(any(test, feature = "fuzz"))]
fn through<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<serde_json::Value, String> {
    let typed: T = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
    serde_json::to_value(&typed).map_err(|error| error.to_string())
}

/// What writes may do to the objects of a resource. Kubernetes decides it kind by kind, so every row says it: none of it
/// has a default. Source: `pkg/registry/*/*/strategy.go` of Kubernetes 1.36.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Strategy {
    /// Whether an update may leave out `metadata.resourceVersion` and so overwrite whatever is there.
    pub unconditional_update: bool,
    /// Whether an update of an object that does not exist creates it.
    pub create_on_update: bool,
    /// Whether a deletion without a policy leaves the dependents alone, without their owner.
    pub orphans_dependents: bool,
    /// Whether a deletion answers with the object's last version, and not with a `Status`.
    pub shows_deleted: bool,
}

impl Strategy {
    const NOTHING: Self =
        Self { unconditional_update: false, create_on_update: false, orphans_dependents: false, shows_deleted: false };
    /// The last writer wins, only a POST creates, dependents go with their owner.
    pub(crate) const PLAIN: Self = Self { unconditional_update: true, ..Self::NOTHING };
    /// As [`Self::PLAIN`], and a PUT creates too.
    pub(crate) const UPSERT: Self = Self { create_on_update: true, ..Self::PLAIN };
    /// Every update names the version that it was made from.
    pub(crate) const VERSIONED: Self = Self::NOTHING;
}

/// A subresource of a resource.
#[derive(Debug, Clone, Copy)]
pub struct Subresource {
    /// `status`, `scale`, `log`, ...
    pub name: &'static str,
    /// Kind of the body.
    pub kind: &'static str,
    /// Group and version of the body where it is not the resource's own.
    pub group_version: Option<(&'static str, &'static str)>,
    /// The body's type in the published schema; `None` where it is the resource's own.
    pub type_name: Option<&'static str>,
    /// What it offers.
    pub verbs: &'static [Verb],
    /// Why it cannot be served yet; such a one answers 501.
    pub unbuilt: Option<&'static str>,
}

impl Subresource {
    /// Whether it leads to something outside of the API, and its kind is that of the question's parameters.
    pub fn connects(&self) -> bool {
        self.kind.ends_with("Options")
    }

    /// The status of objects of a kind.
    pub(crate) fn status(kind: &'static str) -> Self {
        Self { name: "status", kind, group_version: None, type_name: None, verbs: READ_WRITE, unbuilt: None }
    }

    /// The number of replicas.
    pub(crate) fn scale() -> Self {
        Self {
            name: "scale",
            kind: "Scale",
            group_version: Some(("autoscaling", "v1")),
            type_name: Some("io.k8s.api.autoscaling.v1.Scale"),
            verbs: READ_WRITE,
            unbuilt: None,
        }
    }

    /// Requests that are passed on to what an object stands for.
    pub(crate) fn proxy(kind: &'static str) -> Self {
        let verbs = &[Verb::Create, Verb::Delete, Verb::Get, Verb::Patch, Verb::Update];
        Self { name: "proxy", verbs, ..Self::status(kind) }
    }
}

impl Resource {
    /// A resource of a type of `k8s-openapi`: one that offers every verb and has no subresources.
    pub(crate) fn of<T>(strategy: Strategy, rules: impl Rules + 'static) -> Self
    where
        T: k8s_openapi::Resource + JsonSchema + Serialize + DeserializeOwned,
        T::Scope: 'static,
    {
        let type_name = match T::schema_name() {
            Cow::Borrowed(name) => name,
            Cow::Owned(name) => shoal_model::intern(&name).unwrap_or_default(),
        };
        Self {
            id: ResourceId::new(T::GROUP, T::URL_PATH_SEGMENT),
            version: T::VERSION,
            kind: T::KIND,
            list_kind: format!("{}List", T::KIND),
            singular: T::KIND.to_lowercase(),
            short_names: Vec::new(),
            categories: Vec::new(),
            namespaced: TypeId::of::<T::Scope>() == TypeId::of::<NamespaceResourceScope>(),
            verbs: ALL_VERBS,
            subresources: Vec::new(),
            type_name,
            stored_as: None,
            deprecation: None,
            no_effect: None,
            conversion: None,
            strategy,
            selectable: Vec::new(),
            printer: Printer::default(),
            rules: Arc::new(rules),
            object_type: ObjectType::BuiltIn(BuiltInType {
                add_schema: |generator| drop(generator.subschema_for::<T>()),
                #[cfg(any(test, feature = "fuzz"))]
                through: through::<T>,
            }),
        }
    }

    /// `v1` or `apps/v1`.
    pub fn api_version(&self) -> String {
        if self.id.group.is_empty() { self.version.to_owned() } else { format!("{}/{}", self.id.group, self.version) }
    }

    /// Whether `text` is the API version of its objects.
    pub fn is_version(&self, text: &str) -> bool {
        let (group, version) = text.split_once('/').unwrap_or(("", text));
        group == self.id.group && version == self.version
    }

    /// The resource whose key its objects are stored under.
    pub fn storage(&self) -> ResourceId {
        self.stored_as.as_ref().map_or(self.id, |stored| stored.id)
    }

    /// The key of one of its objects.
    pub fn key(&self, namespace: &str, name: &str) -> ObjectKey {
        ObjectKey::new(self.storage(), namespace, name)
    }

    /// A subresource by its name.
    pub fn subresource(&self, name: &str) -> Option<Subresource> {
        self.subresources.iter().find(|sub| sub.name == name).copied()
    }

    /// The type that its definition describes; `None` for a built-in resource.
    pub fn custom(&self) -> Option<&Arc<CustomType>> {
        if let ObjectType::Custom(custom) = &self.object_type { Some(custom) } else { None }
    }

    /// Whether stored bytes may read otherwise than a client is to see them.
    pub fn is_converted(&self) -> bool {
        self.is_converted_at(shoal_model::Revision(0))
    }

    /// The same of bytes that were stored at this revision.
    pub fn is_converted_at(&self, stored: shoal_model::Revision) -> bool {
        self.stored_as.is_some()
            || self.custom().is_some_and(|custom| custom.has_versions || custom.spec.changed > Some(stored))
    }
}

impl fmt::Debug for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.id, self.version)
    }
}

impl Verb {
    /// The verb as discovery and authorization spell it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Delete => "delete",
            Self::DeleteCollection => "deletecollection",
            Self::Get => "get",
            Self::List => "list",
            Self::Patch => "patch",
            Self::Update => "update",
            Self::Watch => "watch",
        }
    }
}

/// Every built-in resource.
pub static TABLE: LazyLock<Vec<Arc<Resource>>> = LazyLock::new(kinds::built_in);

/// Ids of the resources that code names.
pub mod id {
    use shoal_model::ResourceId;

    pub const NAMESPACES: ResourceId = ResourceId::new("", "namespaces");
    pub const NODES: ResourceId = ResourceId::new("", "nodes");
    pub const PODS: ResourceId = ResourceId::new("", "pods");
    pub const BINDINGS: ResourceId = ResourceId::new("", "bindings");
    pub const CONFIG_MAPS: ResourceId = ResourceId::new("", "configmaps");
    pub const LIMIT_RANGES: ResourceId = ResourceId::new("", "limitranges");
    pub const SECRETS: ResourceId = ResourceId::new("", "secrets");
    pub const SERVICE_ACCOUNTS: ResourceId = ResourceId::new("", "serviceaccounts");
    pub const EVENTS: ResourceId = ResourceId::new("", "events");
    pub const RESOURCE_QUOTAS: ResourceId = ResourceId::new("", "resourcequotas");
    pub const REPLICATION_CONTROLLERS: ResourceId = ResourceId::new("", "replicationcontrollers");
    pub const SERVICES: ResourceId = ResourceId::new("", "services");
    pub const NETWORK_POLICIES: ResourceId = ResourceId::new("networking.k8s.io", "networkpolicies");
    pub const SERVICE_CIDRS: ResourceId = ResourceId::new("networking.k8s.io", "servicecidrs");
    pub const IP_ADDRESSES: ResourceId = ResourceId::new("networking.k8s.io", "ipaddresses");
    pub const INGRESSES: ResourceId = ResourceId::new("networking.k8s.io", "ingresses");
    pub const INGRESS_CLASSES: ResourceId = ResourceId::new("networking.k8s.io", "ingressclasses");
    pub const ENDPOINTS: ResourceId = ResourceId::new("", "endpoints");
    pub const REPLICA_SETS: ResourceId = ResourceId::new("apps", "replicasets");
    pub const DEPLOYMENTS: ResourceId = ResourceId::new("apps", "deployments");
    pub const ENDPOINT_SLICES: ResourceId = ResourceId::new("discovery.k8s.io", "endpointslices");
    pub const RUNTIME_CLASSES: ResourceId = ResourceId::new("node.k8s.io", "runtimeclasses");
    pub const API_SERVICES: ResourceId = ResourceId::new("apiregistration.k8s.io", "apiservices");
    /// See the module.
    pub const PRIORITY_CLASSES: ResourceId = ResourceId::new("scheduling.k8s.io", "priorityclasses");
    pub const FLOW_SCHEMAS: ResourceId = ResourceId::new("flowcontrol.apiserver.k8s.io", "flowschemas");
    pub const PRIORITY_LEVELS: ResourceId =
        ResourceId::new("flowcontrol.apiserver.k8s.io", "prioritylevelconfigurations");
    pub const LEASES: ResourceId = ResourceId::new("coordination.k8s.io", "leases");
    pub const SELF_SUBJECT_REVIEWS: ResourceId = ResourceId::new("authentication.k8s.io", "selfsubjectreviews");
    pub const SELF_SUBJECT_ACCESS_REVIEWS: ResourceId =
        ResourceId::new("authorization.k8s.io", "selfsubjectaccessreviews");
    pub const SELF_SUBJECT_RULES_REVIEWS: ResourceId =
        ResourceId::new("authorization.k8s.io", "selfsubjectrulesreviews");
    pub const CUSTOM_RESOURCE_DEFINITIONS: ResourceId =
        ResourceId::new("apiextensions.k8s.io", "customresourcedefinitions");
    pub const PERSISTENT_VOLUMES: ResourceId = ResourceId::new("", "persistentvolumes");
    pub const STORAGE_CLASSES: ResourceId = ResourceId::new("storage.k8s.io", "storageclasses");
    pub const VOLUME_ATTACHMENTS: ResourceId = ResourceId::new("storage.k8s.io", "volumeattachments");
    pub const VOLUME_ATTRIBUTES_CLASSES: ResourceId = ResourceId::new("storage.k8s.io", "volumeattributesclasses");
    pub const CSI_DRIVERS: ResourceId = ResourceId::new("storage.k8s.io", "csidrivers");
    pub const CSI_STORAGE_CAPACITIES: ResourceId = ResourceId::new("storage.k8s.io", "csistoragecapacities");
    pub const CSI_NODES: ResourceId = ResourceId::new("storage.k8s.io", "csinodes");
    pub const COMPONENT_STATUSES: ResourceId = ResourceId::new("", "componentstatuses");
    pub const DAEMON_SETS: ResourceId = ResourceId::new("apps", "daemonsets");
    pub const STATEFUL_SETS: ResourceId = ResourceId::new("apps", "statefulsets");
    pub const CONTROLLER_REVISIONS: ResourceId = ResourceId::new("apps", "controllerrevisions");
    pub const POD_DISRUPTION_BUDGETS: ResourceId = ResourceId::new("policy", "poddisruptionbudgets");
    pub const PERSISTENT_VOLUME_CLAIMS: ResourceId = ResourceId::new("", "persistentvolumeclaims");
    pub const JOBS: ResourceId = ResourceId::new("batch", "jobs");
    pub const CRON_JOBS: ResourceId = ResourceId::new("batch", "cronjobs");
    pub const CERTIFICATE_SIGNING_REQUESTS: ResourceId =
        ResourceId::new("certificates.k8s.io", "certificatesigningrequests");
    pub const CLUSTER_TRUST_BUNDLES: ResourceId = ResourceId::new("certificates.k8s.io", "clustertrustbundles");
    pub const POD_CERTIFICATE_REQUESTS: ResourceId = ResourceId::new("certificates.k8s.io", "podcertificaterequests");
    pub const STORAGE_VERSION_MIGRATIONS: ResourceId =
        ResourceId::new("storagemigration.k8s.io", "storageversionmigrations");
    pub const DEVICE_CLASSES: ResourceId = ResourceId::new("resource.k8s.io", "deviceclasses");
    pub const DEVICE_TAINT_RULES: ResourceId = ResourceId::new("resource.k8s.io", "devicetaintrules");
    pub const RESOURCE_CLAIMS: ResourceId = ResourceId::new("resource.k8s.io", "resourceclaims");
    pub const RESOURCE_CLAIM_TEMPLATES: ResourceId = ResourceId::new("resource.k8s.io", "resourceclaimtemplates");
    pub const RESOURCE_SLICES: ResourceId = ResourceId::new("resource.k8s.io", "resourceslices");
    pub const TOKEN_REVIEWS: ResourceId = ResourceId::new("authentication.k8s.io", "tokenreviews");
    pub const SUBJECT_ACCESS_REVIEWS: ResourceId = ResourceId::new("authorization.k8s.io", "subjectaccessreviews");
    pub const LOCAL_SUBJECT_ACCESS_REVIEWS: ResourceId =
        ResourceId::new("authorization.k8s.io", "localsubjectaccessreviews");
    pub const VALIDATING_ADMISSION_POLICIES: ResourceId =
        ResourceId::new("admissionregistration.k8s.io", "validatingadmissionpolicies");
    pub const VALIDATING_ADMISSION_POLICY_BINDINGS: ResourceId =
        ResourceId::new("admissionregistration.k8s.io", "validatingadmissionpolicybindings");
    pub const MUTATING_ADMISSION_POLICIES: ResourceId =
        ResourceId::new("admissionregistration.k8s.io", "mutatingadmissionpolicies");
    pub const MUTATING_ADMISSION_POLICY_BINDINGS: ResourceId =
        ResourceId::new("admissionregistration.k8s.io", "mutatingadmissionpolicybindings");
    pub const ROLES: ResourceId = ResourceId::new("rbac.authorization.k8s.io", "roles");
    pub const CLUSTER_ROLES: ResourceId = ResourceId::new("rbac.authorization.k8s.io", "clusterroles");
    pub const ROLE_BINDINGS: ResourceId = ResourceId::new("rbac.authorization.k8s.io", "rolebindings");
    pub const CLUSTER_ROLE_BINDINGS: ResourceId = ResourceId::new("rbac.authorization.k8s.io", "clusterrolebindings");
    pub const EVENTS_V1: ResourceId = ResourceId::new("events.k8s.io", "events");
}

const READ_WRITE: &[Verb] = &[Verb::Get, Verb::Patch, Verb::Update];
