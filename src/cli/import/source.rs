//! Reads the objects of the source cluster, as they were before any import stopped them.

pub mod api;
pub mod discovery;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use serde_json::Value;

use self::api::{CONCURRENCY, METADATA, SourceError, SourceResource};
use self::discovery::{discover, has_conversion_webhook};
use crate::arguments::ClientFlags;
use crate::client::{JSON, Session, warnings};
use crate::failure::Failure;
use shoal_import::objects::{ClusterObjects, ImportOptions, object_key, of_resource};
use shoal_import::report::ImportReport;
use shoal_import::stop::{is_import_artifact, restore_original};
use shoal_kube::json::{at, text};
use shoal_model::ObjectKey;

const DEFINITIONS: &str = "customresourcedefinitions.apiextensions.k8s.io";
const API_SERVICES: &str = "apiservices.apiregistration.k8s.io";
/// Without these, the import cannot find the volumes and their writers.
const ESSENTIAL: [&str; 5] = ["namespaces", "nodes", "pods", "persistentvolumes", "persistentvolumeclaims"];
/// With Traefik's own resources, these determine the middlewares of a route.
const ROUTE_INPUTS: [&str; 4] =
    ["ingresses.networking.k8s.io", "deployments.apps", "daemonsets.apps", "helmchartconfigs.helm.cattle.io"];
/// A refresh lists a resource with fewer objects at once, without first comparing their versions.
const MIN_OBJECTS_TO_COMPARE: usize = 10;
/// Limits the downtime that a stopped conversion webhook adds to a refresh.
const CONVERSION_TIMEOUT: Duration = Duration::from_secs(3);

/// The objects of a resource, and whether they are those of all namespaces.
type Listing = (Vec<(ObjectKey, Value)>, bool);

/// Connects to the source. Its deprecation warnings are not printed, because every resource is listed.
pub async fn connect(kubeconfig: &Path, context: Option<&str>) -> Result<Session, Failure> {
    let flags = ClientFlags {
        kubeconfig: Some(kubeconfig.to_owned()),
        context: context.map(String::from),
        ..ClientFlags::default()
    };
    Session::open_without_warnings(&flags).await
}

/// The objects of the source.
#[derive(Default)]
pub struct SourceState {
    /// Stopped objects have their original values and field managers.
    pub objects: ClusterObjects,
    /// The objects that an import has stopped, and that are still stopped.
    pub stopped: BTreeSet<ObjectKey>,
    namespace: Option<String>,
    resources: Vec<SourceResource>,
    /// The `resourceVersion` of each listed object, by resource.
    versions: BTreeMap<String, Vec<(ObjectKey, String)>>,
    /// The resources and group versions that could not be read.
    failures: BTreeMap<String, SourceError>,
    /// The resources that could be listed only in `namespace`.
    partial: BTreeSet<String>,
    /// The objects whose original values are unknown.
    invalid: BTreeMap<ObjectKey, String>,
}

impl SourceState {
    /// Reads all resources. Fails if the source does not respond; [`Self::report`] names the lists that it rejected.
    pub async fn read(session: &Session, options: &ImportOptions) -> Result<Self, Failure> {
        let mut state = Self { namespace: options.namespace.clone(), ..Self::default() };
        state.refresh(session).await?;
        Ok(state)
    }

    /// Reads the resources that have changed, and returns whether any has. Fails if a resource is no longer readable.
    pub async fn refresh(&mut self, session: &Session) -> Result<bool, Failure> {
        let extensions = [
            SourceResource::new(DEFINITIONS, "apiextensions.k8s.io/v1", false),
            SourceResource::new(API_SERVICES, "apiregistration.k8s.io/v1", false),
        ];
        let has_new_api = Box::pin(self.load(session, &extensions)).await?;
        if has_new_api || self.resources.is_empty() {
            let aggregated = self.aggregated_groups();
            let is_wanted = |group: &str| !aggregated.contains(&group) && !group.ends_with("metrics.k8s.io");
            let found = Box::pin(discover(session, &self.objects, &is_wanted)).await?;
            self.failures.extend(found.failures);
            self.resources = found.resources.into_values().filter(|resource| !extensions.contains(resource)).collect();
        }
        let resources = self.resources.clone();
        Ok(Box::pin(self.load(session, &resources)).await? || has_new_api)
    }

    /// Reports everything that was not read.
    pub fn report(&self, options: &ImportOptions, report: &mut ImportReport) {
        for (name, error) in &self.failures {
            let key = object_key(name, "", "*");
            let problem = format!("failed to list it on the source: {error}");
            let is_namespaced = self.resources.iter().any(|resource| resource.name == *name && resource.is_namespaced);
            if ESSENTIAL.contains(&name.as_str()) {
                report.decision(&key, format!("{problem}; use a kubeconfig that can list it"));
            } else if options.skip.contains(&key) {
                report.left_out(&key, problem);
            } else if options.namespace.is_some() && !is_namespaced && name != DEFINITIONS && error.code == Some(403) {
                report.warning(&key, problem);
            } else {
                report.decision(
                    &key,
                    format!("{problem}; fix the cause, or leave these objects out with --skip '{key}'"),
                );
            }
        }
        for (key, problem) in &self.invalid {
            let is_in_scope =
                key.namespace.is_empty() || options.namespace.as_deref().is_none_or(|name| name == &*key.namespace);
            if is_in_scope && !options.skip.contains(key) {
                report.decision(key, problem.as_str());
            }
        }
        if !self.partial.is_empty() {
            let names: Vec<&str> = self.partial.iter().map(String::as_str).collect();
            report
                .note(format!("the kubeconfig cannot list these resources in other namespaces: {}", names.join(", ")));
        }
        self.report_unchecked_routes(options, report);
        let mut aggregated = self.aggregated_groups();
        aggregated.retain(|group| !group.ends_with("metrics.k8s.io"));
        if !aggregated.is_empty() {
            report.note(format!("the objects of aggregated APIs are not read: {}", aggregated.join(", ")));
        }
    }

