//! The inputs of an import: the objects of both clusters and the user's options.

use serde_json::Value;
use shoal_model::key::ObjectKey;
use std::collections::BTreeMap;

/// The objects of a cluster, keyed as in Shoal's store. Each value has `apiVersion` and `kind`.
pub type ClusterObjects = BTreeMap<ObjectKey, Value>;

/// The options of `shoal import` that affect the plan.
#[derive(Debug, Clone, Default)]
pub struct ImportOptions {
    /// `--namespace`: imports only this namespace and the cluster-scoped objects that it needs.
    pub namespace: Option<String>,
    /// `--map-node`: the target's node name for a node name of the source.
    pub node_map: BTreeMap<String, String>,
    /// `--skip`: objects that stay on the source. See [`parse_key`].
    pub skip: Vec<ObjectKey>,
    /// `--keep-traefik`: imports Traefik instead of translating its routes.
    pub keep_traefik: bool,
    /// `--overwrite-volumes`: replaces the data of volumes that the target already has.
    pub overwrite_volumes: bool,
}

/// Everything that a plan depends on.
#[derive(Debug, Clone, Copy)]
pub struct ImportContext<'a> {
    /// All objects that were read from the source, including those that are not imported.
    pub source: &'a ClusterObjects,
    /// The objects of the Shoal cluster.
    pub target: &'a ClusterObjects,
    pub options: &'a ImportOptions,
}

/// Builds a key. `resource` is `PLURAL` or `PLURAL.GROUP`, and `namespace` is empty for a cluster-scoped object.
pub fn object_key(resource: &str, namespace: &str, name: &str) -> ObjectKey {
    ObjectKey { resource: resource.into(), namespace: namespace.into(), name: name.into() }
}

/// Formats a key as `RESOURCE/[NAMESPACE/]NAME`, the form that `--skip` accepts.
pub fn key_text(key: &ObjectKey) -> String {
    let separator = if key.namespace.is_empty() { "" } else { "/" };
    format!("{}/{}{separator}{}", &*key.resource, key.namespace, key.name)
}

/// Parses `RESOURCE/[NAMESPACE/]NAME`.
pub fn parse_key(text: &str) -> Result<ObjectKey, String> {
    let parts: Vec<&str> = text.split('/').collect();
    match parts.as_slice() {
        [resource, name] if !parts.contains(&"") => Ok(object_key(resource, "", name)),
        [resource, namespace, name] if !parts.contains(&"") => Ok(object_key(resource, namespace, name)),
        _ => Err("expected RESOURCE/NAME or RESOURCE/NAMESPACE/NAME, such as deployments.apps/shop/web".to_owned()),
    }
}

/// Iterates over the objects of one resource, such as `deployments.apps`.
pub fn of_resource<'a>(
    objects: &'a ClusterObjects,
    resource: &'a str,
) -> impl Iterator<Item = (&'a ObjectKey, &'a Value)> {
    objects.range(object_key(resource, "", "")..).take_while(move |(key, _)| *key.resource == *resource)
}

/// Like [`of_resource`], with mutable values.
pub fn of_resource_mut<'a>(
    objects: &'a mut ClusterObjects,
    resource: &'a str,
) -> impl Iterator<Item = (&'a ObjectKey, &'a mut Value)> {
    objects.range_mut(object_key(resource, "", "")..).take_while(move |(key, _)| *key.resource == *resource)
}
