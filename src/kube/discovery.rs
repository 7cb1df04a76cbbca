//! Discovery: what the API offers, as the documents that clients read first. All of it follows from the catalog.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};

use super::catalog::Catalog;
use super::json::set;
use super::resource::{Resource, Subresource, Verb};

/// Groups of Kubernetes 1.37 that have no stable version. They are not listed; whoever asks for one is told that it has no versions.
pub const UNSTABLE_GROUPS: [&str; 2] = ["internal.apiserver.k8s.io", "lifecycle.k8s.io"];

/// `/api`: versions of the core group. `server_address` is `host:port` as clients reach it.
pub fn core_versions(server_address: &str) -> Value {
    json!({
        "kind": "APIVersions",
        "versions": ["v1"],
        "serverAddressByClientCIDRs": [{ "clientCIDR": "0.0.0.0/0", "serverAddress": server_address }],
    })
}

/// `/apis`: all named groups.
pub fn groups(catalog: &Catalog) -> Value {
    let entry = |name: &str| group_entry(name, &catalog.versions_of(name));
    let groups: Vec<Value> = catalog.groups().into_iter().map(entry).collect();
    json!({ "kind": "APIGroupList", "apiVersion": "v1", "groups": groups })
}

/// `/apis/{group}`; `None` where there is no such group.
pub fn group(catalog: &Catalog, name: &str) -> Option<Value> {
    let name = catalog.groups().into_iter().chain(UNSTABLE_GROUPS).find(|known| *known == name)?;
    let mut entry = group_entry(name, &catalog.versions_of(name));
    set(&mut entry, "kind", "APIGroup");
    set(&mut entry, "apiVersion", "v1");
    Some(entry)
}

/// `/api/v1` and `/apis/{group}/{version}`; `None` where nothing is served there.
pub fn resources(catalog: &Catalog, group: &str, version: &str) -> Option<Value> {
    let rows: Vec<&Resource> = catalog.served(group, version).map(|row| &**row).collect();
    let first = rows.first()?;
    let mut list = json!({
        "kind": "APIResourceList",
        "groupVersion": first.api_version(),
        "resources": rows.iter().flat_map(|row| entries(row)).collect::<Vec<Value>>(),
    });
    if !group.is_empty() {
        set(&mut list, "apiVersion", "v1");
    }
    Some(list)
}

/// Aggregated discovery (`apidiscovery.k8s.io/v2`) of `/api` (`core`) or `/apis`.
pub fn aggregated(catalog: &Catalog, core: bool) -> Value {
    let groups = if core { vec![""] } else { catalog.groups() };
    let items: Vec<Value> = groups.into_iter().map(|group| aggregated_group(catalog, group)).collect();
    json!({ "kind": "APIGroupDiscoveryList", "apiVersion": "apidiscovery.k8s.io/v2", "metadata": {}, "items": items })
}

fn group_entry(name: &str, versions: &[&str]) -> Value {
    let of = |version: &&str| json!({ "groupVersion": format!("{name}/{version}"), "version": version });
    let preferred = versions.first().map(of);
    json!({ "name": name, "versions": versions.iter().map(of).collect::<Vec<_>>(), "preferredVersion": preferred })
}

fn verbs(verbs: &[Verb]) -> Vec<&'static str> {
    verbs.iter().map(|verb| verb.as_str()).collect()
}

fn entries(row: &Resource) -> impl Iterator<Item = Value> {
    std::iter::once(entry(row)).chain(row.subresources.iter().map(move |sub| subentry(row, sub)))
}

fn entry(row: &Resource) -> Value {
    let mut entry = json!({
        "name": row.id.plural, "singularName": row.singular, "namespaced": row.namespaced, "kind": row.kind,
        "verbs": verbs(row.verbs),
    });
    put_list(&mut entry, "shortNames", &row.short_names);
    put_list(&mut entry, "categories", &row.categories);
    if row.verbs.contains(&Verb::Watch) {
        set(&mut entry, "storageVersionHash", storage_version_hash(row.stored_as.as_deref().unwrap_or(row)));
    }
    entry
}

/// Changes when a resource is stored in another version; migration tools compare it.
fn storage_version_hash(stored: &Resource) -> String {
    let name = format!("{}/{}/{}", stored.id.group, stored.version, stored.kind);
    let digest = ring::digest::digest(&ring::digest::SHA256, name.as_bytes());
    STANDARD.encode(digest.as_ref().get(..8).unwrap_or_default())
}

