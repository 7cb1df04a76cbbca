//! Controllers of `certificates.k8s.io`: the ClusterTrustBundle of the API server's CA, and the cleaner of
//! PodCertificateRequests.

#[cfg(test)]
mod tests;

use std::fmt::Write as _;
use std::time::Duration;

use rand::Rng;
use ring::digest::{SHA256, digest};
use serde_json::json;

use shoal_kube::json::text;
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_kube::validate::trust_bundle;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::snapshot::NewResourcesServed;
use shoal_plan::{Command, Controller, Follows, Plan, Selection, Snapshot, write};

const SERVING_SIGNER: &str = "kubernetes.io/kube-apiserver-serving";
const SYSTEM: &str = "kube-system";
/// The ConfigMap with the cluster's CAs. It has two during a rotation.
const AUTHORITIES: &str = "shoal-authorities";
/// As in Kubernetes. A node that still waits for its certificate creates the request again.
const REQUEST_LIFETIME: Duration = Duration::from_mins(15);

/// Publishes the CAs of the API server's certificate as one ClusterTrustBundle. Its only key is the ConfigMap of the CAs.
#[derive(Debug, Default)]
pub struct TrustBundlePublisher;

impl Controller for TrustBundlePublisher {
    fn name(&self) -> &'static str {
        "clustertrustbundle-publisher"
    }

    fn follows(&self) -> Follows {
        const SELECTED: &[Selection] = &[Selection::of(id::CONFIG_MAPS).within(SYSTEM).named(AUTHORITIES)];
        Follows::Selected(&[id::CLUSTER_TRUST_BUNDLES], SELECTED)
    }

    fn marks(&self, object: &Object, _snapshot: &Snapshot) -> Vec<ObjectKey> {
        let authorities = ObjectKey::new(id::CONFIG_MAPS, SYSTEM, AUTHORITIES);
        if object.key == authorities || is_serving_bundle(object) { vec![authorities] } else { Vec::new() }
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        _now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let Some(authorities) = snapshot.get(key).filter(|_| snapshot.input::<NewResourcesServed>().is_some()) else {
            return Ok(Plan::default());
        };
        let authorities = authorities.value()?;
        let anchors = text(&authorities, "/data/ca.crt");
        if !trust_bundle::is_valid(anchors) {
            return Ok(Plan::default());
        }
        let name = bundle_name(anchors);
        let mut commands = Vec::new();
        if let Some(bundle) = snapshot.get(&ObjectKey::new(id::CLUSTER_TRUST_BUNDLES, "", &name)) {
            if text(&bundle.value()?, "/spec/trustBundle") != anchors {
                commands.push(write::patch(bundle, json!({ "spec": { "trustBundle": anchors } })));
            }
        } else {
            let body = json!({
                "apiVersion": "certificates.k8s.io/v1",
                "kind": "ClusterTrustBundle",
                "metadata": { "name": name },
                "spec": { "signerName": SERVING_SIGNER, "trustBundle": anchors },
            });
            commands.push(Command::Create { resource: id::CLUSTER_TRUST_BUNDLES, namespace: String::new(), body });
        }
        // Old bundles go last, so that a pod that selects the signer always finds one.
        let bundles = snapshot.list(id::CLUSTER_TRUST_BUNDLES, None);
        commands.extend(write::delete_all(bundles.filter(|one| is_serving_bundle(one) && *one.key.name != *name)));
        Ok(Plan::of(commands))
    }
}

/// Deletes old PodCertificateRequests, whatever their state.
#[derive(Debug, Default)]
pub struct PodCertificateCleaner;

impl Controller for PodCertificateCleaner {
    fn name(&self) -> &'static str {
        "podcertificaterequestcleaner"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[id::POD_CERTIFICATE_REQUESTS])
    }

    fn marks(&self, object: &Object, _snapshot: &Snapshot) -> Vec<ObjectKey> {
        object.key.is(id::POD_CERTIFICATE_REQUESTS).then(|| object.key.clone()).into_iter().collect()
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let mut plan = Plan::default();
        // An unreadable object may belong to a CustomResourceDefinition that had this name.
        if let Some(request) = snapshot.get(key).filter(|request| request.is_readable() && !request.is_terminating()) {
            let created = request.meta.creation_timestamp.as_ref().map(|time| Timestamp::from(time.0));
            if !plan.waits((created.unwrap_or_default() + REQUEST_LIFETIME).since(now)) {
                plan.commands.push(write::delete(request));
            }
        }
        Ok(plan)
    }
}

fn is_serving_bundle(object: &Object) -> bool {
    object.key.is(id::CLUSTER_TRUST_BUNDLES) && object.key.name.starts_with(&trust_bundle::name_prefix(SERVING_SIGNER))
}

/// As in Kubernetes, the name ends with 12 bytes of the content's SHA-256.
fn bundle_name(anchors: &str) -> String {
    let mut name = trust_bundle::name_prefix(SERVING_SIGNER);
    for byte in digest(&SHA256, anchors.as_bytes()).as_ref().iter().take(12) {
        let _ = write!(name, "{byte:02x}");
    }
    name
}
