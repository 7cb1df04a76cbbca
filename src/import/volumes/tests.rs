//! Tests of the translation and placement of volumes.

use super::copy_pod::{CopyPodOptions, default_image, manifest};
use super::*;
use crate::objects::{ImportOptions, parse_key};
use shoal_plan::storage::DEFAULT_CLASS;

#[derive(Default)]
struct Clusters {
    source: ClusterObjects,
    target: ClusterObjects,
    options: ImportOptions,
}

impl Clusters {
    /// The source has the nodes `old1` and `old2`. `nodes` are the names and boot IDs of the target's.
    fn new(nodes: &[(&str, &str)]) -> Self {
        let node = |&(name, boot_id): &(&str, &str)| {
            let metadata = json!({ "name": name, "labels": { "kubernetes.io/hostname": format!("host-{name}") } });
            let status = json!({ "nodeInfo": { "bootID": boot_id, "machineID": name } });
            (key(&format!("nodes/{name}")), json!({ "metadata": metadata, "status": status }))
        };
        let source = [("old1", "boot1"), ("old2", "boot2")].iter().map(node).collect_tree();
        Self { source, target: nodes.iter().map(node).collect_tree(), ..Self::default() }
    }

    /// Adds a volume and its claim, which have the same name.
    fn add_volume(&mut self, name: &str, node: &str, mut spec: Value) -> &mut Value {
        let uid = format!("claim-{name}");
        let metadata = json!({ "uid": uid, "annotations": { SELECTED_NODE: node } });
        let claim = json!({ "metadata": metadata, "spec": { "volumeName": name }, "status": { "phase": "Bound" } });
        self.source.insert(key(&format!("persistentvolumeclaims/shop/{name}")), claim);
        let on_node = json!({ "key": "kubernetes.io/hostname", "operator": "In", "values": [format!("host-{node}")] });
        spec["nodeAffinity"] = json!({ "required": { "nodeSelectorTerms": [{ "matchExpressions": [on_node] }] } });
        spec["claimRef"] = json!({ "namespace": "shop", "name": name, "uid": uid });
        spec[RECLAIM_POLICY] = json!("Delete");
        let volume = json!({ "metadata": { "name": name, "uid": name, "finalizers": ["old"] }, "spec": spec });
        self.source.entry(key(&format!("persistentvolumes/{name}"))).or_insert(volume)
    }

    fn translate(&self) -> (Vec<VolumeImport>, ClusterObjects, ImportReport) {
        let context = ImportContext { source: &self.source, target: &self.target, options: &self.options };
        let mut objects = self.source.clone();
        let mut report = ImportReport::default();
        (translate(&context, &mut objects, &mut report), objects, report)
    }

    fn nodes(&self) -> Vec<String> {
        self.translate().0.into_iter().map(|volume| volume.node).collect()
    }
}

fn key(text: &str) -> ObjectKey {
    parse_key(text).unwrap()
}

fn directory(path: &str) -> Value {
    json!({ "hostPath": { "path": path } })
}

#[test]
fn local_path_volume_keeps_its_identity() {
    let mut clusters = Clusters::new(&[("new", "boot1")]);
    annotate(clusters.add_volume("a", "old1", directory("/storage/claim-a")), PROVISIONED_BY, "rancher.io/local-path");
    let (_, objects, report) = clusters.translate();
    let volume = &objects[&key("persistentvolumes/a")];
    for (pointer, expected) in [
        ("/metadata/uid", json!("a")),
        ("/metadata/finalizers", json!([VOLUME_PROTECTION])),
        ("/spec/claimRef/uid", json!("claim-a")),
        ("/spec/hostPath", Value::Null),
        ("/spec/csi/volumeAttributes", json!({ "node": "new", "enforce": "none" })),
        ("/spec/persistentVolumeReclaimPolicy", json!("Delete")),
    ] {
        assert_eq!(*at(volume, pointer), expected, "{pointer}");
    }
    assert_eq!(annotation(volume, local::STATE), local::PROVISIONED);
    assert_eq!(annotation(&objects[&key("persistentvolumeclaims/shop/a")], SELECTED_NODE), "");
    assert!(report.warnings.is_empty() && !report.is_blocked(), "{report:?}");
}

