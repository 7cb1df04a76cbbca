//! The published ClusterTrustBundle, and the end of PodCertificateRequests.

use super::*;
use crate::tests::TestCluster;

const CA: &str = "\
-----BEGIN CERTIFICATE-----
MIHbMIGOoAMCAQICAQEwBQYDK2VwMAwxCjAIBgNVBAMMAWEwIBcNMjYxMjI4MTgw
NTUyWhgPMjEyNjEyMDQxODA1NTJaMAwxCjAIBgNVBAMMAWEwKjAFBgMrZXADIQCN
EkIvkApQgWAmXPtr2ujKY7agARDRaDFGr+/LLr1b2aMTMBEwDwYDVR0TAQH/BAUw
AwEB/zAFBgMrZXADQQDq/wvMtWdZ0FD+dG5fxviV3bXzRMbUeQz10rlgwb/D/9RZ
MGx3gsHhgCjsziKi1zzVpZBtbSvmtY42KlcyGN8A
-----END CERTIFICATE-----
";

#[test]
fn trust_bundle_follows_the_cluster_ca_once_all_replicas_serve_it() {
    let mut cluster = TestCluster::new();
    let publish = |cluster: &mut TestCluster, anchors: &str| {
        let metadata = json!({ "name": AUTHORITIES, "namespace": SYSTEM });
        cluster.put(
            json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": { "ca.crt": anchors } }),
        );
        cluster.settle(&[&TrustBundlePublisher]);
        cluster.names(id::CLUSTER_TRUST_BUNDLES)
    };
    assert!(publish(&mut cluster, CA).is_empty());
    cluster.snapshot.set_input(NewResourcesServed);
    assert_eq!(publish(&mut cluster, CA), [bundle_name(CA)]);
    assert_eq!(publish(&mut cluster, "damaged"), [bundle_name(CA)]);

    let rotated = format!("{CA}\n");
    assert_eq!(publish(&mut cluster, &rotated), [bundle_name(&rotated)]);
    let key = ObjectKey::new(id::CLUSTER_TRUST_BUNDLES, "", &bundle_name(&rotated));
    cluster.edit(&key, |bundle| bundle["spec"]["trustBundle"] = CA.into());
    cluster.settle(&[&TrustBundlePublisher]);
    assert_eq!(cluster.value(&key)["spec"], json!({ "signerName": SERVING_SIGNER, "trustBundle": rotated }));
}

#[test]
fn pod_certificate_request_is_deleted_after_15_minutes() {
    let mut cluster = TestCluster::new();
    let metadata = json!({ "name": "a", "namespace": "default" });
    cluster
        .put(json!({ "apiVersion": "certificates.k8s.io/v1", "kind": "PodCertificateRequest", "metadata": metadata }));
    for (seconds, left) in [(899, 1), (1, 0)] {
        cluster.pass(seconds);
        cluster.settle(&[&PodCertificateCleaner]);
        assert_eq!(cluster.names(id::POD_CERTIFICATE_REQUESTS).len(), left);
    }
}
