//! Namespaces: the four that always exist, and the emptying of those that are deleted.
//!
//! The API server deletes the objects of aggregated APIs, and reports its progress as a [`NamespaceSweep`].

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Namespace;
use rand::Rng;
use serde_json::{Value, json};

use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, Timestamp};
use shoal_plan::aggregation::{self, NAMESPACE_CONTROLLER, NamespaceSweep};
use shoal_plan::cluster::defaults;
use shoal_plan::write::Condition;
use shoal_plan::{Command, Controller, Follows, Plan, Snapshot, write};

/// Namespaces that exist from the first start.
pub const SYSTEM: [&str; 4] = ["default", "kube-node-lease", "kube-public", "kube-system"];
/// The entry of `spec.finalizers` that stands for the emptying done here.
const FINALIZER: &str = "kubernetes";

/// Makes and empties namespaces.
#[derive(Debug, Default)]
pub struct Namespaces;

impl Controller for Namespaces {
    fn name(&self) -> &'static str {
        NAMESPACE_CONTROLLER
    }

    fn follows(&self) -> Follows {
        Follows::Everything
    }

    fn initial(&self) -> Vec<ObjectKey> {
        SYSTEM.iter().map(|name| key(name)).collect()
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        if object.key.is(id::NAMESPACES) {
            return vec![object.key.clone()];
        }
        if object.key.is(id::API_SERVICES) {
            let terminating = snapshot.list(id::NAMESPACES, None).filter(|namespace| namespace.is_terminating());
            return terminating.map(|namespace| namespace.key.clone()).collect();
        }
        let home = key(&object.key.namespace);
        let emptying = snapshot.get(&home).is_some_and(|namespace| namespace.is_terminating());
        emptying.then_some(home).into_iter().collect()
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let commands = match snapshot.get(key) {
            None if SYSTEM.contains(&&*key.name) => vec![create(&key.name)],
            // These cannot be deleted, so nobody else can mend them.
            Some(broken) if SYSTEM.contains(&&*key.name) && broken.value().is_err() => {
                vec![write::replace(broken, None, body(&key.name))]
            }
            Some(namespace) if namespace.is_terminating() => empty(namespace, snapshot, now)?,
            _ => Vec::new(),
        };
        Ok(Plan { commands, again_after: None })
    }

    fn refused(
        &self,
        key: &ObjectKey,
        command: &Command,
        message: &str,
        snapshot: &Snapshot,
        now: Timestamp,
    ) -> Result<Vec<Command>, DecodeError> {
        let (Some(namespace), Command::Delete { .. }) = (snapshot.get(key), command) else { return Ok(Vec::new()) };
        let sweep = aggregation::sweep_of(namespace, snapshot).unwrap_or_default();
        let mut all = conditions(snapshot.in_namespace(&key.name).map(|object| &**object), &sweep);
        for one in all.iter_mut().filter(|one| one.0 == "NamespaceDeletionContentFailure") {
            *one = (one.0, true, "ContentDeletionFailed", format!("Failed to delete all resource types: {message}"));
        }
        Ok(report(namespace, &all, now)?.into_iter().collect())
    }
}

fn key(name: &str) -> ObjectKey {
    ObjectKey::new(id::NAMESPACES, "", name)
}

fn create(name: &str) -> Command {
    Command::Create { resource: id::NAMESPACES, namespace: String::new(), body: body(name) }
}

fn body(name: &str) -> Value {
    let mut body = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": name } });
    if name == defaults::NAMESPACE {
        write::set_at(&mut body, &["metadata", "labels"], defaults::initial_labels());
    }
    body
}

/// Deletes what is left, and gives the name free where nothing is. Pods go first: policies, secrets and accounts are there for as long
/// as they run.
fn empty(namespace: &Object, snapshot: &Snapshot, now: Timestamp) -> Result<Vec<Command>, DecodeError> {
    let view = namespace.view::<Namespace>()?;
    let sweep = aggregation::sweep_of(namespace, snapshot);
    let is_pending = sweep.is_none();
    let sweep = sweep.unwrap_or_default();
    let held = view.spec.as_ref().and_then(|spec| spec.finalizers.as_ref());
    if !held.is_some_and(|finalizers| finalizers.iter().any(|one| one == FINALIZER)) {
        // Others hold it: whoever asks why it stays sees that its content is not the reason.
        let contents = snapshot.in_namespace(&namespace.key.name).map(|object| &**object);
        return Ok(report(namespace, &conditions(contents, &sweep), now)?.into_iter().collect());
    }
    let contents: Vec<_> = snapshot.in_namespace(&namespace.key.name).collect();
    if contents.is_empty() && is_pending {
        return Ok(Vec::new());
    }
    if contents.is_empty() && sweep.is_complete() {
        return Ok(vec![finalize(namespace)?]);
    }
    let pods: Vec<_> = contents.iter().copied().filter(|object| object.key.is(id::PODS)).collect();
    let mut commands = write::delete_all(if pods.is_empty() { contents.clone() } else { pods });
    if commands.is_empty() {
        let objects = contents.iter().map(|object| &***object);
        commands.extend(report(namespace, &conditions(objects, &sweep), now)?);
    }
    Ok(commands)
}

