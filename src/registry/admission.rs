//! Admission: what every write passes between decoding and the store. Each plugin is a row that says which writes it is asked
//! about; handlers know none of them.
//!
//! A write is admitted in two phases. First each plugin may change the object, or refuse it. Then the object is validated by its
//! type's rules, and at last each plugin judges what came of it all, and says what must still be true when it is committed.

mod allocation;
mod approval;
mod cluster_settings;
mod default_class;
mod escalation;
mod failure_policy;
mod lifecycle;
mod limit_range;
mod node_restriction;
mod own_objects;
mod priority;
mod resource_quota;
mod runtime_class;
mod service_account;
mod storage;
mod toleration;

use std::sync::Arc;

use async_trait::async_trait;
use serde_json::Value;

pub use allocation::ServiceAddresses;
pub use approval::CertificateApproval;
pub use default_class::DefaultClass;
pub use escalation::Escalation;
pub use failure_policy::ApplyFailurePolicy;
pub use lifecycle::NamespaceLifecycle;
pub use limit_range::{ClaimLimitRanger, LimitRanger};
pub use node_restriction::NodeRestriction;
pub use own_objects::{OwnObjects, TOKEN_KEYS};
pub use priority::Priority;
pub use resource_quota::ResourceQuota;
pub use runtime_class::RuntimeClass;
pub use service_account::ServiceAccount;
pub use storage::{ClaimResize, StorageProtection};
pub use toleration::DefaultToleration;

use super::identity::Identity;
use super::{parse, store_failure};
use shoal_kube::resource::{Resource, id};
use shoal_kube::status::Status;
use shoal_model::{ObjectKey, ResourceId, Scope};
use shoal_plan::cluster::failure_policy::FailurePolicy;
use shoal_store::{Op, Store};
use shoal_view::ObjectCache;
use shoal_world::entropy::Entropy;

/// What is being done to an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// It comes to be.
    Create,
    /// It changes.
    Update,
    /// It goes, now.
    Delete,
}

/// A write, as admission sees it.
pub struct Attempt<'a> {
    /// Who asks.
    pub identity: &'a Identity,
    /// What for.
    pub operation: Operation,
    /// Of which resource.
    pub resource: &'a Resource,
    /// Of which subresource; `None` for the object itself.
    pub subresource: Option<&'a str>,
    /// Empty for cluster-scoped objects.
    pub namespace: &'a str,
    /// The version before, where there is one.
    pub old: Option<&'a Value>,
    /// Reads of what exists now.
    pub store: &'a Store,
    /// Randomness for choices among equals.
    pub entropy: &'a dyn Entropy,
}

/// Which writes a plugin is asked about.
#[derive(Debug, Clone, Copy)]
pub struct Matcher {
    /// What is done to the object.
    pub operations: &'static [Operation],
    /// Its resource, without the subresources; empty for all of them, with their subresources.
    pub resources: &'static [ResourceId],
}

impl Matcher {
    /// Every write.
    pub const ALL: Self =
        Self { operations: &[Operation::Create, Operation::Update, Operation::Delete], resources: &[] };

    /// Pods that come to be.
    pub const NEW_PODS: Self = Self { operations: &[Operation::Create], resources: &[id::PODS] };

    fn covers(&self, attempt: &Attempt<'_>) -> bool {
        // What goes is the object, through whatever subresource it was let go.
        let whole = attempt.subresource.is_none() || attempt.operation == Operation::Delete;
        let named = || whole && self.resources.contains(&attempt.resource.id);
        self.operations.contains(&attempt.operation) && (self.resources.is_empty() || named())
    }
}

/// One plugin of admission.
#[async_trait]
pub trait Admission: Send + Sync + 'static {
    /// Its name, as Kubernetes calls it where there is one.
    fn name(&self) -> &'static str;

    /// Which writes it is asked about.
    fn matcher(&self) -> Matcher;

    /// Whether others decide what it does to the object. Where it changes something, the plugins before it are asked once more.
    fn is_external(&self) -> bool {
        false
    }

    /// Whether it gives the object something that another one may be given meanwhile: then it chooses anew from what was asked.
    fn chooses(&self) -> bool {
        false
    }

    /// Lets the write pass, perhaps changed, or not. What it does to its own result must change nothing.
    async fn admit(&self, _attempt: &Attempt<'_>, _object: &mut Value) -> Result<(), Status> {
        Ok(())
    }

    /// Judges the object as it will be written. What is returned is committed in the same transaction, so that what was true
    /// when it was looked at is still true when the write is made.
    async fn validate(&self, _attempt: &Attempt<'_>, _object: &Value) -> Result<Vec<Op>, Status> {
        Ok(Vec::new())
    }
}

