//! Adds the aggregated APIs to the discovery and OpenAPI documents of the catalog.
//!
//! An APIService replaces a group version that CustomResourceDefinitions define too, as in Kubernetes.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::sync::Arc;

use serde_json::{Value, json};

use super::backend::{Download, ServerState};
use shoal_kube::catalog::Catalog;
use shoal_kube::json::{list, set, text};
use shoal_kube::kinds::{built_in_group_priority, version_rank};
use shoal_kube::{discovery, openapi};
use shoal_model::{CollectTree as _, SharedSort as _};
use shoal_plan::aggregation::{CUSTOM_GROUP_PRIORITY, CUSTOM_VERSION_PRIORITY, RemoteApi};

/// The aggregated APIs at one moment, with their downloads.
pub struct RemoteDocuments(Vec<(Arc<RemoteApi>, ServerState)>);

impl RemoteDocuments {
    pub(super) fn new(apis: Vec<(Arc<RemoteApi>, ServerState)>) -> Self {
        Self(apis)
    }

    /// The downloads of a group version. `None` if it is not aggregated.
    pub fn find(&self, group: &str, version: &str) -> Option<&ServerState> {
        self.0.iter().find(|(api, _)| api.group == group && api.version == version).map(|(_, state)| state)
    }

    /// A text that changes with the APIs, their priorities, and the download that `select` returns.
    pub fn fingerprint(&self, select: fn(&ServerState) -> Option<&Download>) -> String {
        self.0.iter().fold(String::new(), |mut text, (api, state)| {
            let digest = select(state).map_or("", |download| &download.digest);
            let _ = writeln!(text, "{} {} {} {digest}", api.name, api.group_priority, api.version_priority);
            text
        })
    }

    /// The paths of the groups and versions, for `/`.
    pub fn paths(&self) -> impl Iterator<Item = String> {
        self.0.iter().flat_map(|(api, _)| [format!("/apis/{}", api.group), format!("/apis/{}", api.group_version())])
    }

    /// `/apis`.
    pub fn groups(&self, catalog: &Catalog) -> Value {
        self.merge_groups(catalog, discovery::groups(catalog), ("groups", "/name"), |group, _| {
            self.group_entry(catalog, group)
        })
    }

    /// `/apis/GROUP`. `None` if there is no such group.
    pub fn group(&self, catalog: &Catalog, group: &str) -> Option<Value> {
        if self.versions(group).next().is_none() {
            return discovery::group(catalog, group);
        }
        let mut entry = self.group_entry(catalog, group);
        set(&mut entry, "kind", "APIGroup");
        set(&mut entry, "apiVersion", "v1");
        Some(entry)
    }

    /// `/apis` in the aggregated form. A version whose resources are unknown is listed as `Stale`.
    pub fn aggregated(&self, catalog: &Catalog) -> Value {
        self.merge_groups(
            catalog,
            discovery::aggregated(catalog, false),
            ("items", "/metadata/name"),
            |group, local| {
                let entry = |version: &str| {
                    let Some(state) = self.find(group, version) else {
                        return list(local, "/versions")
                            .iter()
                            .find(|entry| text(entry, "/version") == version)
                            .cloned();
                    };
                    Some(match state.resources.as_ref().map(parse) {
                        Some(resources) => {
                            json!({ "version": version, "resources": resources, "freshness": "Current" })
                        }
                        None => json!({ "version": version, "freshness": "Stale" }),
                    })
                };
                let versions: Value = self.ordered_versions(catalog, group).into_iter().filter_map(entry).collect();
                json!({ "metadata": { "name": group, "creationTimestamp": null }, "versions": versions })
            },
        )
    }

    /// `/openapi/v2`. The first definition of a name wins, so no server can change a built-in type.
    pub fn openapi_v2(&self, catalog: &Catalog) -> Value {
        let mut document = openapi::v2(catalog);
        for mut part in self.0.iter().filter_map(|(_, state)| state.openapi_v2.as_ref().map(parse)) {
            for section in ["paths", "definitions"] {
                let Some(Value::Object(added)) = part.get_mut(section).map(Value::take) else { continue };
                let Some(Value::Object(merged)) = document.get_mut(section) else { continue };
                for (name, item) in added {
                    merged.entry(name).or_insert(item);
                }
            }
        }
        document
    }

