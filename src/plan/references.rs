//! Objects that a pod names: what the node that runs it has to read.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{EnvFromSource, EnvVar, Pod, PodSpec, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

use super::Snapshot;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::ResourceId;

/// Names of one namespace, by resource.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct References {
    /// Secrets.
    pub secrets: BTreeSet<String>,
    /// ConfigMaps.
    pub config_maps: BTreeSet<String>,
    /// Claims of persistent volumes; an ephemeral one by the name of its volume.
    pub claims: BTreeSet<String>,
    /// The entries of `spec.resourceClaims`.
    pub resource_claims: BTreeSet<String>,
    /// The account that it runs as.
    pub service_accounts: BTreeSet<String>,
}

impl References {
    /// What `pod` names.
    pub fn of(pod: &PodSpec) -> Self {
        let mut found = Self::default();
        found.service_accounts.extend(pod.service_account_name.clone());
        found.resource_claims.extend(pod.resource_claims.iter().flatten().map(|entry| entry.name.clone()));
        found.secrets.extend(pod.image_pull_secrets.iter().flatten().map(|secret| secret.name.clone()));
        let init = pod.init_containers.iter().flatten().map(|one| (&one.env, &one.env_from));
        let main = pod.containers.iter().map(|one| (&one.env, &one.env_from));
        let ephemeral = pod.ephemeral_containers.iter().flatten().map(|one| (&one.env, &one.env_from));
        for (env, env_from) in init.chain(main).chain(ephemeral) {
            env.iter().flatten().for_each(|variable| found.variable(variable));
            env_from.iter().flatten().for_each(|source| found.variables(source));
        }
        pod.volumes.iter().flatten().for_each(|volume| found.volume(volume));
        found
    }

    /// Whether they have an object of `resource`.
    pub fn have(&self, resource: ResourceId, name: &str) -> bool {
        let names = match resource {
            id::SECRETS => &self.secrets,
            id::CONFIG_MAPS => &self.config_maps,
            id::SERVICE_ACCOUNTS => &self.service_accounts,
            _ => return false,
        };
        names.contains(name)
    }

    fn variable(&mut self, variable: &EnvVar) {
        let Some(from) = &variable.value_from else { return };
        self.secrets.extend(from.secret_key_ref.iter().map(|key| key.name.clone()));
        self.config_maps.extend(from.config_map_key_ref.iter().map(|key| key.name.clone()));
    }

    fn variables(&mut self, source: &EnvFromSource) {
        self.secrets.extend(source.secret_ref.iter().map(|secret| secret.name.clone()));
        self.config_maps.extend(source.config_map_ref.iter().map(|map| map.name.clone()));
    }

    fn volume(&mut self, volume: &Volume) {
        self.secrets.extend(volume.secret.iter().filter_map(|secret| secret.secret_name.clone()));
        self.secrets
            .extend(volume.csi.iter().filter_map(|csi| Some(csi.node_publish_secret_ref.as_ref()?.name.clone())));
        self.config_maps.extend(volume.config_map.iter().map(|map| map.name.clone()));
        self.claims.extend(volume.persistent_volume_claim.iter().map(|claim| claim.claim_name.clone()));
        self.claims.extend(volume.ephemeral.iter().map(|_| volume.name.clone()));
        let projected = volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten());
        for source in projected {
            self.secrets.extend(source.secret.iter().map(|secret| secret.name.clone()));
            self.config_maps.extend(source.config_map.iter().map(|map| map.name.clone()));
        }
    }
}

/// Whether a pod that is bound to `node` names an object, by its namespace and name. A pod that cannot be read names
/// nothing.
pub fn is_named(snapshot: &Snapshot, node: &str, resource: ResourceId, (namespace, name): (&str, &str)) -> bool {
    let pods = snapshot.pods_on(node).filter(|pod| grants_access_in(pod, namespace));
    let mut specs = pods.filter_map(|pod| pod.view::<Pod>().ok()?.spec.clone());
    specs.any(|spec| References::of(&spec).have(resource, name))
}

/// Whether a pod that is bound to `node` refers to a ResourceClaim.
pub fn uses_resource_claim(snapshot: &Snapshot, node: &str, (namespace, name): (&str, &str)) -> bool {
    let pods = snapshot.pods_on(node).filter(|pod| grants_access_in(pod, namespace));
    pods.filter_map(|pod| pod.view::<Pod>().ok())
        .any(|pod| crate::dra::claims::sources(&pod).any(|source| source.name() == Some(name)))
}