fn finalize(namespace: &Object) -> Result<Command, DecodeError> {
    let mut body = namespace.value()?;
    if let Some(finalizers) = body.pointer_mut("/spec/finalizers").and_then(Value::as_array_mut) {
        finalizers.retain(|one| one.as_str() != Some(FINALIZER));
    }
    Ok(write::replace(namespace, Some("finalize"), body))
}

fn conditions<'a>(contents: impl Iterator<Item = &'a Object>, sweep: &'a NamespaceSweep) -> Vec<Condition> {
    let mut kinds: BTreeMap<&str, usize> = sweep.remaining.iter().map(|(name, count)| (&**name, *count)).collect_tree();
    let mut finalizers: BTreeMap<&str, usize> =
        sweep.finalizers.iter().map(|(name, count)| (&**name, *count)).collect_tree();
    for object in contents {
        *kinds.entry(&object.key.resource).or_default() += 1;
        for finalizer in object.meta.finalizers.iter().flatten() {
            *finalizers.entry(finalizer).or_default() += 1;
        }
    }
    // Kubernetes writes the dot before the group also where that is empty.
    let dot = |kind: &str| if kind.contains('.') { "" } else { "." };
    let left: Vec<String> =
        kinds.iter().map(|(kind, count)| format!("{kind}{} has {count} resource instances", dot(kind))).collect();
    let held: Vec<String> =
        finalizers.iter().map(|(name, count)| format!("{name} in {count} resource instances")).collect();
    let remaining = if left.is_empty() {
        ("NamespaceContentRemaining", false, "ContentRemoved", "All content successfully removed".into())
    } else {
        let message = format!("Some resources are remaining: {}", left.join(", "));
        ("NamespaceContentRemaining", true, "SomeResourcesRemain", message)
    };
    let finalizing = if held.is_empty() {
        (
            "NamespaceFinalizersRemaining",
            false,
            "ContentHasNoFinalizers",
            "All content-preserving finalizers finished".into(),
        )
    } else {
        let message = format!("Some content in the namespace has finalizers remaining: {}", held.join(", "));
        ("NamespaceFinalizersRemaining", true, "SomeFinalizersRemain", message)
    };
    vec![
        discovery_condition(&sweep.undiscovered),
        (
            "NamespaceDeletionGroupVersionParsingFailure",
            false,
            "ParsedGroupVersions",
            "All legacy kube types successfully parsed".into(),
        ),
        deletion_condition(&sweep.failures),
        remaining,
        finalizing,
    ]
}

fn discovery_condition(undiscovered: &[String]) -> Condition {
    const TYPE: &str = "NamespaceDeletionDiscoveryFailure";
    if undiscovered.is_empty() {
        return (TYPE, false, "ResourcesDiscovered", "All resources successfully discovered".into());
    }
    let causes: Vec<_> = undiscovered.iter().map(|api| format!("{api}: stale GroupVersion discovery: {api}")).collect();
    let message = format!(
        "Discovery failed for some groups, {} failing: unable to retrieve the complete list of server APIs: {}",
        causes.len(),
        causes.join(", ")
    );
    (TYPE, true, "DiscoveryFailed", message)
}

fn deletion_condition(failures: &[String]) -> Condition {
    const TYPE: &str = "NamespaceDeletionContentFailure";
    if failures.is_empty() {
        let message = "All content successfully deleted, may be waiting on finalization";
        return (TYPE, false, "ContentDeleted", message.into());
    }
    let message = format!("Failed to delete all resource types, {} remaining: {}", failures.len(), failures.join(", "));
    (TYPE, true, "ContentDeletionFailed", message)
}

/// The status write, where a condition would say something new.
fn report(namespace: &Object, conditions: &[Condition], now: Timestamp) -> Result<Option<Command>, DecodeError> {
    let body = namespace.value()?;
    let current = shoal_kube::json::list(&body, "/status/conditions");
    let next: Vec<Value> = conditions.iter().map(|condition| write::condition(condition, current, now)).collect();
    if next.iter().all(|one| current.contains(one)) {
        return Ok(None);
    }
    Ok(Some(write::status_fields(namespace, json!({ "phase": "Terminating", "conditions": next }))))
}
