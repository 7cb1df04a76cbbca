//! `shoal compose up`: validates, builds, applies in dependency order, waits, and prunes.
//!
//! Each step is decided from the live objects, so the next run completes an interrupted run.

use std::collections::BTreeSet;
use std::time::Duration;

use http::Method;
use serde_json::{Value, json};

use super::deployed::{CLAIM, DeployedProject, is_among, is_workload, reference, service_of};
use super::flags::{ComposeFlags, ComposeUpFlags};
use super::{builder, crashes, local, status};
use crate::apply::wait;
use crate::client::{JSON, Session, escape, warnings};
use crate::failure::Failure;
use crate::image::manage::lacks_pushed_images;
use crate::system;
use crate::workloads::{MERGE_PATCH, RESTARTED_AT};
use shoal_compose::project::Project;
use shoal_compose::translate::{DIGEST_ANNOTATION, object_name, translate};
use shoal_document::pointer::{at, list, set, text};
use shoal_model::Quantity;

const CLAIM_SIZE: &str = "/spec/resources/requests/storage";

/// The services that a run may change, by their [`object_name`].
struct ServiceScope {
    selected: BTreeSet<String>,
    /// All services of the file, also those of disabled profiles. Any other service is an orphan.
    defined: BTreeSet<String>,
    remove_orphans: bool,
}

pub async fn run(flags: &ComposeFlags, options: &ComposeUpFlags) -> Result<(), Failure> {
    let project = local::load(flags, &options.services)?;
    // Docker Compose only warns. On a cluster, a forgotten .env would roll out empty passwords.
    if let Some(unset) = project.unset_variables.first() {
        return Err(Failure::new(format!("nothing was changed: {unset}")));
    }
    let services = select_services(&project, &options.services, options.no_deps);
    if services.is_empty() {
        return Err(Failure::new("the project has no enabled service; name a service, or pass --profile"));
    }
    let scope = ServiceScope::new(&project, &services, options.remove_orphans);
    let deployed = DeployedProject::open(&flags.client, &project.name).await?;
    check_release(&deployed).await?;
    ensure_namespace(&deployed.session, options.create_namespace).await?;
    let live = deployed.list_objects(&[]).await?;

    let mut facts = local::read_facts(&project, &deployed.session.namespace);
    facts.claims.extend(deployed.claim_names().await?);
    facts.images = builder::previous_images(&project, &facts.namespace, &live);
    let translation = translate(&project, &facts);
    local::print_warnings(&translation.warnings);
    for object in local::into_objects(translation)?.iter().filter(|object| scope.includes(object)) {
        let context = format!("nothing was changed: cannot apply {}", reference(object));
        if let Some(orphan) = scope.find_predecessor(&live, object).map(reference) {
            let cause = "is no longer in the Compose file, but still uses the same volume; see --remove-orphans";
            return Err(Failure::new(format!("{context}: {orphan} {cause}")));
        }
        validate(&deployed, object).await.map_err(|failure| failure.context(&context))?;
    }
    if !options.no_build {
        let engine = options.engine.as_deref();
        facts
            .images
            .extend(builder::build_and_push(&flags.client, &deployed.session, &project, &services, engine).await?);
    }
    let mut objects = local::into_objects(translate(&project, &facts))?;
    objects.retain(|object| scope.includes(object));

    warn_of_missing_volumes(&objects, &live);
    for orphan in live.iter().filter(|object| is_workload(object) && scope.is_orphan(object) && !scope.remove_orphans) {
        warnings::print(&format!("{} is no longer in the Compose file; see --remove-orphans", reference(orphan)));
    }
    // An obsolete object can hold a port or a volume that its successor needs. Old pods use the rest until they stop.
    let (blocking, rest): (Vec<_>, Vec<_>) = scope
        .find_obsolete(&live, &objects)
        .into_iter()
        .partition(|object| is_workload(object) || matches!(text(object, "/kind"), "Service" | "Ingress"));
    deployed.delete(&blocking, options.wait_timeout).await?;
    let selector = deployed.selector(&services);
    tokio::select! {
        outcome = roll_out(&deployed, &objects, &selector, options) => outcome?,
        () = crashes::report(&deployed, &selector) => {}
    }
    deployed.delete(&rest, options.wait_timeout).await?;
    println!("Project {} is ready in namespace {}.", project.name, facts.namespace);
    status::print_addresses(&deployed, &services).await
}

impl ServiceScope {
    fn new(project: &Project, services: &[String], remove_orphans: bool) -> Self {
        let enabled = local::entries(&project.model, "/services").map(|(name, _)| name);
        let mut scope = Self { selected: BTreeSet::new(), defined: BTreeSet::new(), remove_orphans };
        scope.selected.extend(services.iter().map(|name| object_name(name)));
        scope.defined.extend(enabled.chain(&project.disabled_services).map(|name| object_name(name)));
        scope
    }