fn subentry(row: &Resource, sub: &Subresource) -> Value {
    let mut entry = json!({
        "name": format!("{}/{}", row.id.plural, sub.name), "singularName": "", "namespaced": row.namespaced,
        "kind": sub.kind, "verbs": verbs(sub.verbs),
    });
    if let Some((group, version)) = sub.group_version {
        set(&mut entry, "group", group);
        set(&mut entry, "version", version);
    }
    entry
}

fn put_list(entry: &mut Value, field: &str, names: &[&str]) {
    if !names.is_empty() {
        set(entry, field, json!(names));
    }
}

fn aggregated_group(catalog: &Catalog, group: &str) -> Value {
    let mut metadata = Map::new();
    if !group.is_empty() {
        metadata.insert("name".into(), group.into());
    }
    metadata.insert("creationTimestamp".into(), Value::Null);
    let version = |version: &str| {
        let resources: Vec<Value> = catalog.served(group, version).map(|row| aggregated_resource(row)).collect();
        json!({ "version": version, "resources": resources, "freshness": "Current" })
    };
    let versions: Vec<Value> = catalog.versions_of(group).into_iter().map(version).collect();
    json!({ "metadata": metadata, "versions": versions })
}

fn aggregated_resource(row: &Resource) -> Value {
    let mut entry = json!({
        "resource": row.id.plural,
        "responseKind": { "group": row.id.group, "version": row.version, "kind": row.kind },
        "scope": if row.namespaced { "Namespaced" } else { "Cluster" },
        "singularResource": row.singular,
        "verbs": verbs(row.verbs),
    });
    put_list(&mut entry, "shortNames", &row.short_names);
    put_list(&mut entry, "categories", &row.categories);
    let subresource = |sub: &Subresource| {
        let (group, version) = sub.group_version.unwrap_or((row.id.group, row.version));
        json!({
            "subresource": sub.name, "verbs": verbs(sub.verbs),
            "responseKind": { "group": group, "version": version, "kind": sub.kind },
        })
    };
    if !row.subresources.is_empty() {
        set(&mut entry, "subresources", row.subresources.iter().map(subresource).collect::<Value>());
    }
    entry
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_is_found_through_the_documents_that_lead_to_it() {
        let catalog = Catalog::built_in();
        let groups = groups(catalog);
        for row in catalog.resources() {
            if !row.id.group.is_empty() {
                let listed = groups["groups"].as_array().unwrap().iter().any(|group| group["name"] == row.id.group);
                assert!(listed, "{}", row.id);
                let preferred = &group(catalog, row.id.group).unwrap()["preferredVersion"]["groupVersion"];
                assert!(row.stored_as.is_some() || preferred == &row.api_version(), "{preferred}");
            }
            let list = resources(catalog, row.id.group, row.version).unwrap();
            let names: Vec<&str> =
                list["resources"].as_array().unwrap().iter().filter_map(|r| r["name"].as_str()).collect();
            assert!(names.contains(&row.id.plural), "{}", row.id);
            for sub in &row.subresources {
                assert!(names.contains(&format!("{}/{}", row.id.plural, sub.name).as_str()), "{} {}", row.id, sub.name);
            }
        }
        assert!(group(catalog, "nobody").is_none() && resources(catalog, "apps", "v7").is_none());
    }

    #[test]
    fn aggregated_discovery_says_the_same_as_the_lists() {
        let apis = aggregated(Catalog::built_in(), false);
        let apps = &apis["items"].as_array().unwrap().iter().find(|item| item["metadata"]["name"] == "apps").unwrap();
        let resources = apps["versions"][0]["resources"].as_array().unwrap();
        let deployments = resources.iter().find(|one| one["resource"] == "deployments").unwrap();
        assert_eq!(deployments["responseKind"], json!({ "group": "apps", "version": "v1", "kind": "Deployment" }));
        assert_eq!(
            deployments["subresources"][0]["responseKind"],
            json!({ "group": "autoscaling", "version": "v1", "kind": "Scale" })
        );
        assert_eq!(aggregated(Catalog::built_in(), true)["items"][0]["versions"][0]["version"], "v1");
    }
}
