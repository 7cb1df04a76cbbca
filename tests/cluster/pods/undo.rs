//! `shoal undo` with the data of local volumes.

use std::fs;

use super::super::node::{Node, SHOAL, outcome, text};
use super::{node_on, shell, until};

fn kubectl(node: &Node, line: &str) -> String {
    node.kubectl(&["-n", "shop"].into_iter().chain(line.split(' ')).collect::<Vec<_>>())
}

fn undo(node: &Node, line: &str) -> Result<String, String> {
    outcome(
        &node
            .command(SHOAL, &["undo", "-n", "shop"].into_iter().chain(line.split(' ')).collect::<Vec<_>>())
            .output()
            .unwrap(),
    )
}

/// The number of times that a pod has started on the volume.
fn starts(node: &Node) -> String {
    node.eventually(&["-n", "shop", "logs", "db-0"], |log| log.ends_with('\n')).trim().to_owned()
}

/// A node on which the StatefulSet `db` has started once. `when` selects the event that deletes its claim.
fn node_with_database(when: &str) -> Node {
    crate::disks::use_separate();
    let node = node_on(None);
    let container = shell(
        "echo >>/data/starts; wc -l </data/starts; exec sleep 3600",
        "volumeMounts: [{name: data, mountPath: /data}]",
    );
    node.apply(&format!(
        "apiVersion: v1\nkind: Namespace\nmetadata: {{name: shop}}\n---\napiVersion: apps/v1\nkind: StatefulSet\n\
         metadata: {{name: db, namespace: shop}}\nspec: {{selector: {{matchLabels: {{app: db}}}}, \
         persistentVolumeClaimRetentionPolicy: {{{when}: Delete}}, template: {{metadata: {{labels: {{app: db}}}}, \
         spec: {{terminationGracePeriodSeconds: 1, containers: [{container}]}}}}, volumeClaimTemplates: [{{metadata: {{name: data}}, \
         spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 32Mi}}}}}}}}]}}\n"
    ));
    assert_eq!(starts(&node), "1");
    node
}

