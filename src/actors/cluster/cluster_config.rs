//! What the cluster keeps about itself: flat maps of text in ConfigMaps and Secrets of `kube-system`, written with
//! compare-and-swap.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};

use crate::control::leader_lease::LeaderLease;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::{CollectTree as _, ObjectKey, ResourceId, Revision, Scope};
use shoal_plan::Command;
use shoal_registry::identity::Identity;
use shoal_registry::options::WriteOptions;
use shoal_registry::{Caller, Registry, ResourceRef};
use shoal_store::{Fence, Record};
use shoal_view::Stored as _;

/// Where they are.
pub const NAMESPACE: &str = "kube-system";
/// ConfigMaps, the first page of them: node → time before which its certificates count no more.
pub const REVOKED: &str = "shoal-revoked";
/// ConfigMap: node → when it said that it leaves.
pub const LEAVING: &str = "shoal-leaving";
/// ConfigMap: the authorities that everybody believes.
pub const AUTHORITIES: &str = "shoal-authorities";
/// ConfigMap: the requested CA rotation.
pub const ROTATION: &str = "shoal-rotation";
/// Key of the bundle in [`AUTHORITIES`].
pub const BUNDLE: &str = "ca.crt";
/// Type of the Secrets that hold join tokens.
pub const TOKEN_TYPE: &str = "shoal.dev/join-token";
/// How often a write that lost a race is made again.
const MAX_ATTEMPTS: usize = 16;

/// A flat map.
pub type Entries = BTreeMap<String, String>;

/// The objects.
#[derive(Clone)]
pub struct ClusterConfig {
    registry: Arc<Registry>,
    lease: Option<Arc<LeaderLease>>,
}

/// A map as it was read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    /// What it says.
    pub entries: Entries,
    /// What it was read at.
    pub revision: Revision,
}

impl ClusterConfig {
    /// What the audit sinks of this node have dropped, for `shoal status`.
    pub fn audit_notices(&self) -> Vec<String> {
        self.registry.audit().drop_notices()
    }

    /// The cluster configuration behind a registry.
    pub fn new(registry: Arc<Registry>) -> Self {
        Self { registry, lease: None }
    }

    /// The same one, in which only whoever has the `lease` writes.
    #[must_use]
    pub fn with_lease(&self, lease: Arc<LeaderLease>) -> Self {
        Self { registry: self.registry.clone(), lease: Some(lease) }
    }

    /// The UID of the namespace `kube-system`, which identifies the cluster in a backup repository.
    pub fn cluster_uid(&self) -> String {
        let record = self.registry.store().get(&ObjectKey::new(id::NAMESPACES, "", NAMESPACE));
        record.map(|record| record.object().uid().to_owned()).unwrap_or_default()
    }

    /// Waits until reads see everything that was acknowledged before.
    ///
    /// # Errors
    /// Where the quorum cannot be reached.
    pub async fn refresh(&self) -> Result<Revision, Status> {
        self.registry.store().barrier().await.map_err(|error| Status::internal(error.to_string()))
    }

    /// The cluster's feature level, as this replica knows it.
    pub fn feature_level(&self) -> u32 {
        self.registry.store().level()
    }

    /// A ConfigMap or Secret, as this node has it.
    ///
    /// # Errors
    /// Where it cannot be read.
    pub fn read(&self, resource: ResourceId, name: &str) -> Result<Option<Page>, Status> {
        let record = self.registry.store().get(&ObjectKey::new(resource, NAMESPACE, name));
        record.map(|record| page(&record)).transpose()
    }

    /// A ConfigMap that may have more pages than one: it, and those named after it with `-1`, `-2` and so on.
    ///
    /// # Errors
    /// Where one cannot be read.
    pub fn pages(&self, first: &str) -> Result<Vec<(String, Page)>, Status> {
        let mut pages = Vec::new();
        for name in std::iter::once(first.to_owned()).chain((1..).map(|number: u32| format!("{first}-{number}"))) {
            let Some(page) = self.read(id::CONFIG_MAPS, &name)? else { break };
            pages.push((name, page));
        }
        Ok(pages)
    }

