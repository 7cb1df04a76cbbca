//! `shoal apply`: makes the cluster say what manifests say, by server-side apply.

mod wait;

use std::process::ExitCode;
use std::time::Duration;

use http::Method;
use serde_json::Value;

use super::arguments::ApplyFlags;
use super::client::manifest::{self, Manifest};
use super::client::resources::{self, Resource, text};
use super::client::{self, Session};
use super::failure::Failure;

/// Who manages the fields that manifests have.
const MANAGER: &str = "shoal";
const APPLY: &str = "application/apply-patch+yaml";

/// Applies manifests.
pub fn run(flags: &ApplyFlags) -> Result<ExitCode, Failure> {
    let manifests = manifest::read(&flags.files)?;
    client::run(async {
        let session = Session::open(&flags.client).await?;
        let served = resources::discover(&session).await?;
        let mut applied = Vec::new();
        for manifest in &manifests {
            let outcome = apply(&session, &served, manifest, flags.force_conflicts).await;
            applied.push(outcome.map_err(|failure| failure.context(&manifest.place))?);
        }
        if flags.wait {
            wait::until_ready(&session, &applied, Duration::from_secs(flags.timeout)).await?;
        }
        Ok(ExitCode::SUCCESS)
    })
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

async fn apply(
    session: &Session,
    served: &[Resource],
    manifest: &Manifest,
    force: bool,
) -> Result<ApplyTarget, Failure> {
    let target = ApplyTarget::of(session, served, &manifest.object)?;
    let (done, _) = target.apply(session, &manifest.object, &format!("force={force}")).await?;
    println!("{} {done}", target.resource.qualified(&target.name));
    Ok(target)
}

impl ApplyTarget {
    /// Finds it among what the server serves.
    pub fn of(session: &Session, served: &[Resource], object: &Value) -> Result<Self, Failure> {
        let resource = resources::of_object(served, object).cloned().ok_or_else(|| {
            Failure::new(format!("the server has no {} in {}", text(object, "/kind"), text(object, "/apiVersion")))
        })?;
        let name = text(object, "/metadata/name");
        let namespace = Some(text(object, "/metadata/namespace")).filter(|name| !name.is_empty());
        let namespace = namespace.unwrap_or_else(|| session.namespace.clone());
        if name.is_empty() {
            return Err(Failure::new("metadata.name is missing; apply must know which object is meant"));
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
        let config = without(object.clone(), &["managedFields", "resourceVersion", "uid"]);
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
    let advice = "leave these fields out of the manifest, or take them over with --force-conflicts";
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