    /// The live objects to delete. A volume is never among them.
    fn find_obsolete<'a>(&self, live: &'a [Value], desired: &[Value]) -> Vec<&'a Value> {
        let may_change = |object: &Value| self.includes(object) || (self.remove_orphans && self.is_orphan(object));
        // A service outside of the scope may still use a shared object.
        let is_whole_project = live.iter().all(may_change);
        live.iter()
            .filter(|object| text(object, "/kind") != CLAIM && !is_among(object, desired))
            .filter(|object| if service_of(object).is_some() { may_change(object) } else { is_whole_project })
            .collect()
    }

    /// An orphan that would share a volume with a new workload. A renamed database would run twice on the same files.
    fn find_predecessor<'a>(&self, live: &'a [Value], desired: &Value) -> Option<&'a Value> {
        if self.remove_orphans || is_among(desired, live) {
            return None;
        }
        let volumes = "/spec/template/spec/volumes";
        let is_shared =
            |volume: &Value| !at(volume, "/persistentVolumeClaim").is_null() && list(desired, volumes).contains(volume);
        let mut orphans = live.iter().filter(|object| text(object, "/kind") == "Deployment" && self.is_orphan(object));
        orphans.find(|orphan| list(orphan, volumes).iter().any(is_shared))
    }

    fn includes(&self, object: &Value) -> bool {
        service_of(object).is_none_or(|service| self.selected.contains(service))
    }

    fn is_orphan(&self, object: &Value) -> bool {
        service_of(object).is_some_and(|service| !self.defined.contains(service))
    }
}

/// The named services and their enabled dependencies, or all enabled services if none is named.
fn select_services(project: &Project, named: &[String], no_deps: bool) -> Vec<String> {
    let mut selected = BTreeSet::new();
    let mut pending: Vec<&String> = named.iter().collect();
    while let Some(name) = pending.pop() {
        if selected.insert(name) && !no_deps {
            pending.extend(local::entries(local::service(project, name), "/depends_on").map(|(name, _)| name));
        }
    }
    let enabled = local::entries(&project.model, "/services").map(|(name, _)| name);
    enabled.filter(|name| named.is_empty() || selected.contains(name)).cloned().collect()
}

/// A node from before pushed images would accept the project's annotations and ignore them.
async fn check_release(deployed: &DeployedProject) -> Result<(), Failure> {
    if lacks_pushed_images(&deployed.session).await {
        return Err(Failure::new("this cluster's release cannot run Compose projects; upgrade the cluster"));
    }
    Ok(())
}

/// Only the node knows whether an image declares a `VOLUME`, so each new service without any storage is named once.
fn warn_of_missing_volumes(objects: &[Value], live: &[Value]) {
    let is_storage = |volume: &Value| volume.get("configMap").or(volume.get("secret")).is_none();
    let names: Vec<_> = objects
        .iter()
        .filter(|object| text(object, "/kind") == "Deployment" && !is_among(object, live))
        .filter(|object| !list(object, "/spec/template/spec/volumes").iter().any(is_storage))
        .filter_map(service_of)
        .collect();
    if !names.is_empty() {
        let loss = "services without a volume lose their files at each restart, also those in an image's VOLUME";
        warnings::print(&format!("{loss}: {}", names.join(", ")));
    }
}

/// Checks ownership, permissions, validation and admission by a dry run.
async fn validate(deployed: &DeployedProject, object: &Value) -> Result<(), Failure> {
    let target = deployed.target(object)?;
    let live = deployed.find_own(&target).await?;
    if !live.as_ref().is_some_and(|live| needs_replacement(live, object)) {
        let object = keep_size(object, live.as_ref());
        return target.apply(&deployed.session, &object, "force=true&dryRun=All").await.map(drop);
    }
    // Under its own name, the replacement would be rejected for changing an immutable field.
    let mut renamed = object.clone();
    if let Some(metadata) = renamed.get_mut("metadata") {
        set(metadata, "name", "");
        set(metadata, "generateName", format!("{}-", target.name));
    }
    let path = format!("{}?dryRun=All", target.resource.path(Some(&target.namespace), None));
    match deployed.session.write(Method::POST, &path, JSON, &renamed).await {
        // The live object still counts against the quota, but is deleted first.
        Err(failure) if failure.message().contains("exceeded quota") => Ok(()),
        outcome => outcome.map(drop),
    }
}

