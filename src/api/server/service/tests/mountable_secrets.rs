//! A ServiceAccount can limit the Secrets of its pods.

use super::*;

const PODS: &str = "/api/v1/namespaces/default/pods";

#[tokio::test]
async fn enforce_mountable_secrets_rejects_unlisted_secrets() {
    let api = TestApi::start().await;
    api.ok("POST", PODS, pod("running")).await;
    for (enforced, name, is_allowed) in [("true", "listed", true), ("true", "other", false), ("false", "other", true)] {
        let account = json!({
            "metadata": { "annotations": { "kubernetes.io/enforce-mountable-secrets": enforced } },
            "secrets": [{ "name": "listed" }], "imagePullSecrets": [{ "name": "listed" }],
        });
        assert_eq!(
            api.patch("/api/v1/namespaces/default/serviceaccounts/default", "merge-patch", account).await.code,
            200
        );
        let all_keys = json!([{ "name": "d", "image": "i", "envFrom": [{ "secretRef": { "name": name } }] }]);
        let one_key = json!([{ "name": "A", "valueFrom": { "secretKeyRef": { "name": name, "key": "k" } } }]);
        for (field, value) in [
            ("volumes", json!([{ "name": "v", "secret": { "secretName": name } }])),
            ("imagePullSecrets", json!([{ "name": name }])),
            ("initContainers", all_keys.clone()),
            ("containers", json!([{ "name": "c", "image": "i", "env": one_key }])),
        ] {
            let mut new = pod("new");
            new["spec"][field] = value;
            let reply = api.send("POST", &format!("{PODS}?dryRun=All"), new).await;
            assert_eq!(reply.code, if is_allowed { 201 } else { 403 }, "{field}: {reply:?}");
        }
        let debug = json!({ "spec": { "ephemeralContainers": all_keys } });
        let reply = api.patch(&format!("{PODS}/running/ephemeralcontainers?dryRun=All"), "merge-patch", debug).await;
        assert_eq!(reply.code, if is_allowed { 200 } else { 403 }, "{reply:?}");
    }
}
