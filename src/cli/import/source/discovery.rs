//! Finds the resources that the source stores, and chooses the version in which each is read.

use std::collections::BTreeMap;

use futures::{StreamExt as _, stream};
use serde_json::Value;

use super::api::{self, CONCURRENCY, SourceError, SourceResource};
use crate::client::Session;
use crate::failure::Failure;
use shoal_import::objects::ClusterObjects;
use shoal_kube::catalog::Catalog;
use shoal_kube::json::{is_true, list, text};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

/// The result of API discovery.
#[derive(Default)]
pub struct SourceDiscovery {
    pub resources: BTreeMap<String, SourceResource>,
    /// The group versions whose resources are unknown, as `VERSION.GROUP`.
    pub failures: BTreeMap<String, SourceError>,
}

/// Discovers the core group and the groups that `is_wanted` accepts. `known` has the CustomResourceDefinitions, if any.
pub async fn discover(
    session: &Session,
    known: &ClusterObjects,
    is_wanted: &dyn Fn(&str) -> bool,
) -> Result<SourceDiscovery, Failure> {
    let failed = |error: SourceError| Failure::from(error).context("failed to discover the source's API");
    let groups = api::get(session, "/apis").await.map_err(failed)?;
    let mut versions = vec!["v1"];
    for group in list(&groups, "/groups").iter().filter(|group| is_wanted(text(group, "/name"))) {
        // The preferred version comes first.
        versions.extend(list(group, "/versions").iter().map(|version| text(version, "/groupVersion")));
    }
    let mut responses = stream::iter(versions)
        .map(|version| async move { (version, api::get(session, &api::version_path(version)).await) })
        .buffered(CONCURRENCY);
    let mut discovery = SourceDiscovery::default();
    while let Some((api_version, response)) = responses.next().await {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let document = match response {
            Ok(document) => document,
            Err(error) if error.code.is_none() || matches!(group, "" | "apps" | "batch") => return Err(failed(error)),
            Err(error) => {
                discovery.failures.insert(format!("{version}.{group}"), error);
                continue;
            }
        };
        for entry in list(&document, "/resources").iter().filter(|entry| is_stored(group, entry)) {
            let plural = text(entry, "/name");
            let name = if group.is_empty() { plural.to_owned() } else { format!("{plural}.{group}") };
            let built_in = Catalog::built_in().by_names(group, plural).map(|resource| resource.version);
            if !discovery.resources.contains_key(&name)
                || built_in.or_else(|| storage_version(known, &name)) == Some(version)
            {
                let resource = SourceResource::new(&name, api_version, is_true(entry, "/namespaced"));
                discovery.resources.insert(name, resource);
            }
        }
    }
    Ok(discovery)
}

/// Whether the source may call a webhook when it reads a custom resource.
pub fn has_conversion_webhook(known: &ClusterObjects, resource: &str) -> bool {
    definition(known, resource).is_some_and(|definition| text(definition, "/spec/conversion/strategy") == "Webhook")
}

fn storage_version<'a>(known: &'a ClusterObjects, resource: &str) -> Option<&'a str> {
    let versions = list(definition(known, resource)?, "/spec/versions");
    versions.iter().find(|version| is_true(version, "/storage")).map(|version| text(version, "/name"))
}

fn definition<'a>(known: &'a ClusterObjects, resource: &str) -> Option<&'a Value> {
    known.get(&ObjectKey::new(id::CUSTOM_RESOURCE_DEFINITIONS, "", resource))
}

/// Excludes events, subresources, reviews and computed resources such as ComponentStatus.
fn is_stored(group: &str, entry: &Value) -> bool {
    let name = text(entry, "/name");
    let is_event = name == "events" && matches!(group, "" | "events.k8s.io");
    let has_verb = |verb: &str| list(entry, "/verbs").iter().any(|offered| offered.as_str() == Some(verb));
    !is_event && !name.contains('/') && has_verb("list") && has_verb("create")
}
