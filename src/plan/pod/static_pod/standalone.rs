//! Decides whether a pod runs without any API object, as static pods and their mirror pods must.

use serde_json::Value;

use crate::references::References;
use shoal_kube::Typed;
use shoal_kube::json::list;

/// The fields of volumes and projections that need no API object. A source that Kubernetes adds is rejected until it is
/// listed here.
const STANDALONE_FIELDS: &str = "name projected downwardAPI emptyDir hostPath image nfs gitRepo fc iscsi flexVolume \
    awsElasticBlockStore azureDisk cephfs cinder flocker gcePersistentDisk photonPersistentDisk portworxVolume quobyte \
    rbd scaleIO storageos vsphereVolume";

/// Returns a resource of which the pod `spec` needs an object, like `HasAPIObjectReference` in Kubernetes.
///
/// # Errors
/// If `spec` is not a `PodSpec`.
pub fn needed_resource(spec: &Value) -> serde_json::Result<Option<&'static str>> {
    let found = References::of(&Typed::from_value(spec)?);
    let named = [
        (&found.service_accounts, "serviceaccounts"),
        (&found.secrets, "secrets"),
        (&found.config_maps, "configmaps"),
        (&found.claims, "persistentvolumeclaims"),
        (&found.resource_claims, "resourceclaims"),
    ];
    if let Some((_, resource)) = named.into_iter().find(|(names, _)| !names.is_empty()) {
        return Ok(Some(resource));
    }
    let volumes = list(spec, "/volumes");
    let sources = volumes.iter().chain(volumes.iter().flat_map(|volume| list(volume, "/projected/sources")));
    let mut fields = sources.filter_map(Value::as_object).flatten().filter(|(_, source)| !source.is_null());
    Ok(fields.find_map(|(field, _)| resource_of(field)))
}

fn resource_of(field: &str) -> Option<&'static str> {
    match field {
        "csi" => Some("csidrivers"),
        "glusterfs" => Some("endpoints"),
        "azureFile" => Some("secrets"),
        "serviceAccountToken" => Some("serviceaccounts"),
        "clusterTrustBundle" => Some("clustertrustbundles"),
        "podCertificate" => Some("podcertificates"),
        _ if STANDALONE_FIELDS.split(' ').any(|known| known == field) => None,
        _ => Some("volume sources of an unknown type"),
    }
}