    /// `/openapi/v3`. An API is listed once its document has been downloaded.
    pub fn openapi_v3_index(&self, catalog: &Catalog) -> Value {
        let mut index = openapi::v3_index(catalog);
        if let Some(Value::Object(paths)) = index.get_mut("paths") {
            for (api, state) in &self.0 {
                let path = format!("apis/{}", api.group_version());
                paths.remove(&path);
                if let Some(download) = &state.openapi_v3 {
                    let url = format!("/openapi/v3/{path}?hash={}", download.digest);
                    paths.insert(path, json!({ "serverRelativeURL": url }));
                }
            }
        }
        index
    }

    /// Inserts an entry for each aggregated group into the list `field` of `document`, by priority and then by name.
    /// `build` gets the group and its local entry, which is null if there is none.
    fn merge_groups(
        &self,
        catalog: &Catalog,
        mut document: Value,
        (field, name_pointer): (&str, &str),
        build: impl Fn(&str, &Value) -> Value,
    ) -> Value {
        if let Some(Value::Array(entries)) = document.get_mut(field) {
            for group in self.0.iter().map(|(api, _)| api.group.as_str()).collect_tree::<BTreeSet<_>>() {
                let local = entries.iter().position(|entry| text(entry, name_pointer) == group);
                let local = local.map_or_default(|at| entries.remove(at));
                let rank = (Reverse(self.group_priority(catalog, group)), group);
                let mut names = entries.iter().map(|entry| text(entry, name_pointer));
                let next = names.position(|other| (Reverse(self.group_priority(catalog, other)), other) > rank);
                entries.insert(next.unwrap_or(entries.len()), build(group, &local));
            }
        }
        document
    }

    fn group_entry(&self, catalog: &Catalog, group: &str) -> Value {
        let entry = |version: &str| json!({ "groupVersion": format!("{group}/{version}"), "version": version });
        let versions: Vec<Value> = self.ordered_versions(catalog, group).into_iter().map(entry).collect();
        json!({ "name": group, "versions": versions, "preferredVersion": versions.first() })
    }

    /// The highest priority among the versions of a group.
    fn group_priority(&self, catalog: &Catalog, group: &str) -> i64 {
        let Some(remote) = self.versions(group).map(|api| api.group_priority).max() else {
            return built_in_group_priority(group).unwrap_or(CUSTOM_GROUP_PRIORITY);
        };
        if self.local_versions(catalog, group).is_empty() { remote } else { remote.max(CUSTOM_GROUP_PRIORITY) }
    }

    /// The versions of an aggregated group, the preferred one first.
    fn ordered_versions<'a>(&'a self, catalog: &Catalog, group: &'a str) -> Vec<&'a str> {
        let mut versions: Vec<(i64, &str)> =
            self.versions(group).map(|api| (api.version_priority, &*api.version)).collect();
        for version in self.local_versions(catalog, group) {
            versions.push((CUSTOM_VERSION_PRIORITY, version));
        }
        versions.shared_sort_by_key(|(priority, version)| Reverse((*priority, version_rank(version))));
        versions.into_iter().map(|(_, version)| version).collect()
    }

    fn local_versions(&self, catalog: &Catalog, group: &str) -> Vec<&'static str> {
        let mut versions = catalog.versions_of(group);
        versions.retain(|version| self.find(group, version).is_none());
        versions
    }

    fn versions<'a>(&'a self, group: &'a str) -> impl Iterator<Item = &'a RemoteApi> {
        self.0.iter().map(|(api, _)| &**api).filter(move |api| api.group == group)
    }
}

fn parse(download: &Download) -> Value {
    let parsed = serde_json::from_slice(&download.bytes);
    debug_assert!(parsed.is_ok(), "a download is JSON that this node wrote");
    parsed.unwrap_or_default()
}