#[test]
fn volume_source_decides_whether_data_is_copied() {
    for (spec, copied, is_blocked) in [
        (json!({ "local": { "path": "/data" } }), 1, false),
        (json!({ "csi": { "driver": "driver.longhorn.io" } }), 1, false),
        (json!({ "csi": { "driver": "rawfile.csi.openebs.io" } }), 1, false),
        (json!({ "csi": { "driver": "nfs.csi.k8s.io" } }), 0, false),
        (json!({ "nfs": { "server": "nas", "path": "/export" } }), 0, false),
        (json!({ "hostPath": { "path": "/run/socket", "type": "Socket" } }), 0, false),
        (json!({ "local": { "path": "/dev/sdb" }, "volumeMode": "Block" }), 0, true),
    ] {
        let mut clusters = Clusters::new(&[("new", "")]);
        clusters.add_volume("a", "old1", spec.clone());
        let (volumes, objects, report) = clusters.translate();
        assert_eq!((volumes.len(), report.is_blocked()), (copied, is_blocked), "{spec}");
        assert_eq!(objects[&key("persistentvolumes/a")]["spec"][RECLAIM_POLICY], "Retain", "{spec}");
    }
}

#[test]
fn unusable_volume_name_needs_a_decision() {
    for (name, is_blocked) in [("a.b".to_owned(), true), ("a".repeat(65), true), ("a".repeat(64), false)] {
        let mut clusters = Clusters::new(&[("new", "")]);
        clusters.add_volume(&name, "old1", directory("/a"));
        assert_eq!(clusters.translate().2.is_blocked(), is_blocked, "{name}");
    }
}

#[test]
fn new_effect_of_fs_group_is_reported() {
    for (spec, expected) in [(directory("/a"), true), (json!({ "local": { "path": "/a" } }), false)] {
        let mut clusters = Clusters::new(&[("new", "")]);
        clusters.add_volume("a", "old1", spec);
        let volume = json!({ "persistentVolumeClaim": { "claimName": "a" } });
        let pod = json!({ "kind": "Pod", "spec": { "securityContext": { "fsGroup": 7 }, "volumes": [volume] } });
        clusters.source.insert(key("pods/shop/web"), pod);
        assert_eq!(clusters.translate().2.warnings.iter().any(|entry| entry.message.contains("group 7")), expected);
    }
}

#[test]
fn half_of_a_binding_is_reported() {
    for (removed, is_blocked) in [("persistentvolumeclaims/shop/a", false), ("persistentvolumes/a", true)] {
        let mut clusters = Clusters::new(&[("new", "")]);
        clusters.add_volume("a", "old1", directory("/a"));
        clusters.source.remove(&key(removed));
        let (_, objects, report) = clusters.translate();
        assert!(!objects.contains_key(&key("persistentvolumes/a")));
        assert_eq!((report.is_blocked(), report.warnings.is_empty()), (is_blocked, is_blocked), "{removed}");
    }
}

#[test]
fn shared_directory_needs_a_decision() {
    for (node, path, is_blocked) in
        [("old1", "/media/films", true), ("old1", "/media2", false), ("old2", "/media", false)]
    {
        let mut clusters = Clusters::new(&[("new", "")]);
        clusters.add_volume("a", "old1", directory("/media"));
        clusters.add_volume("b", node, directory(path));
        assert_eq!(clusters.translate().2.is_blocked(), is_blocked, "{node} {path}");
    }
}

#[test]
fn placement_prefers_the_mapping_then_the_machine_then_the_name() {
    for (boot_id, mapped, path, node, is_same_machine) in [
        ("boot1", Some("big"), "/claim-a", "big", false),
        ("boot1", None, "/claim-a", "twin", true),
        ("boot1", None, "/data", "twin", false),
        ("other", None, "/claim-a", "old1", false),
    ] {
        let mut clusters = Clusters::new(&[("big", ""), ("old1", ""), ("twin", boot_id)]);
        clusters.options.node_map.extend(mapped.map(|new| ("old1".to_owned(), new.to_owned())));
        clusters.add_volume("a", "old1", directory(path));
        let volume = clusters.translate().0.remove(0);
        assert_eq!((volume.node.as_str(), volume.is_same_machine), (node, is_same_machine), "{boot_id} {path}");
    }
}