    /// Traefik's arguments, and routes in other namespaces, can restrict access to an imported route.
    fn report_unchecked_routes(&self, options: &ImportOptions, report: &mut ImportReport) {
        let has_traefik = self.resources.iter().any(|resource| resource.name.contains(".traefik."));
        let mut unread = self.partial.iter().chain(self.failures.keys());
        let hidden = unread.find(|name| name.contains(".traefik.") || ROUTE_INPUTS.contains(&name.as_str()));
        let Some(hidden) = hidden.filter(|_| has_traefik) else { return };
        for key in self.objects.keys().filter(|key| matches!(key.group_plural().1, "ingresses" | "ingressroutes")) {
            if options.namespace.as_deref().is_none_or(|name| name == &*key.namespace) && !options.skip.contains(key) {
                report.decision(
                    key,
                    format!(
                        "its access rules in Traefik are unknown, because not all {hidden} were read; \
                         use a kubeconfig that can list them in all namespaces, or pass --skip {key}"
                    ),
                );
            }
        }
    }

    async fn load(&mut self, session: &Session, resources: &[SourceResource]) -> Result<bool, Failure> {
        let state = &*self;
        let mut responses =
            stream::iter(resources.iter().filter(|resource| !state.failures.contains_key(&resource.name)))
                .map(|resource| async move { (resource.name.as_str(), state.fetch(session, resource).await) })
                .buffer_unordered(CONCURRENCY);
        let mut listings = Vec::new();
        let mut failures = Vec::new();
        while let Some((name, response)) = responses.next().await {
            let was_read = state.versions.contains_key(name);
            let is_converted = has_conversion_webhook(&state.objects, name);
            match response {
                Ok(listing) => listings.extend(listing.map(|listing| (name, listing))),
                Err(error) if was_read && is_converted => {
                    warnings::print(&format!("failed to list {name} again, so the earlier list is imported: {error}"));
                }
                Err(error) if was_read || (matches!(error.code, None | Some(401)) && !is_converted) => {
                    return Err(Failure::from(error).context(&format!("failed to list {name} on the source")));
                }
                Err(error) => failures.push((name.to_owned(), error)),
            }
        }
        drop(responses);
        self.failures.extend(failures);
        let has_changed = !listings.is_empty();
        for (name, listing) in listings {
            self.replace(name, listing);
        }
        Ok(has_changed)
    }

    async fn fetch(&self, session: &Session, resource: &SourceResource) -> Result<Option<Listing>, SourceError> {
        let listing = self.list_if_changed(session, resource);
        if self.versions.contains_key(&resource.name) && has_conversion_webhook(&self.objects, &resource.name) {
            let result = tokio::time::timeout(CONVERSION_TIMEOUT, listing).await;
            return result.map_err(|_| SourceError::new("timed out; its conversion webhook may be stopped"))?;
        }
        listing.await
    }

    async fn list_if_changed(
        &self,
        session: &Session,
        resource: &SourceResource,
    ) -> Result<Option<Listing>, SourceError> {
        let namespace = self.namespace.as_deref();
        let known = self.versions.get(&resource.name);
        if known.is_some_and(|known| known.len() >= MIN_OBJECTS_TO_COMPARE) {
            let (metadata, _) = resource.list_permitted(session, namespace, METADATA).await?;
            if known == Some(&versions_of(&metadata)) {
                return Ok(None);
            }
        }
        let listing = resource.list_permitted(session, namespace, JSON).await?;
        Ok(known.is_none_or(|known| *known != versions_of(&listing.0)).then_some(listing))
    }

    fn replace(&mut self, resource: &str, (objects, is_complete): Listing) {
        if !is_complete {
            self.partial.insert(resource.to_owned());
        }
        for (key, _) in self.versions.insert(resource.to_owned(), versions_of(&objects)).unwrap_or_default() {
            self.objects.remove(&key);
            self.stopped.remove(&key);
            self.invalid.remove(&key);
        }
        for (key, mut object) in objects.into_iter().filter(|(key, object)| !is_import_artifact(key, object)) {
            match restore_original(&mut object) {
                Ok(is_stopped) => self.stopped.extend(is_stopped.then(|| key.clone())),
                Err(problem) => {
                    self.invalid.insert(key.clone(), problem);
                }
            }
            self.objects.insert(key, object);
        }
    }

    fn aggregated_groups(&self) -> Vec<&str> {
        let services = of_resource(&self.objects, API_SERVICES).map(|(_, service)| service);
        services
            .filter(|service| !at(service, "/spec/service").is_null())
            .map(|service| text(service, "/spec/group"))
            .collect()
    }
}

fn versions_of(objects: &[(ObjectKey, Value)]) -> Vec<(ObjectKey, String)> {
    objects.iter().map(|(key, object)| (key.clone(), text(object, "/metadata/resourceVersion").to_owned())).collect()
}