/// Creates a missing namespace only on request: a mistyped name would start a second copy with empty volumes.
async fn ensure_namespace(session: &Session, may_create: bool) -> Result<(), Failure> {
    let name = &session.namespace;
    let path = format!("/api/v1/namespaces/{}", escape(name));
    // A new cluster is about to create `default`. If the user may not read the namespace, the dry run checks it.
    if name == "default" || !matches!(session.find(&path).await, Ok(None)) {
        return Ok(());
    }
    if !may_create {
        return Err(Failure::new(format!("namespace {name} does not exist; to create it, pass --create-namespace")));
    }
    let namespace = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": name } });
    session.write(Method::POST, "/api/v1/namespaces", JSON, &namespace).await?;
    println!("namespace/{name} created");
    Ok(())
}

/// Applies each workload after its dependencies are ready. `shoal.dev/after` alone would not order an update.
async fn roll_out(
    deployed: &DeployedProject,
    objects: &[Value],
    selector: &str,
    options: &ComposeUpFlags,
) -> Result<(), Failure> {
    let timeout = options.wait_timeout;
    let (independent, dependent): (Vec<_>, Vec<_>) = objects.iter().partition(|object| after(object).is_empty());
    let mut started: Vec<Value> = Vec::new();
    for object in independent.into_iter().chain(dependent) {
        let name = reference(object);
        // An entry with the suffix `:started` matches nothing, and needs no wait.
        let is_awaited = |other: &&Value| after(object).split(',').any(|entry| entry == reference(other));
        let awaited: Vec<_> = started.iter().filter(is_awaited).cloned().collect();
        let waited = wait_until_ready(deployed, &awaited, timeout).await;
        waited.map_err(|failure| failure.context(&format!("stopped before {name}")))?;
        let is_named = options.services.iter().any(|named| service_of(object) == Some(object_name(named).as_str()));
        let recreate = options.force_recreate && is_workload(object) && (is_named || options.services.is_empty());
        let result = apply(deployed, object, recreate, timeout).await;
        let applied = result.map_err(|failure| failure.context(&format!("failed to apply {name}")))?;
        if is_workload(object) {
            started.push(applied);
        }
    }
    wait_until_ready(deployed, &started, timeout).await?;
    crashes::wait_until_stable(deployed, selector, timeout).await
}

/// Returns the stored object.
async fn apply(
    deployed: &DeployedProject,
    object: &Value,
    recreate: bool,
    timeout: Duration,
) -> Result<Value, Failure> {
    let target = deployed.target(object)?;
    // The owner is checked again, because a build can take minutes.
    let live = deployed.find_own(&target).await?;
    let is_job = target.resource.kind == "Job";
    if let Some(live) = live.as_ref().filter(|live| (recreate && is_job) || needs_replacement(live, object)) {
        deployed.delete(&[live], timeout).await?;
    }
    let (mut outcome, applied) =
        target.apply(&deployed.session, &keep_size(object, live.as_ref()), "force=true").await?;
    if recreate && !is_job && live.is_some_and(|live| at(&live, "/spec/template") == at(&applied, "/spec/template")) {
        let annotations = json!({ RESTARTED_AT: system::now().rfc3339_micro() });
        let patch = json!({ "spec": { "template": { "metadata": { "annotations": annotations } } } });
        deployed.session.write(Method::PATCH, &target.path, MERGE_PATCH, &patch).await?;
        outcome = "restarted";
    }
    println!("{} {outcome}", target.resource.qualified(&target.name));
    Ok(applied)
}

/// `workloads` are the objects as the server stored them.
async fn wait_until_ready(deployed: &DeployedProject, workloads: &[Value], timeout: Duration) -> Result<(), Failure> {
    let targets = workloads.iter().map(|workload| deployed.target(workload)).collect::<Result<Vec<_>, _>>()?;
    wait::until_ready(&deployed.session, &targets, timeout).await?;
    for (target, applied) in targets.iter().zip(workloads) {
        let name = reference(applied);
        let live = deployed.session.get(&target.path, JSON).await?;
        if at(&live, "/spec/template/spec") != at(applied, "/spec/template/spec") {
            return Err(Failure::new(format!("{name} was rolled back or changed; see `shoal describe {name}`")));
        }
        // `until_ready` only warns of a Job that is still running.
        if target.resource.kind == "Job" && !has_condition(&live, "Complete") {
            return Err(Failure::new(format!(
                "{name} has not completed; run `shoal compose up` again to keep waiting"
            )));
        }
    }
    Ok(())
}

/// A PersistentVolumeClaim cannot shrink, so it keeps the size to which the user has expanded it.
fn keep_size(desired: &Value, live: Option<&Value>) -> Value {
    let size = |claim: &Value| Quantity::parse(text(claim, CLAIM_SIZE));
    let mut object = desired.clone();
    if let Some(live) = live.filter(|live| size(live) > size(desired))
        && let Some(field) = object.pointer_mut(CLAIM_SIZE)
    {
        field.clone_from(at(live, CLAIM_SIZE));
    }
    object
}