    /// Every Secret of a type, by name. One that cannot be read is of no type.
    ///
    /// # Errors
    /// Where the store cannot be read.
    pub fn secrets(&self, of_type: &str) -> Result<Vec<(String, Page)>, Status> {
        let scope = Scope::resource(id::SECRETS, Some(NAMESPACE));
        let listed = self.registry.store().list(&scope, None, None, 0);
        let listed = listed.map_err(|error| Status::internal(error.to_string()))?;
        let mut found = Vec::new();
        for record in listed.records.iter().filter(|record| record.is_readable()) {
            if object(record)?.get("type").and_then(Value::as_str) == Some(of_type) {
                found.push((record.key.name.to_string(), page(record)?));
            }
        }
        Ok(found)
    }

    /// Changes a map, from what it says now (nothing where it is not there). `change` may be called again where
    /// another write came first; where it refuses, nothing is written.
    ///
    /// # Errors
    /// What `change` says, or the API.
    pub async fn change<E: From<Status>>(
        &self,
        resource: ResourceId,
        name: &str,
        mut change: impl FnMut(Option<&Entries>) -> Result<Entries, E>,
    ) -> Result<(), E> {
        let mut last = Status::internal("failed to update the cluster state: too many conflicts");
        for _ in 0..MAX_ATTEMPTS {
            let known = self.read(resource, name)?;
            let next = change(known.as_ref().map(|page| &page.entries))?;
            if known.as_ref().is_some_and(|page| page.entries == next) {
                return Ok(());
            }
            match self.write(resource, name, known.as_ref().map(|page| page.revision), &next, "").await {
                Ok(()) => return Ok(()),
                Err(status) if status.code == 409 => last = status,
                Err(status) => return Err(status.into()),
            }
            // The write that came first may not be here yet.
            self.refresh().await?;
        }
        Err(last.into())
    }

    /// Puts a ConfigMap in the place of one that cannot be read.
    ///
    /// # Errors
    /// As the API has it.
    pub async fn rewrite(&self, name: &str, entries: &Entries) -> Result<(), Status> {
        let record = self.registry.store().get(&ObjectKey::new(id::CONFIG_MAPS, NAMESPACE, name));
        self.write(id::CONFIG_MAPS, name, record.map(|record| record.modified), entries, "").await
    }

    /// Makes a Secret.
    ///
    /// # Errors
    /// As the API has it.
    pub async fn create_secret(&self, name: &str, of_type: &str, entries: &Entries) -> Result<(), Status> {
        self.write(id::SECRETS, name, None, entries, of_type).await
    }

    /// Removes an object; it may be gone already.
    ///
    /// # Errors
    /// As the API has it.
    pub async fn remove(&self, resource: ResourceId, name: &str) -> Result<(), Status> {
        self.remove_key(ObjectKey::new(resource, NAMESPACE, name)).await
    }

    /// Removes an object of any namespace; it may be gone already.
    ///
    /// # Errors
    /// As the API has it.
    pub async fn remove_key(&self, key: ObjectKey) -> Result<(), Status> {
        self.execute(Command::Delete { key, uid: None, revision: None, propagation: None, grace_seconds: None }).await
    }

    /// Evicts the pod with this key and UID through the Eviction API.
    ///
    /// # Errors
    /// Those of the API; 429 if a PodDisruptionBudget forbids the eviction.
    pub async fn evict(&self, pod: &ObjectKey, uid: &str, replace_first: bool) -> Result<(), Status> {
        let annotations = json!({ shoal_plan::replacement::ANNOTATION: replace_first.to_string() });
        let catalog = self.registry.catalog();
        let resource = catalog.of_key(pod).ok_or_else(Status::no_such_path)?;
        let place = ResourceRef { resource, subresource: Some("eviction"), namespace: &pod.namespace, name: &pod.name };
        let body = json!({
            "apiVersion": "policy/v1", "kind": "Eviction",
            "metadata": { "name": &*pod.name, "namespace": &*pod.namespace, "annotations": annotations },
            "deleteOptions": { "preconditions": { "uid": uid } },
        });
        Box::pin(self.registry.evict(&self.caller()?, &place, &body, &WriteOptions::default())).await.map(drop)
    }

