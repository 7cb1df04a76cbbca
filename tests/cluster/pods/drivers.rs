//! What drivers give to real containers: enforced sizes, block devices, parts of claims, propagation, NFS.

use std::process::Command;

use super::super::node::{Node, run};
use super::{becomes, inside, node_on, on_both_runtimes, pod, ready, shell, until};

const MOUNTED: &str = "volumeMounts: [{name: data, mountPath: /data}]";
const CLAIMED: &str = "persistentVolumeClaim: {claimName: data}";

fn claim(more: &str) -> String {
    format!(
        "---\napiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {{name: data}}\n\
         spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 16Mi}}}}, {more}}}\n"
    )
}

fn user(name: &str, source: &str, rest: &str) -> String {
    pod(name, &format!("  volumes: [{{name: data, {source}}}]\n"), &[shell("trap exit TERM; sleep 3600 & wait", rest)])
}

fn says(node: &Node, pod: &str, script: &str) -> String {
    ready(node, pod);
    inside(node, pod, "main", script)
}

fn hears(node: &Node, reason: &str, part: &str) {
    node.eventually(&["get", "events", &format!("--field-selector=reason={reason}")], |all| all.contains(part));
}

fn grow(node: &Node) {
    node.kubectl(&["patch", "pvc", "data", "-p", r#"{"spec":{"resources":{"requests":{"storage":"48Mi"}}}}"#]);
}

fn metrics(node: &Node, wanted: &str) {
    node.eventually(&["get", "--raw", "/api/v1/nodes/node-a/proxy/metrics"], |all| all.contains(wanted));
}

#[test]
fn a_claim_on_an_image_is_bounded_grows_and_has_no_way_out() {
    let mut node = node_on(None);
    let class = "apiVersion: storage.k8s.io/v1\nkind: StorageClass\nmetadata: {name: sized}\nprovisioner: local.shoal.dev\n\
        parameters: {enforce: loop}\nmountOptions: [noexec]\nvolumeBindingMode: WaitForFirstConsumer\nallowVolumeExpansion: true\n";
    node.apply(&[class, &claim("storageClassName: sized"), &user("first", CLAIMED, MOUNTED)].concat());
    let fill = "dd if=/dev/zero of=/data/fill bs=1M count=20 2>/dev/null && echo fits; rm /data/fill";
    let plant =
        "cd /data; mkdir db; echo kept >db/row; ln -s db in; ln -s /etc out; grep -c '/data .*noexec' /proc/mounts";
    assert_eq!(says(&node, "first", &format!("{fill}; {plant}")), "1");
    metrics(&node, "kubelet_volume_stats_used_bytes{namespace=\"default\",persistentvolumeclaim=\"data\"} ");
    grow(&node);
    node.eventually(&["get", "events"], |all| all.contains("FileSystemResize"));
    node.kill_node_process();
    node.launch();
    node.kubectl(&["delete", "pod", "first"]);

    let with = |name: &str, how: &str, rest: &str| {
        user(name, CLAIMED, &format!("volumeMounts: [{{name: data, mountPath: /data, {how}}}], {rest}"))
    };
    let pods = [
        with("in", "subPath: in", ""),
        with("out", "subPath: out", ""),
        with("tells", "mountPropagation: Bidirectional", "securityContext: {privileged: true}"),
        with("hears", "mountPropagation: HostToContainer", ""),
    ];
    node.apply(&pods.concat());
    assert_eq!(says(&node, "in", &format!("cat /data/row; {fill}")), "kept\nfits");
    node.eventually(&["get", "pvc", "data", "-o=jsonpath={.status.capacity.storage}{.status.conditions[*].type}"], |is| {
        is == "48MiUnused"
    });
    hears(&node, "Failed", "escapes its base directory");
    ready(&node, "hears");
    says(&node, "tells", "mkdir /data/m; mount -t tmpfs none /data/m && echo passed >/data/m/on");
    assert_eq!(says(&node, "hears", "cat /data/m/on"), "passed");
    node.kubectl(&["delete", "pods,pvc", "--all", "--timeout=90s"]);
    node.eventually(&["get", "pv", "-o=name"], str::is_empty);
    node.shoal(&["undo", "--purge", "pvc/data"]);
    let left = |name| crate::disks::count_entries(&node.kubeconfig().with_file_name(name));
    // The one entry is the empty trash.
    until("what is left", &[1, 0, 0, 0], || ["volumes", "volumes/.trash", "mounted", "plugins/staging"].map(left));
}

#[test]
fn a_block_claim_is_a_device_for_those_who_have_it() {
    on_both_runtimes(|node| {
        let device = |path: &str| {
            format!("volumeDevices: [{{name: data, devicePath: {path}}}], securityContext: {{runAsUser: 7}}")
        };
        let objects = [
            claim("volumeMode: Block"),
            user("writer", CLAIMED, &device("/dev/xvda")),
            user("reader", "persistentVolumeClaim: {claimName: data, readOnly: true}", &device("/mnt/disk")),
            user("stranger", "emptyDir: {}", ""),
            user("mistaken", CLAIMED, MOUNTED),
        ];
        node.apply(&objects.concat());
        let numbers = says(node, "writer", "echo kept >/dev/xvda; printf '%d ' $(stat -c '0x%t 0x%T' /dev/xvda)");
        assert_eq!(says(node, "reader", "(echo lost >/mnt/disk) 2>/dev/null; head -c4 /mnt/disk"), "kept");
        let stolen = says(node, "stranger", &format!("mknod /dev/x b {numbers} && head -c4 /dev/x 2>&1; true"));
        assert!(stolen.contains("not permitted"), "{stolen}");
        hears(node, "FailedMount", "has volumeMode Block");
        grow(node);
        hears(node, "FileSystemResizeSuccessful", "data");
        assert_eq!(says(node, "writer", "blockdev --getsize64 /dev/xvda"), (48 << 20).to_string());
    });
}

#[test]
#[ignore = "needs an NFS server: scripts/soak vm-storage"]
fn an_nfs_server_that_hangs_stops_only_its_own_pods() {
    let (mut node, export) = (node_on(None), tempfile::tempdir_in("/srv/nfs").unwrap());
    let nfs = format!("nfs: {{server: 127.0.0.1, path: {:?}}}", export.path());
    let volume = format!(
        "apiVersion: v1\nkind: PersistentVolume\nmetadata: {{name: nfs}}\n\
         spec: {{accessModes: [ReadWriteOnce], capacity: {{storage: 1Gi}}, mountOptions: [hard], {nfs}}}\n"
    );
    node.apply(
        &[volume, claim("storageClassName: ''"), user("claimed", CLAIMED, MOUNTED), user("inline", &nfs, MOUNTED)]
            .concat(),
    );
    says(&node, "claimed", "echo kept >/data/row");
    assert_eq!(says(&node, "inline", "cat /data/row"), "kept");

    let nft = |rules: &str| run(Command::new("nft").arg(rules));
    nft("table ip hung { chain in { type filter hook input priority 0; tcp dport 2049 drop; }; }");
    node.apply(&user("late", &nfs, MOUNTED));
    metrics(&node, "kubelet_running_pods 2");
    hears(&node, "FailedMount", "mount.nfs");
    node.kill_node_process();
    node.launch();
    node.apply(&user("other", "emptyDir: {}", MOUNTED));
    ready(&node, "other");
    node.kubectl(&["delete", "pod", "other", "inline", "--timeout=90s"]);
    becomes(&node, "late", ".status.phase", "Pending");

    nft("delete table ip hung");
    assert_eq!(["claimed", "late"].map(|pod| says(&node, pod, "cat /data/row")), ["kept"; 2]);
    node.kubectl(&["delete", "pods", "--all", "--timeout=90s"]);
    assert!(export.path().join("row").exists());
}

#[test]
#[ignore = "needs an NFS server: scripts/soak vm-swap-nfs"]
fn nfs_class_gives_each_claim_a_shared_directory() {
    let (node, export) = (node_on(None), tempfile::tempdir_in("/srv/nfs").unwrap());
    let class_and_claim = |name: &str, path: &str, more: &str| {
        let claim = claim(&format!("storageClassName: {name}")).replace("name: data", &format!("name: {name}"));
        format!(
            "---\napiVersion: storage.k8s.io/v1\nkind: StorageClass\nmetadata: {{name: {name}}}\nprovisioner: nfs.shoal.dev\n\
             parameters: {{server: 127.0.0.1, path: {:?}, {more}}}\n{}",
            export.path().join(path),
            claim.replace("ReadWriteOnce", "ReadWriteMany")
        )
    };
    let objects = [
        class_and_claim("data", "", ""),
        class_and_claim("scratch", "", "archiveOnDelete: 'false'"),
        class_and_claim("mistyped", "absent", ""),
        user("writer", CLAIMED, &format!("{MOUNTED}, securityContext: {{runAsUser: 7}}")),
        user("reader", CLAIMED, MOUNTED),
        user("other", "persistentVolumeClaim: {claimName: scratch}", MOUNTED),
    ];
    node.apply(&objects.concat());
    says(&node, "writer", "echo kept >/data/row");
    assert_eq!(says(&node, "reader", "cat /data/row"), "kept");
    assert_eq!(says(&node, "other", "touch /data/own; ls /data"), "own");
    hears(&node, "ProvisioningFailed", "No such file or directory");
    assert_eq!(node.kubectl(&["get", "pvc", "-o=jsonpath={.items[*].status.phase}"]), "Bound Pending Bound");

    let volume = node.kubectl(&["get", "pvc", "data", "-o=jsonpath={.spec.volumeName}"]);
    node.kubectl(&["delete", "pods,pvc", "--all", "--timeout=300s"]);
    node.eventually(&["get", "pv", "-o=name"], str::is_empty);
    let left: Vec<_> = std::fs::read_dir(export.path()).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert_eq!(left, [export.path().join(format!("archived-default-data-{volume}"))]);
    assert_eq!(std::fs::read_to_string(left[0].join("row")).unwrap(), "kept\n");
    node.shoal(&["undo", "pvc/data"]);
    node.apply(&user("reader", CLAIMED, MOUNTED));
    assert_eq!(says(&node, "reader", "cat /data/row"), "kept");
}