/// Whether the live object must be gone before the desired object is applied.
fn needs_replacement(live: &Value, desired: &Value) -> bool {
    let digest = |job: &Value| at(job, "/metadata/annotations").get(DIGEST_ANNOTATION).cloned();
    let is_headless = |service: &Value| text(service, "/spec/clusterIP") == "None";
    match text(desired, "/kind") {
        _ if !at(live, "/metadata/deletionTimestamp").is_null() => true,
        "Job" => {
            digest(live) != digest(desired) || has_condition(live, "Failed") || has_condition(live, "FailureTarget")
        }
        "Service" => is_headless(live) != is_headless(desired),
        _ => false,
    }
}

fn has_condition(job: &Value, name: &str) -> bool {
    let conditions = list(job, "/status/conditions");
    conditions.iter().any(|condition| text(condition, "/type") == name && text(condition, "/status") == "True")
}

fn after(object: &Value) -> &str {
    at(object, "/metadata/annotations").get("shoal.dev/after").and_then(Value::as_str).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_compose::load::load_text;
    use shoal_compose::translate::SERVICE_LABEL;

    const FILE: &str = "services:
  web: {image: a, depends_on: [db]}
  db: {image: a}
  debug: {image: a, profiles: [debug]}
";

    #[test]
    fn compose_prunes_only_within_the_selected_services() {
        let project = load_text(FILE, &std::env::temp_dir().join("shop")).unwrap();
        let object = |kind: &str, name: &str, service: Option<&str>| json!({ "kind": kind, "metadata": { "name": name, "labels": { SERVICE_LABEL: service } } });
        let desired = [object("Deployment", "web", Some("web"))];
        for (jobs, named, no_deps, remove_orphans, expected) in [
            ("web db", "", false, false, "secret/shared job/web job/db"),
            ("web db", "web", false, false, "secret/shared job/web job/db"),
            ("web db", "web", true, true, "job/web"),
            ("web db", "db", false, false, "job/db"),
            ("orphan", "", false, false, ""),
            ("orphan", "", false, true, "secret/shared job/orphan"),
            ("orphan debug", "", false, true, "job/orphan"),
        ] {
            let mut live = vec![desired[0].clone(), object(CLAIM, "data", None), object("Secret", "shared", None)];
            live.extend(jobs.split(' ').map(|name| object("Job", name, Some(name))));
            let named: Vec<_> = named.split_whitespace().map(str::to_owned).collect();
            let scope = ServiceScope::new(&project, &select_services(&project, &named, no_deps), remove_orphans);
            let obsolete: Vec<_> = scope.find_obsolete(&live, &desired).into_iter().map(reference).collect();
            assert_eq!(obsolete.join(" "), expected, "{jobs}, {named:?}");
        }
    }

    #[test]
    fn compose_finds_the_orphan_on_the_volume_of_a_renamed_service() {
        let load = |name: &str| {
            let file =
                json!({ "services": { name: { "image": "a", "volumes": ["data:/x"] } }, "volumes": { "data": {} } });
            load_text(&format!("{file:#}"), &std::env::temp_dir().join("shop")).unwrap()
        };
        let objects = |name: &str| translate(&load(name), &Default::default()).objects;
        for (old, remove_orphans, expected) in [("sql", false, true), ("sql", true, false), ("db", false, false)] {
            let scope = ServiceScope::new(&load("db"), &[], remove_orphans);
            assert_eq!(scope.find_predecessor(&objects(old), objects("db").last().unwrap()).is_some(), expected);
        }
    }

    #[test]
    fn compose_grows_a_volume_but_never_shrinks_it() {
        let claim = |size: &str| json!({ "spec": { "resources": { "requests": { "storage": size } } } });
        assert_eq!(keep_size(&claim("2Gi"), Some(&claim("10Gi"))), claim("10Gi"));
        assert_eq!(keep_size(&claim("2Gi"), Some(&claim("900Mi"))), claim("2Gi"));
    }

    #[test]
    fn compose_replaces_only_changed_or_failed_jobs() {
        let job = |digest: &str, condition: &str| {
            let status = json!({ "conditions": [{ "type": condition, "status": "True" }] });
            json!({ "kind": "Job", "metadata": { "annotations": { DIGEST_ANNOTATION: digest } }, "status": status })
        };
        for (digest, condition, expected) in [("a", "Complete", false), ("b", "Complete", true), ("a", "Failed", true)]
        {
            assert_eq!(needs_replacement(&job(digest, condition), &job("a", "")), expected, "{digest} {condition}");
        }
    }
}