#[test]
fn placement_spreads_volumes_unless_a_pod_uses_both() {
    let mut clusters = Clusters::new(&[("x", ""), ("y", "")]);
    clusters.add_volume("a", "old1", directory("/a"));
    clusters.add_volume("b", "old2", directory("/b"));
    assert_eq!(clusters.nodes(), ["x", "y"]);
    let imported = clusters.translate().0.remove(1);
    let volumes = ["a", "b"].map(|name| json!({ "persistentVolumeClaim": { "claimName": name } }));
    clusters.source.insert(key("pods/shop/web"), json!({ "kind": "Pod", "spec": { "volumes": volumes } }));
    assert_eq!(clusters.nodes(), ["x", "x"]);
    clusters.target.insert(imported.key(), imported.object);
    assert_eq!(clusters.nodes(), ["y", "y"]);
}

#[test]
fn storage_classes_have_one_default() {
    for target_has_default in [true, false] {
        let mut clusters = Clusters::default();
        let name = key("storageclasses.storage.k8s.io/local-path");
        let metadata = json!({ "annotations": { DEFAULT_CLASS: "true" } });
        clusters.source.insert(name.clone(), json!({ "metadata": metadata, "provisioner": "rancher.io/local-path" }));
        clusters.target.insert(key("storageclasses.storage.k8s.io/local"), local::class(target_has_default));
        let (_, objects, _) = clusters.translate();
        assert_eq!(objects[&name]["provisioner"], local::PROVISIONER);
        assert_ne!(annotation(&objects[&name], DEFAULT_CLASS) == "true", target_has_default);
    }
}

#[test]
fn existing_data_is_replaced_only_on_request() {
    let data = |has_object, is_busy, is_source_stopped| {
        Some(ExistingData { has_object, is_unchanged_import: false, is_busy, is_source_stopped })
    };
    let unchanged = |has_object, is_busy| {
        Some(ExistingData { has_object, is_unchanged_import: true, is_busy, is_source_stopped: false })
    };
    for (existing, may_overwrite, expected) in [
        (None, true, Some(CopyAction::Copy)),
        (unchanged(false, false), false, Some(CopyAction::Refresh)),
        (unchanged(false, true), false, None),
        (unchanged(true, false), false, None),
        (data(true, true, true), false, Some(CopyAction::Keep)),
        (data(true, false, false), false, None),
        (data(false, false, true), false, None),
        (data(true, true, false), true, None),
        (data(true, false, false), true, Some(CopyAction::Overwrite)),
    ] {
        assert_eq!(CopyAction::choose(existing, may_overwrite).ok(), expected, "{existing:?} {may_overwrite}");
    }
}

#[test]
fn copy_pod_mounts_the_data_read_only() {
    let mut clusters = Clusters::new(&[("new", "")]);
    clusters.add_volume("a", "old2", directory("/a"));
    let config = json!({ "data": { "helperPod.yaml": "containers:\n- name: a\n  image: \"mirror/busybox:1\"\n" } });
    clusters.source.insert(key("configmaps/kube-system/local-path-config"), config);
    let volume = clusters.translate().0.remove(0);
    let image = default_image(&clusters.source);
    assert_eq!(image, "mirror/busybox:1");
    for (uses_host_paths, namespace) in [(true, "kube-system"), (false, "shop")] {
        let options = CopyPodOptions { image, scope: "", architecture: "amd64", uses_host_paths, has_limits: false };
        let pod = manifest(&[&volume], &options);
        assert_eq!((text(&pod, "/metadata/namespace"), text(&pod, "/spec/nodeName")), (namespace, "old2"));
        assert_eq!(at(&pod, "/spec/containers/0/volumeMounts/1/readOnly").as_bool(), Some(true));
    }
}
