//! `shoal delete`: removes objects, and waits until they are gone.

use std::process::ExitCode;
use std::time::Duration;

use http::Method;
use serde_json::{Value, json};

use super::arguments::{DeleteFlags, duration};
use super::client::resources::{self, NamedObjects, Resource, items, text};
use super::client::{self, JSON, Session, escape, manifest};
use super::failure::Failure;

/// How often is looked whether an object is gone.
const POLL: Duration = Duration::from_millis(100);

/// An object to remove.
pub struct Doomed {
    name: String,
    path: String,
    uid: String,
}

/// Removes objects.
pub fn run(flags: &DeleteFlags) -> Result<ExitCode, Failure> {
    client::run(async {
        let session = Session::open(&flags.client).await?;
        let has_manifests = !flags.files.is_empty() || flags.manifests.kustomize.is_some();
        let wanted = if has_manifests { in_manifests(&session, flags).await? } else { named(&session, flags).await? };
        let options = options("Background", flags.grace_period);
        let mut going = Vec::new();
        let mut missing = false;
        for (resource, namespace, name) in wanted {
            match remove(&session, &options, &resource, &namespace, &name).await? {
                Some(doomed) => going.push(doomed),
                None if flags.ignore_not_found => {}
                None => {
                    eprintln!("error: {} not found", resource.qualified(&name));
                    missing = true;
                }
            }
        }
        if flags.wait {
            wait(&session, &going, flags.timeout).await?;
        }
        Ok(if missing { ExitCode::FAILURE } else { ExitCode::SUCCESS })
    })
}

/// The resource, namespace and name of each object in the manifests.
async fn in_manifests(session: &Session, flags: &DeleteFlags) -> Result<Vec<(Resource, String, String)>, Failure> {
    let manifests = manifest::read(&flags.files, &flags.manifests).await?;
    let served = resources::discover_all_versions(session).await?;
    let mut found = Vec::new();
    // In reverse order, so that a namespace or a definition is deleted after its objects.
    for (manifest, definition) in manifest::with_definitions(&manifests).into_iter().rev() {
        let resource = match resources::of_object(&served, &manifest.object) {
            Some(resource) => resource.clone(),
            // The definition is gone, and its objects with it.
            None if definition.is_some() => continue,
            None => return Err(resources::not_served(&served, &manifest.object).context(&manifest.place)),
        };
        if resource.namespaced {
            manifest.warn_of_other_namespace(&flags.client);
        }
        let name = text(&manifest.object, "/metadata/name");
        if name.is_empty() {
            return Err(Failure::new(format!("{}: metadata.name is missing; delete needs it", manifest.place)));
        }
        let namespace = Some(text(&manifest.object, "/metadata/namespace")).filter(|name| !name.is_empty());
        found.push((resource, namespace.unwrap_or_else(|| session.namespace.clone()), name));
    }
    Ok(found)
}

/// The same for the objects that the command line names or selects.
async fn named(session: &Session, flags: &DeleteFlags) -> Result<Vec<(Resource, String, String)>, Failure> {
    let served = resources::discover(session).await?;
    let mut found = Vec::new();
    for NamedObjects { resource, mut names } in resources::resolve(&served, &flags.words)? {
        if names.is_empty() {
            names = listed(session, flags, &resource).await?;
        }
        found.extend(names.into_iter().map(|name| (resource.clone(), session.namespace.clone(), name)));
    }
    Ok(found)
}

async fn listed(session: &Session, flags: &DeleteFlags, resource: &Resource) -> Result<Vec<String>, Failure> {
    let mut path = resource.path(Some(&session.namespace), None);
    match &flags.selector {
        Some(selector) => path.push_str(&format!("?labelSelector={}", escape(selector))),
        None if flags.all => {}
        None => return Err(Failure::usage("no objects specified; name them, or use --selector or --all")),
    }
    let list = session.get(&path, JSON).await?;
    Ok(items(&list, "items").iter().map(|item| text(item, "/metadata/name")).collect())
}

/// `DeleteOptions` with a propagation policy.
pub fn options(propagation: &str, grace_period: Option<Duration>) -> Value {
    let mut options = json!({"apiVersion": "v1", "kind": "DeleteOptions", "propagationPolicy": propagation});
    if let (Some(grace), Some(options)) = (grace_period.map(duration::whole_seconds), options.as_object_mut()) {
        options.insert("gracePeriodSeconds".into(), Value::from(grace));
    }
    options
}

/// Deletes an object and prints its name. `None` if it does not exist.
pub async fn remove(
    session: &Session,
    options: &Value,
    resource: &Resource,
    namespace: &str,
    name: &str,
) -> Result<Option<Doomed>, Failure> {
    let path = resource.path(Some(namespace), Some(name));
    let Some(object) = session.find(&path).await? else { return Ok(None) };
    session.write(Method::DELETE, &path, JSON, options).await?;
    let name = resource.qualified(name);
    println!("{name} deleted");
    Ok(Some(Doomed { name, path, uid: text(&object, "/metadata/uid") }))
}

/// Waits until the deleted objects no longer exist.
pub async fn wait(session: &Session, going: &[Doomed], patience: Duration) -> Result<(), Failure> {
    let deadline = tokio::time::Instant::now() + patience;
    for doomed in going {
        while let Some(object) = session.find(&doomed.path).await? {
            if text(&object, "/metadata/uid") != doomed.uid {
                break;
            }
            if tokio::time::Instant::now() > deadline {
                return Err(Failure::new(format!(
                    "timed out after {} s waiting for the deletion of {}; check its finalizers, or raise --timeout",
                    patience.as_secs(),
                    doomed.name
                )));
            }
            tokio::time::sleep(POLL).await;
        }
    }
    Ok(())
}