    /// Carries out a command as the cluster itself.
    ///
    /// # Errors
    /// As the API has it.
    pub async fn execute(&self, command: Command) -> Result<(), Status> {
        self.registry.execute(&self.caller()?, command).await.map(drop)
    }

    /// Begins an actor's next epoch with a command: from its revision on, writes of older ones are refused.
    ///
    /// # Errors
    /// As the API has it; a conflict where somebody else was first.
    pub async fn begin_epoch(&self, fence: Fence, command: Command) -> Result<(), Status> {
        let mut caller = Caller::new(Identity::controller("shoal"), 0);
        caller.fence = Some(fence);
        self.registry.execute(&caller, command).await.map(drop)
    }

    fn caller(&self) -> Result<Caller, Status> {
        let mut caller = Caller::new(Identity::controller("shoal"), 0);
        if let Some(lease) = &self.lease {
            let fence = lease.fence();
            caller.fence =
                Some(fence.ok_or_else(|| Status::internal(format!("{} is not assigned to this node", lease.actor())))?);
        }
        Ok(caller)
    }

    async fn write(
        &self,
        resource: ResourceId,
        name: &str,
        known: Option<Revision>,
        entries: &Entries,
        of_type: &str,
    ) -> Result<(), Status> {
        let key = ObjectKey::new(resource, NAMESPACE, name);
        let record = self.registry.store().get(&key).filter(|record| known.is_some() && record.is_readable());
        let mut body = match record {
            Some(record) => Value::Object(object(&record)?),
            None => fresh(resource, name, of_type),
        };
        if let Some(body) = body.as_object_mut() {
            body.insert("data".into(), encoded(resource, entries));
        }
        match known {
            Some(revision) => self.execute(Command::Update { key, subresource: None, revision, body }).await,
            None => self.create(resource, body).await,
        }
    }

    /// "Already exists" is a lost race here.
    async fn create(&self, resource: ResourceId, body: Value) -> Result<(), Status> {
        let command = Command::Create { resource, namespace: NAMESPACE.into(), body };
        match self.registry.execute(&self.caller()?, command).await? {
            Some(_) => Ok(()),
            None => Err(Status::conflict("", resource.plural, "", "it was created concurrently")),
        }
    }
}

fn fresh(resource: ResourceId, name: &str, of_type: &str) -> Value {
    let kind = if resource == id::SECRETS { "Secret" } else { "ConfigMap" };
    let mut body = json!({
        "apiVersion": "v1", "kind": kind, "metadata": { "name": name, "namespace": NAMESPACE },
    });
    if let (false, Some(body)) = (of_type.is_empty(), body.as_object_mut()) {
        body.insert("type".into(), of_type.into());
    }
    body
}

fn encoded(resource: ResourceId, entries: &Entries) -> Value {
    let encode = |value: &String| if resource == id::SECRETS { STANDARD.encode(value) } else { value.clone() };
    entries.iter().map(|(key, value)| (key.clone(), Value::from(encode(value)))).collect_tree::<Map<_, _>>().into()
}

/// What a record of a ConfigMap or Secret says.
///
/// # Errors
/// Where it cannot be read.
pub fn page(record: &Record) -> Result<Page, Status> {
    let object = object(record)?;
    let secret = record.key.is(id::SECRETS);
    let mut entries = Entries::new();
    for (key, value) in object.get("data").and_then(Value::as_object).into_iter().flatten() {
        let text = value.as_str().unwrap_or_default();
        let text = if secret { decoded(text).ok_or_else(|| unreadable(record, key))? } else { text.to_owned() };
        entries.insert(key.clone(), text);
    }
    Ok(Page { entries, revision: record.modified })
}

fn decoded(text: &str) -> Option<String> {
    String::from_utf8(STANDARD.decode(text).ok()?).ok()
}

fn object(record: &Record) -> Result<Map<String, Value>, Status> {
    serde_json::from_slice(&record.value).map_err(|error| unreadable(record, &error))
}

fn unreadable(record: &Record, why: &impl std::fmt::Display) -> Status {
    Status::internal(format!("cannot decode {}: {why}", record.key))
}
