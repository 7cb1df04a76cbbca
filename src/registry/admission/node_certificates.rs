//! The part of `NodeRestriction` for PodCertificateRequests. Signers trust the identities in a request's spec.

use serde_json::Value;

use super::request::AdmissionRequest;
use crate::errors::parse;
use shoal_kube::json::{at, list, text};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

/// Checks that `object` describes a pod of `node` that mounts a certificate of the signer.
pub(super) fn check_request(node: &str, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), String> {
    let spec = at(object, "/spec");
    let named_node = text(spec, "/nodeName");
    if named_node != node {
        return Err(format!("spec.nodeName is {named_node:?}, which is not the requesting node {node:?}"));
    }
    let read = |resource, namespace: &str, name: &str, uid: &str| {
        let key = ObjectKey::new(resource, namespace, text(spec, name));
        let record = request.store.get(&key).ok_or_else(|| format!("{key} does not exist"))?;
        let stored: Value = parse(&record.value).map_err(|status| status.message)?;
        let uid = text(spec, uid);
        if text(&stored, "/metadata/uid") == uid { Ok(stored) } else { Err(format!("the UID of {key} is not {uid:?}")) }
    };
    read(id::NODES, "", "/nodeName", "/nodeUID")?;
    let pod = read(id::PODS, request.namespace, "/podName", "/podUID")?;
    let name = format!("{}/{}", request.namespace, text(spec, "/podName"));
    if text(&pod, "/spec/nodeName") != node {
        return Err(format!("pod {name:?} is not running on node {node:?}"));
    }
    if at(&pod, "/metadata/annotations").get("kubernetes.io/config.mirror").is_some() {
        return Err(format!("pod {name:?} is a mirror pod"));
    }
    let account = text(spec, "/serviceAccountName");
    if text(&pod, "/spec/serviceAccountName") != account {
        return Err(format!("pod {name:?} does not use the ServiceAccount {account:?}"));
    }
    read(id::SERVICE_ACCOUNTS, request.namespace, "/serviceAccountName", "/serviceAccountUID")?;
    let signer = text(spec, "/signerName");
    let mut sources = list(&pod, "/spec/volumes").iter().flat_map(|volume| list(volume, "/projected/sources"));
    if sources.any(|source| text(source, "/podCertificate/signerName") == signer) {
        return Ok(());
    }
    Err(format!("pod {name:?} does not mount a podCertificate projected volume for signer {signer:?}"))
}