/// Whether a pod that is bound to `node` uses a claim.
pub fn is_claimed(snapshot: &Snapshot, node: &str, (namespace, name): (&str, &str)) -> bool {
    snapshot.pods_on(node).filter(|pod| grants_access_in(pod, namespace)).any(|pod| {
        let typed = pod.view::<Pod>().ok();
        let mut volumes = typed.iter().flat_map(|typed| &typed.spec).flat_map(|spec| spec.volumes.iter().flatten());
        volumes.any(|volume| crate::storage::claim_name(&pod.key.name, volume).as_deref() == Some(name))
    })
}

/// Whether a pod is a mirror pod as a node creates it. It grants no access, even if a webhook added references to it.
///
/// `static_pod::is_mirror` cannot decide this, because it reads the status, which the node writes.
pub fn is_created_by_node(annotations: Option<&BTreeMap<String, String>>, owners: Option<&[OwnerReference]>) -> bool {
    annotations.is_some_and(|all| all.contains_key("kubernetes.io/config.mirror"))
        && owners.into_iter().flatten().any(|owner| owner.kind == "Node")
}

fn grants_access_in(pod: &Object, namespace: &str) -> bool {
    *pod.key.namespace == *namespace
        && !is_created_by_node(pod.meta.annotations.as_ref(), pod.meta.owner_references.as_deref())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_place_where_a_pod_names_an_object_is_found() {
        let spec = json!({
            "serviceAccountName": "account",
            "imagePullSecrets": [{ "name": "pull" }],
            "initContainers": [{ "name": "i", "env": [{ "name": "A", "valueFrom": {
                "secretKeyRef": { "name": "init-key", "key": "k" } } }] }],
            "containers": [{ "name": "c",
                "env": [
                    { "name": "A", "valueFrom": { "configMapKeyRef": { "name": "map-key", "key": "k" } } },
                    { "name": "B", "value": "plain" },
                ],
                "envFrom": [{ "secretRef": { "name": "all-keys" } }, { "configMapRef": { "name": "map-all" } }],
            }],
            "ephemeralContainers": [{ "name": "e", "envFrom": [{ "secretRef": { "name": "debug" } }] }],
            "volumes": [
                { "name": "a", "secret": { "secretName": "volume" } },
                { "name": "b", "configMap": { "name": "map-volume" } },
                { "name": "c", "persistentVolumeClaim": { "claimName": "claim" } },
                { "name": "d", "projected": { "sources": [
                    { "secret": { "name": "projected" } }, { "configMap": { "name": "map-projected" } },
                ] } },
                { "name": "e", "emptyDir": {} },
            ],
        });
        let found = References::of(&serde_json::from_value(spec).unwrap());
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<BTreeSet<_>>();
        assert_eq!(found.secrets, names(&["all-keys", "debug", "init-key", "projected", "pull", "volume"]));
        assert_eq!(found.config_maps, names(&["map-all", "map-key", "map-projected", "map-volume"]));
        assert_eq!((found.claims.len(), found.service_accounts), (1, names(&["account"])));
    }

    #[test]
    fn mirror_pods_grant_their_node_no_object() {
        for (owner, is_granted) in [("Node", false), ("ReplicaSet", true)] {
            let pod = json!({
                "metadata": {
                    "name": "p", "namespace": "shop", "uid": "u", "annotations": { "kubernetes.io/config.mirror": "x" },
                    "ownerReferences": [{ "apiVersion": "v1", "kind": owner, "name": "n", "uid": "o" }],
                },
                "spec": {
                    "nodeName": "n", "containers": [{ "name": "c" }], "imagePullSecrets": [{ "name": "x" }],
                    "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": "x" } }],
                    "resourceClaims": [{ "name": "r", "resourceClaimName": "x" }],
                },
            });
            let key = shoal_model::ObjectKey::new(id::PODS, "shop", "p");
            let sent = crate::cluster::worker_scope::named(&key, pod.to_string().as_bytes());
            assert_eq!(sent.len(), if is_granted { 3 } else { 0 });
            let mut snapshot = Snapshot::default();
            snapshot.put(Object::new(key, shoal_model::Revision(1), pod.to_string().into()).unwrap().into());
            assert_eq!(is_named(&snapshot, "n", id::SECRETS, ("shop", "x")), is_granted);
            assert_eq!(is_claimed(&snapshot, "n", ("shop", "x")), is_granted);
            assert_eq!(uses_resource_claim(&snapshot, "n", ("shop", "x")), is_granted);
        }
    }
}
