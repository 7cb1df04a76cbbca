//! `shoal apply`: creates or updates objects from manifests with server-side apply.

mod definition;
mod readiness;
pub mod wait;

use std::process::ExitCode;

use http::Method;
use serde_json::Value;

use super::arguments::ApplyFlags;
use super::arguments::objects::DryRunMode;
use super::client::manifest::{self, Manifest};
use super::client::resources::{self, Resource, text};
use super::client::{self, Session};
use super::failure::Failure;

/// Who manages the fields that manifests have.
const MANAGER: &str = "shoal";
const APPLY: &str = "application/apply-patch+yaml";

/// Applies manifests.
pub fn run(flags: &ApplyFlags) -> Result<ExitCode, Failure> {
    client::run(async {
        let manifests = manifest::read(&flags.files, &flags.manifests).await?;
        let session = Session::open(&flags.client).await?;
        let served = resources::discover_all_versions(&session).await?;
        let mut applier = Applier { session: &session, flags, served, applied: Vec::new(), unusable_crds: Vec::new() };
        let mut exit_code = ExitCode::SUCCESS;
        for (manifest, definition) in manifest::with_definitions(&manifests) {
            match applier.apply(manifest, definition).await {
                Ok(()) => {}
                Err(failure) if failure.message().starts_with(client::UNREACHABLE) => {
                    return Err(failure.context(&manifest.place));
                }
                // As with kubectl, a rejected object does not block the objects after it.
                Err(failure) => exit_code = failure.context(&manifest.place).report(),
            }
        }
        if flags.wait && flags.dry_run == DryRunMode::None && exit_code == ExitCode::SUCCESS {
            wait::until_ready(&session, &applier.applied, flags.timeout).await?;
        }
        Ok(exit_code)
    })
}

/// The state of one `shoal apply`.
struct Applier<'a> {
    session: &'a Session,
    flags: &'a ApplyFlags,
    served: Vec<Resource>,
    applied: Vec<ApplyTarget>,
    /// Definitions that were rejected or did not become established. Their objects do not wait for them.
    unusable_crds: Vec<&'a Manifest>,
}

/// The object that a manifest means.
pub struct ApplyTarget {
    /// Its resource.
    pub resource: Resource,
    /// Its path.
    pub path: String,
    /// The manifest's namespace, or the session's.
    pub namespace: String,
    /// Its name.
    pub name: String,
}

impl<'a> Applier<'a> {
    async fn apply(&mut self, manifest: &'a Manifest, definition: Option<&'a Manifest>) -> Result<(), Failure> {
        if let Some(definition) = definition.filter(|definition| !self.unusable_crds.contains(definition))
            && resources::of_object(&self.served, &manifest.object).is_none()
        {
            if self.flags.dry_run != DryRunMode::None {
                // The definition was not stored, so the server cannot validate its objects.
                let kind = text(&manifest.object, "/kind").to_lowercase();
                let group = text(&definition.object, "/spec/group");
                println!("{kind}.{group}/{} created (dry run)", text(&manifest.object, "/metadata/name"));
                return Ok(());
            }
            let timeout = self.flags.timeout;
            let served = definition::until_served(self.session, definition, &manifest.object, timeout).await;
            self.served = served.inspect_err(|_| self.unusable_crds.push(definition))?;
        }
        let target = ApplyTarget::of(self.session, &self.served, &manifest.object)?;
        if target.resource.namespaced {
            manifest.warn_of_other_namespace(&self.flags.client);
        }
        let outcome = self.send(&target, &manifest.object).await;
        let done = outcome.inspect_err(|_| self.unusable_crds.extend(manifest.is_crd().then_some(manifest)))?;
        println!("{} {done}", target.resource.qualified(&target.name));
        self.applied.push(target);
        Ok(())
    }

    /// Applies the object or makes a dry run, and describes the result in kubectl's words.
    async fn send(&self, target: &ApplyTarget, object: &Value) -> Result<String, Failure> {
        let query = format!("force={}", self.flags.force_conflicts);
        match self.flags.dry_run {
            DryRunMode::None => Ok(target.apply(self.session, object, &query).await?.0.to_owned()),
            DryRunMode::Server if !self.is_in_unstored_namespace(target).await? => {
                let (done, _) = target.apply(self.session, object, &format!("{query}&dryRun=All")).await?;
                Ok(format!("{done} (server dry run)"))
            }
            DryRunMode::Server | DryRunMode::Client => {
                let exists = self.session.find(&target.path).await?.is_some();
                Ok(format!("{} (dry run)", if exists { "configured" } else { "created" }))
            }
        }
    }

    /// Whether the object's Namespace exists only in this dry run. The server would reject the object.
    async fn is_in_unstored_namespace(&self, target: &ApplyTarget) -> Result<bool, Failure> {
        let is_its_namespace =
            |other: &&ApplyTarget| other.resource.kind == "Namespace" && other.name == target.namespace;
        match self.applied.iter().find(is_its_namespace).filter(|_| target.resource.namespaced) {
            Some(namespace) => Ok(self.session.find(&namespace.path).await?.is_none()),
            None => Ok(false),
        }
    }
}

impl ApplyTarget {
    /// Finds it among what the server serves.
    pub fn of(session: &Session, served: &[Resource], object: &Value) -> Result<Self, Failure> {
        let resource =
            resources::of_object(served, object).cloned().ok_or_else(|| resources::not_served(served, object))?;
        let name = text(object, "/metadata/name");
        let namespace = Some(text(object, "/metadata/namespace")).filter(|name| !name.is_empty());
        let namespace = namespace.unwrap_or_else(|| session.namespace.clone());
        if name.is_empty() {
            return Err(Failure::new("metadata.name is missing; apply requires a name"));
        }
        Ok(Self { path: resource.path(Some(&namespace), Some(&name)), resource, namespace, name })
    }

    /// Applies a manifest with these query parameters; gives what that did, in a word, and the object afterwards.
    pub async fn apply(
        &self,
        session: &Session,
        object: &Value,
        query: &str,
    ) -> Result<(&'static str, Value), Failure> {
        let before = session.find(&self.path).await?;
        let url = format!("{}?fieldManager={MANAGER}&{query}", self.path);
        // A manifest that was exported from a cluster names that cluster's version and managers.
        let mut config = without(object.clone(), &["managedFields", "resourceVersion", "uid"]);
        if !self.resource.namespaced {
            // Charts often set a namespace on cluster-scoped objects, and kubectl ignores it.
            config = without(config, &["namespace"]);
        }
        let after = session.write(Method::PATCH, &url, APPLY, &config).await.map_err(with_advice)?;
        let done = match before.map(|before| desired(before) == desired(after.clone())) {
            None => "created",
            Some(true) => "unchanged",
            Some(false) => "configured",
        };
        Ok((done, after))
    }
}

fn with_advice(failure: Failure) -> Failure {
    if !failure.message().contains("Apply failed with") {
        return failure;
    }
    let advice = "remove these fields from the manifest, or take ownership of them with --force-conflicts";
    Failure::new(format!("{}\n{advice}", failure.message()))
}

/// An object without what changes when its status is written.
fn desired(mut object: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.remove("status");
    }
    without(object, &["managedFields", "resourceVersion"])
}

fn without(mut object: Value, metadata: &[&str]) -> Value {
    if let Some(fields) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        fields.retain(|name, _| !metadata.contains(&name.as_str()));
    }
    object
}