#[test]
fn undo_restores_a_namespace_and_a_claim_with_their_data() {
    let node = node_with_database("whenDeleted");
    kubectl(&node, "create rolebinding jane --clusterrole=edit --user=jane");
    kubectl(&node, r#"patch serviceaccount default -p {"imagePullSecrets":[{"name":"registry"}]}"#);
    let job = |name: &str, script: &str| {
        format!(
            "---\napiVersion: batch/v1\nkind: Job\nmetadata: {{name: {name}, namespace: shop}}\nspec: {{backoffLimit: 0, template: \
             {{spec: {{restartPolicy: Never, terminationGracePeriodSeconds: 1, containers: [{}]}}}}}}\n",
            shell(script, "")
        )
    };
    node.apply(&(job("running", "exec sleep 3600") + &job("finished", "true")));
    kubectl(&node, "wait --for=condition=Complete job/finished --timeout=90s");
    kubectl(
        &node,
        "run bare --image=shoal.local/toolbox:latest --image-pull-policy=Never --overrides={\"spec\":{\"schedulerName\":\"none\"}}",
    );
    let trash = node.kubeconfig().with_file_name("volumes").join(".trash");
    let trashed = trash.join(kubectl(&node, "get pvc data-db-0 -o=jsonpath={.spec.volumeName}"));

    // The undo begins while the namespace is still terminating.
    kubectl(&node, "delete namespace shop --wait=false");
    undo(&node, "namespace/shop").unwrap();
    assert_eq!(starts(&node), "2");
    assert_eq!(kubectl(&node, "get jobs -o=name").trim(), "job.batch/running");
    kubectl(&node, "get pod/bare");
    assert_eq!(kubectl(&node, "get serviceaccount default -o=jsonpath={.imagePullSecrets[0].name}"), "registry");
    assert_eq!(kubectl(&node, "get pvc data-db-0 -o=jsonpath={.metadata.ownerReferences[*].name}"), "db");

    // A user without access to PersistentVolumes gets her own back.
    let jane = node.kubeconfig().with_file_name("jane.kubeconfig");
    node.shoal(&["user", "create", "jane", "--output", text(&jane)]);
    let as_jane = |line: &str| undo(&node, &format!("{line} --kubeconfig {}", text(&jane)));
    let delete = || {
        kubectl(&node, "delete statefulset db");
        node.eventually(&["get", "pv", "-o=name"], str::is_empty);
        assert!(trashed.join("starts").exists());
    };
    delete();
    as_jane("statefulset/db").unwrap();
    assert_eq!(starts(&node), "3");

    // Without its data the StatefulSet starts only if the user accepts that.
    delete();
    fs::remove_file(trashed.with_extension("note")).unwrap();
    assert!(as_jane("statefulset/db").is_err());
    assert_eq!(kubectl(&node, "get statefulsets -o=name"), "");
    assert!(as_jane("statefulset/db --allow-empty-volumes").unwrap().contains("its volume is empty"));
    assert_eq!(starts(&node), "1");

    delete();
    assert!(as_jane("--purge statefulset/db").unwrap().contains("volumes: 1"));
    until("the files in the trash", &0, || fs::read_dir(&trash).unwrap().count());
    node.eventually(&["get", "pv", "-o=name"], str::is_empty);
    assert!(as_jane("pvc/data-db-0").is_err_and(|message| message.contains("has no history")));
}

#[test]
fn undo_returns_the_data_after_a_scale_down_and_after_a_restore() {
    let node = node_with_database("whenScaled");
    let backup = node.kubeconfig().with_file_name("objects.backup");
    node.shoal(&["backup", text(&backup), "--plain"]);

    kubectl(&node, "scale statefulset db --replicas=0");
    node.eventually(&["-n", "shop", "get", "pvc", "-o=name"], str::is_empty);
    let report = undo(&node, "statefulset/db").unwrap();
    assert!(report.contains("data-db-0 restored") && report.contains("db reverted"), "{report}");
    assert_eq!(starts(&node), "2");

    // A backup of objects brings back the UIDs, and leaves the data in the trash.
    kubectl(&node, "delete namespace shop");
    node.eventually(&["get", "pv", "-o=name"], str::is_empty);
    node.shoal(&["restore", text(&backup), "--namespace", "shop"]);
    let is_listed = || node.shoal(&["history", "--deleted", "-A"]).contains("namespaces/shop");
    assert!(is_listed());
    let report = undo(&node, "namespace/shop").unwrap();
    assert!(report.contains("data-db-0 restored"), "{report}");
    assert_eq!(starts(&node), "3");
    assert!(!is_listed());

    check_running_scale_down_needs_no_trash(&node);

    // Without the data, the replica does not return.
    let volume = kubectl(&node, "get pvc data-db-0 -o=jsonpath={.spec.volumeName}");
    kubectl(&node, "scale statefulset db --replicas=0");
    node.eventually(&["get", "pv", "-o=name"], str::is_empty);
    fs::remove_dir_all(node.kubeconfig().with_file_name("volumes").join(".trash").join(volume)).unwrap();
    let refusal = undo(&node, "statefulset/db").unwrap_err();
    assert!(refusal.contains("data-db-0 failed"), "{refusal}");
    assert_eq!(kubectl(&node, "get statefulset db -o=jsonpath={.spec.replicas}"), "0");
}

/// The pod has started three times. A finalizer keeps it terminating during the undo.
fn check_running_scale_down_needs_no_trash(node: &Node) {
    let volume_uid = || kubectl(node, "get pv -o=jsonpath={.items[*].metadata.uid}");
    let owners = ["-n", "shop", "get", "pvc/data-db-0", "-o=jsonpath={.metadata.ownerReferences[*].kind}"];
    let before = volume_uid();
    kubectl(node, r#"patch pod db-0 --type=merge -p {"metadata":{"finalizers":["example.com/wait"]}}"#);
    kubectl(node, "scale statefulset db --replicas=0");
    node.eventually(&owners, |kinds| kinds == "Pod");
    node.eventually(&["-n", "shop", "get", "pod/db-0", "-o=jsonpath={.metadata.deletionTimestamp}"], |time| {
        !time.is_empty()
    });
    undo(node, "statefulset/db --timeout=60s").unwrap();
    kubectl(node, r#"patch pod db-0 --type=merge -p {"metadata":{"finalizers":null}}"#);
    node.eventually(&["-n", "shop", "logs", "db-0"], |log| log.trim() == "4");
    node.eventually(&owners, str::is_empty);
    assert_eq!(volume_uid(), before);
}

#[test]
fn undo_moves_the_data_that_it_replaces_to_the_trash_and_a_purge_removes_it() {
    let node = node_with_database("whenDeleted");
    let [repository, passphrase, volumes] =
        ["repository", "passphrase", "volumes"].map(|name| node.kubeconfig().with_file_name(name));
    fs::write(&passphrase, "a-passphrase").unwrap();
    let rows = volumes.join(kubectl(&node, "get pvc data-db-0 -o=jsonpath={.spec.volumeName}")).join("rows");
    let trashed = || -> Vec<String> {
        let entries = fs::read_dir(volumes.join(".trash")).unwrap();
        entries.filter_map(|entry| fs::read_to_string(entry.unwrap().path().join("rows")).ok()).collect()
    };
    fs::write(&rows, "old").unwrap();
    node.shoal(&["backup", "--volumes", text(&repository), "--passphrase-file", text(&passphrase)]);
    fs::write(&rows, "new").unwrap();
    kubectl(&node, "delete namespace shop");
    node.eventually(&["get", "pv", "-o=name"], str::is_empty);
    node.shoal(&["restore", text(&repository), "--passphrase-file", text(&passphrase), "--namespace", "shop"]);
    assert_eq!(starts(&node), "2");

    let refusal = undo(&node, "pvc/data-db-0").unwrap_err();
    assert!(refusal.contains("when no pod or move uses the claim"), "{refusal}");
    assert_eq!(fs::read_to_string(&rows).unwrap(), "old");
    kubectl(&node, "scale statefulset db --replicas=0");
    node.eventually(&["-n", "shop", "get", "pods", "-o=name"], |pods| {
        pods.is_empty() && undo(&node, "pvc/data-db-0").is_ok()
    });
    assert_eq!(trashed(), ["old"]);

    assert!(undo(&node, "--purge pvc/data-db-0").unwrap().contains("volumes: 1"));
    node.eventually(&["get", "pv", "-o=name"], |names| names.lines().count() == 1);
    assert!(trashed().is_empty());
    assert_eq!(fs::read_to_string(&rows).unwrap(), "new");
}
