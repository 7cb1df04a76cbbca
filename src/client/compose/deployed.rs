//! Finds and deletes the objects of a project in the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use crate::apply::ApplyTarget;
use crate::arguments::ClientFlags;
use crate::client::resources::{self, Resource};
use crate::client::{JSON, Session, escape};
use crate::delete;
use crate::failure::Failure;
use shoal_compose::translate::{PROJECT_LABEL, SERVICE_LABEL, object_name};
use shoal_document::pointer::{at, list, set, text};

pub const CLAIM: &str = "PersistentVolumeClaim";
/// Every resource that a translation can contain.
const RESOURCES: [&str; 9] = [
    "deployments.apps",
    "daemonsets.apps",
    "jobs.batch",
    "ingresses.networking.k8s.io",
    "services",
    "networkpolicies.networking.k8s.io",
    "configmaps",
    "secrets",
    "persistentvolumeclaims",
];

/// A project in the session's namespace.
pub struct DeployedProject {
    pub session: Session,
    served: Vec<Resource>,
    /// The value of [`PROJECT_LABEL`].
    label: String,
}

impl DeployedProject {
    pub async fn open(flags: &ClientFlags, name: &str) -> Result<Self, Failure> {
        let session = Session::open(flags).await?;
        let served = resources::discover_all_versions(&session).await?;
        Ok(Self { session, served, label: object_name(name) })
    }

    /// The label selector for these services, or for the whole project if there are none.
    pub fn selector(&self, services: &[String]) -> String {
        let project = format!("{PROJECT_LABEL}={}", self.label);
        let names: Vec<_> = services.iter().map(|name| object_name(name)).collect();
        if names.is_empty() { project } else { format!("{project},{SERVICE_LABEL} in ({})", names.join(",")) }
    }

    /// Lists the objects of these services, or of the whole project if there are none.
    pub async fn list_objects(&self, services: &[String]) -> Result<Vec<Value>, Failure> {
        let mut objects = Vec::new();
        for resource in RESOURCES {
            objects.extend(self.list(resource, &self.selector(services)).await?);
        }
        objects.retain(|object| self.other_owner(object).is_none());
        Ok(objects)
    }

    /// Lists objects of the namespace, each with its `apiVersion` and `kind`.
    pub async fn list(&self, resource: &str, selector: &str) -> Result<Vec<Value>, Failure> {
        let resource = resources::one(&self.served, resource)?;
        let path = format!("{}?labelSelector={}", resource.path(Some(&self.session.namespace), None), escape(selector));
        let mut objects = list(&self.session.get(&path, JSON).await?, "/items").to_vec();
        for object in &mut objects {
            set(object, "apiVersion", resource.api_version());
            set(object, "kind", resource.kind.clone());
        }
        Ok(objects)
    }

    /// The PersistentVolumeClaims of the namespace, whichever project they belong to.
    pub async fn claim_names(&self) -> Result<Vec<String>, Failure> {
        Ok(self.list(CLAIM, "").await?.iter().map(|claim| text(claim, "/metadata/name").to_owned()).collect())
    }

    /// For each PersistentVolumeClaim that a pod or a workload of the namespace names, the reference of one of them.
    pub async fn list_claim_users(&self) -> Result<BTreeMap<String, String>, Failure> {
        let mut users = BTreeMap::new();
        for (resource, volumes) in [
            ("pods", "/spec/volumes"),
            ("deployments.apps", "/spec/template/spec/volumes"),
            ("statefulsets.apps", "/spec/template/spec/volumes"),
            ("cronjobs.batch", "/spec/jobTemplate/spec/template/spec/volumes"),
        ] {
            let objects = self.list(resource, "").await?;
            for user in objects.iter().filter(|user| at(user, "/metadata/deletionTimestamp").is_null()) {
                for volume in list(user, volumes) {
                    users.insert(text(volume, "/persistentVolumeClaim/claimName").to_owned(), reference(user));
                }
            }
        }
        Ok(users)
    }

    /// Reads an object. Fails if it exists and is not the project's.
    pub async fn find_own(&self, target: &ApplyTarget) -> Result<Option<Value>, Failure> {
        let live = self.session.find(&target.path).await?;
        match live.as_ref().and_then(|live| self.other_owner(live)) {
            Some(owner) => Err(Failure::new(format!(
                "it already exists and belongs to {owner}; use another name, or another namespace with --namespace"
            ))),
            None => Ok(live),
        }
    }

    /// Deletes live objects, and waits until they and their pods are gone.
    pub async fn delete(&self, objects: &[&Value], timeout: Duration) -> Result<(), Failure> {
        let mut deleted = Vec::new();
        for object in objects {
            let ApplyTarget { resource, namespace, name, .. } = self.target(object)?;
            let mut options = delete::options(if is_workload(object) { "Foreground" } else { "Background" }, None);
            set(&mut options, "preconditions", json!({ "uid": text(object, "/metadata/uid") }));
            deleted.extend(delete::remove(&self.session, &options, &resource, &namespace, &name).await?);
        }
        let outcome = delete::wait(&self.session, &deleted, timeout).await;
        outcome.map_err(|failure| Failure::new(failure.message().replace("--timeout", "--wait-timeout")))
    }

    pub fn target(&self, object: &Value) -> Result<ApplyTarget, Failure> {
        ApplyTarget::of(&self.session, &self.served, object)
    }

    fn other_owner(&self, object: &Value) -> Option<String> {
        // Controllers copy labels to the objects that they create, so the label alone proves nothing.
        match (list(object, "/metadata/ownerReferences").first(), label(object, PROJECT_LABEL)) {
            (Some(owner), _) => Some(format!("{} {}", text(owner, "/kind"), text(owner, "/name"))),
            (None, Some(project)) => (project != self.label).then(|| format!("the Compose project {project}")),
            (None, None) => Some("no Compose project".to_owned()),
        }
    }
}

/// The [`object_name`] of the object's service; `None` if services share the object.
pub fn service_of(object: &Value) -> Option<&str> {
    label(object, SERVICE_LABEL)
}

pub fn is_workload(object: &Value) -> bool {
    matches!(text(object, "/kind"), "Deployment" | "DaemonSet" | "Job")
}

/// Whether one of `objects` has the same kind and name.
pub fn is_among(object: &Value, objects: &[Value]) -> bool {
    objects.iter().any(|other| ["/kind", "/metadata/name"].iter().all(|field| at(object, field) == at(other, field)))
}

/// For example `deployment/web`, as in `shoal.dev/after`.
pub fn reference(object: &Value) -> String {
    format!("{}/{}", text(object, "/kind").to_lowercase(), text(object, "/metadata/name"))
}

fn label<'a>(object: &'a Value, name: &str) -> Option<&'a str> {
    at(object, "/metadata/labels").get(name)?.as_str()
}
