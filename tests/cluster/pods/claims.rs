//! Persistent volumes in real containers: the data outlives pods and the node's process, and goes with its claim.

use super::super::node::text;
use super::{inside, node_on, pod, ready, shell, until};

const CLAIM: &str = "accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}";

fn mounting() -> String {
    shell("exec sleep 3600", "volumeMounts: [{name: data, mountPath: /data}]")
}

#[test]
fn a_stateful_set_keeps_its_data_until_its_claim_is_deleted() {
    let mut node = node_on(None);
    let file = node.data.path().join("db.yaml");
    let set = format!(
        "apiVersion: apps/v1\nkind: StatefulSet\nmetadata: {{name: db}}\nspec:\n  replicas: 2\n  selector: {{matchLabels: {{app: db}}}}\n  \
         volumeClaimTemplates: [{{metadata: {{name: data}}, spec: {{{CLAIM}}}}}]\n  template:\n    metadata: {{labels: {{app: db}}}}\n    \
         spec: {{terminationGracePeriodSeconds: 1, securityContext: {{runAsUser: 7, fsGroup: 9}}, containers: [{}]}}\n",
        mounting()
    );
    std::fs::write(&file, &set).unwrap();
    node.eventually(&["get", "storageclass"], |classes| classes.contains("local (default)"));
    until("planned pods with a node", &2, || node.shoal(&["plan", "-f", text(&file)]).matches("node-a").count());
    node.apply(&set);
    ready(&node, "db-1");
    assert_eq!(inside(&node, "db-0", "main", "echo kept > /data/row; stat -c %g /data/row"), "9");
    node.kill_node_process();
    node.launch();
    node.kubectl(&["delete", "pod", "db-0"]);
    ready(&node, "db-0");
    assert_eq!(
        [inside(&node, "db-0", "main", "cat /data/row"), inside(&node, "db-1", "main", "ls /data")],
        ["kept", ""]
    );
    node.kubectl(&["patch", "pvc", "data-db-0", "-p", r#"{"spec":{"resources":{"requests":{"storage":"3Gi"}}}}"#]);
    node.eventually(&["get", "pvc", "data-db-0"], |row| row.contains("3Gi"));

    for (who, status, why) in [
        ("node-b", r#"{"capacity":{"storage":"9Gi"}}"#, "no pod bound to this node"),
        ("node-a", r#"{"phase":"Lost"}"#, "may not change"),
    ] {
        let mut claim: serde_json::Value =
            serde_json::from_str(&node.kubectl(&["get", "pvc", "data-db-1", "-o=json"])).unwrap();
        claim["status"] = serde_json::from_str(status).unwrap();
        std::fs::write(&file, claim.to_string()).unwrap();
        let (who, path) = (
            format!("--as=system:node:{who}"),
            "--raw=/api/v1/namespaces/default/persistentvolumeclaims/data-db-1/status",
        );
        let refused = node.try_kubectl(&[
            "replace",
            path,
            "-f",
            text(&file),
            "--validate=false",
            &who,
            "--as-group=system:nodes",
        ]);
        assert!(refused.as_ref().is_err_and(|said| said.contains(why)), "{refused:?}");
    }
    let volume = node.kubectl(&["get", "pvc", "data-db-0", "-o=jsonpath={.spec.volumeName}"]);
    let said = "annotations: {local.shoal.dev/state: deleted}";
    // Only the agent may report a volume's state; a client with the node's name may not.
    let why = "cannot patch resource \"persistentvolumes\"";
    for (who, change) in [("node-b", said), ("node-a", said), ("node-a", "labels: {a: b}")] {
        std::fs::write(
            &file,
            format!("apiVersion: v1\nkind: PersistentVolume\nmetadata: {{name: {volume}, {change}}}\n"),
        )
        .unwrap();
        let who = format!("--as=system:node:{who}");
        let refused = node.try_kubectl(&[
            "apply",
            "--server-side",
            "--force-conflicts",
            "-f",
            text(&file),
            &who,
            "--as-group=system:nodes",
        ]);
        assert!(refused.as_ref().is_err_and(|said| said.contains(why)), "{refused:?}");
    }
    let row = node.kubeconfig().with_file_name("volumes").join(volume).join("row");
    node.kubectl(&["delete", "pvc", "data-db-0", "--wait=false"]);
    assert!(node.kubectl(&["get", "pvc", "data-db-0"]).contains("Terminating") && row.exists());
    node.kubectl(&["delete", "statefulset", "db"]);
    node.eventually(&["get", "pv", "-o=jsonpath={.items[*].spec.claimRef.name}"], |left| left == "data-db-1");
    assert!(!row.exists());
}

#[test]
fn an_ephemeral_claim_goes_with_its_pod_and_a_volume_made_by_hand_stays() {
    let (node, host) = (node_on(None), tempfile::tempdir().unwrap());
    std::fs::write(host.path().join("row"), "by hand").unwrap();
    node.apply(&format!(
        "apiVersion: v1\nkind: PersistentVolume\nmetadata: {{name: own}}\nspec: {{accessModes: [ReadWriteOnce], capacity: {{storage: 1Gi}}, \
         hostPath: {{path: {:?}}}}}\n---\napiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {{name: own}}\nspec: {{storageClassName: '', {CLAIM}}}\n",
        host.path()
    ));
    let scratch = format!("ephemeral: {{volumeClaimTemplate: {{spec: {{{CLAIM}}}}}}}");
    for (name, source, reads) in [
        ("scratch", &*scratch, "new"),
        ("reader", "persistentVolumeClaim: {claimName: own, readOnly: true}", "by hand"),
    ] {
        node.apply(&pod(name, &format!("  volumes: [{{name: data, {source}}}]\n"), &[mounting()]));
        ready(&node, name);
        assert_eq!(inside(&node, name, "main", "(echo new > /data/row) 2>/dev/null; cat /data/row"), reads);
    }
    let grown =
        node.try_kubectl(&["patch", "pvc", "own", "-p", r#"{"spec":{"resources":{"requests":{"storage":"3Gi"}}}}"#]);
    assert!(grown.is_err_and(|why| why.contains("must support resize")));
    node.kubectl(&["delete", "pod/scratch", "pod/reader", "pvc/own"]);
    node.eventually(&["get", "pv,pvc", "-o=jsonpath={.items[*].metadata.name} {.items[*].status.phase}"], |left| {
        left == "own Released"
    });
    assert!(host.path().join("row").exists());
}
