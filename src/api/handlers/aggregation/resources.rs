//! Converts a server's `APIResourceList` to the resources of aggregated discovery.
//!
//! The input is decoded into types, so that one server's malformed list cannot make the merged document unreadable.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use shoal_model::json_text;
use shoal_plan::aggregation::RemoteApi;

/// An `APIResourceDiscovery` of `apidiscovery.k8s.io/v2`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DiscoveredResource {
    pub resource: String,
    pub scope: String,
    pub verbs: Vec<String>,
    /// Empty if the server lists only subresources, as those for custom metrics do.
    response_kind: ResponseKind,
    singular_resource: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    short_names: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    categories: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    subresources: Vec<DiscoveredSubresource>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct DiscoveredSubresource {
    subresource: String,
    response_kind: ResponseKind,
    verbs: Vec<String>,
}

#[derive(Default, Serialize, Deserialize)]
struct ResponseKind {
    group: String,
    version: String,
    kind: String,
}

#[derive(Deserialize)]
struct ResourceList {
    /// Required, although Go writes an empty list as null: any other JSON object must not pass for an API without resources.
    #[serde(deserialize_with = "Option::deserialize")]
    resources: Option<Vec<ListedResource>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ListedResource {
    name: String,
    singular_name: String,
    namespaced: bool,
    group: Option<String>,
    version: Option<String>,
    kind: String,
    verbs: Option<Vec<String>>,
    short_names: Option<Vec<String>>,
    categories: Option<Vec<String>>,
}

/// Returns the JSON of a list of [`DiscoveredResource`], ordered by name.
pub fn convert(api: &RemoteApi, list: &[u8]) -> serde_json::Result<Vec<u8>> {
    let list: ResourceList = json_text::read(list)?;
    let mut by_name: BTreeMap<String, DiscoveredResource> = BTreeMap::new();
    for listed in list.resources.unwrap_or_default() {
        let (name, subresource) = listed.name.split_once('/').unwrap_or((listed.name.as_str(), ""));
        let resource = by_name.entry(name.to_owned()).or_default();
        name.clone_into(&mut resource.resource);
        if subresource.is_empty() || resource.scope.is_empty() {
            resource.scope = String::from(if listed.namespaced { "Namespaced" } else { "Cluster" });
        }
        let response_kind = ResponseKind {
            group: listed.group.unwrap_or_else(|| api.group.clone()),
            version: listed.version.unwrap_or_else(|| api.version.clone()),
            kind: listed.kind,
        };
        let verbs = listed.verbs.unwrap_or_default();
        if subresource.is_empty() {
            resource.response_kind = response_kind;
            resource.verbs = verbs;
            resource.singular_resource = listed.singular_name;
            resource.short_names = listed.short_names.unwrap_or_default();
            resource.categories = listed.categories.unwrap_or_default();
        } else {
            resource.subresources.push(DiscoveredSubresource {
                subresource: subresource.to_owned(),
                response_kind,
                verbs,
            });
        }
    }
    serde_json::to_vec(&by_name.into_values().collect::<Vec<_>>())
}