/// The objects that others are judged by. One that nobody can read counts for nothing, or it would keep all others out.
pub fn readable(
    store: &Store,
    resource: ResourceId,
    namespace: Option<&str>,
) -> Result<Vec<(ObjectKey, Value)>, Status> {
    Ok(each_readable(store, resource, namespace)?.collect())
}

/// The same, of which each is parsed when it is asked for.
fn each_readable(
    store: &Store,
    resource: ResourceId,
    namespace: Option<&str>,
) -> Result<impl Iterator<Item = (ObjectKey, Value)> + use<>, Status> {
    let page = store.list(&Scope::resource(resource, namespace), None, None, 0);
    let records = page.map_err(|error| store_failure(&error))?.records;
    Ok(records.into_iter().filter_map(|record| Some((record.key.clone(), parse(&record.value).ok()?))))
}

/// Plugins, in the order in which they are asked.
pub struct AdmissionChain(pub Vec<Box<dyn Admission>>);

impl AdmissionChain {
    /// The first phase: `object` becomes what the plugins make of it.
    ///
    /// # Errors
    /// That of the first plugin that refuses the write.
    pub async fn admit(&self, attempt: &Attempt<'_>, object: &mut Value) -> Result<(), Status> {
        let mut changed_by = None;
        for (at, plugin) in self.asked(attempt).enumerate() {
            let before = plugin.is_external().then(|| object.clone());
            plugin.admit(attempt, object).await?;
            if before.is_some_and(|before| before != *object) {
                changed_by = Some(at);
            }
        }
        for plugin in self.asked(attempt).take(changed_by.unwrap_or(0)) {
            plugin.admit(attempt, object).await?;
        }
        Ok(())
    }

    /// The second phase; gives what is to be committed with the write.
    ///
    /// # Errors
    /// That of the first plugin that refuses the write.
    pub async fn validate(&self, attempt: &Attempt<'_>, object: &Value) -> Result<Vec<Op>, Status> {
        let mut ops = Vec::new();
        for plugin in self.asked(attempt) {
            ops.extend(plugin.validate(attempt, object).await?);
        }
        Ok(ops)
    }

    /// Whether a write that lost a race has to begin from what was asked, see [`Admission::chooses`].
    pub fn chooses(&self, attempt: &Attempt<'_>) -> bool {
        self.asked(attempt).any(Admission::chooses)
    }

    fn asked<'c>(&'c self, attempt: &Attempt<'_>) -> impl Iterator<Item = &'c dyn Admission> {
        self.0.iter().map(|plugin| &**plugin).filter(|plugin| plugin.matcher().covers(attempt))
    }
}

/// The plugins that every cluster has.
pub fn standard(
    addresses: ServiceAddresses,
    failure_policy: impl Into<FailurePolicy>,
    objects: Arc<ObjectCache>,
) -> AdmissionChain {
    AdmissionChain(vec![
        Box::new(NodeRestriction),
        Box::new(OwnObjects),
        Box::new(cluster_settings::ProtectSettings { objects: Arc::clone(&objects) }),
        Box::new(NamespaceLifecycle),
        Box::new(ServiceAccount),
        Box::new(Priority),
        Box::new(failure_policy::LiveFailurePolicy { initial: failure_policy.into(), objects: Arc::clone(&objects) }),
        Box::new(RuntimeClass),
        Box::new(DefaultClass::INGRESS),
        Box::new(DefaultClass::STORAGE),
        Box::new(StorageProtection),
        Box::new(ClaimResize),
        Box::new(LimitRanger),
        Box::new(ClaimLimitRanger),
        Box::new(addresses),
        Box::new(CertificateApproval { objects: Arc::clone(&objects) }),
        Box::new(Escalation { objects }),
        Box::new(ResourceQuota),
    ])
}
