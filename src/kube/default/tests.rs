//! What users see of defaulting.

use super::*;
use crate::resource::TABLE;
use crate::strategy::tests::Jane;
use crate::strategy::{self, Stamp};
use shoal_model::{Timestamp, Uid};

fn applied(kind: &str, mut value: Value) -> Value {
    let resource = TABLE.iter().find(|resource| resource.kind == kind).unwrap();
    apply(resource, &mut value);
    let once = value.clone();
    apply(resource, &mut value);
    assert_eq!(value, once, "defaulting twice changes nothing");
    value
}

/// Returns a cluster-scoped object as it is stored by a create, or by an update of `old` through a subresource.
fn stored(kind: &str, update: Option<(&Value, Option<&str>)>, body: Value) -> Value {
    let resource = TABLE.iter().find(|resource| resource.kind == kind).unwrap();
    let uid = Uid::random(&mut <rand_chacha::ChaCha12Rng as rand::SeedableRng>::seed_from_u64(1));
    let stamp = Stamp { now: Timestamp::default(), uid, suffix: "", requester: &Jane };
    let mut object = applied(kind, body);
    match update {
        Some((old, subresource)) => strategy::prepare_update(resource, subresource, old, &mut object, &stamp).unwrap(),
        None => strategy::prepare_create(resource, "", &mut object, &stamp).unwrap(),
    }
    object
}

#[test]
fn node_status_always_has_node_info_and_daemon_endpoints() {
    let mut want = json!({
        "daemonEndpoints": { "kubeletEndpoint": { "Port": 0 } },
        "nodeInfo": {
            "architecture": "", "bootID": "", "containerRuntimeVersion": "", "kernelVersion": "",
            "kubeProxyVersion": "", "kubeletVersion": "", "machineID": "", "operatingSystem": "", "osImage": "",
            "systemUUID": "",
        },
    });
    let old = stored("Node", None, json!({ "metadata": { "name": "a" } }));
    assert_eq!(old["status"], want);
    let body = json!({ "status": { "nodeInfo": { "osImage": "Debian" } } });
    want["nodeInfo"]["osImage"] = "Debian".into();
    assert_eq!(stored("Node", Some((&old, Some("status"))), body)["status"], want);
}

#[test]
fn crd_status_always_has_accepted_names() {
    let old = json!({ "metadata": { "name": "a.b.c" } });
    let spec = json!({ "group": "b.c", "names": { "kind": "A", "plural": "a" }, "scope": "Cluster" });
    let new = stored("CustomResourceDefinition", Some((&old, Some("status"))), json!({ "spec": spec, "status": {} }));
    assert_eq!(new["status"]["acceptedNames"], json!({ "kind": "", "plural": "" }));
}

#[test]
fn csi_driver_generation_starts_with_the_first_change() {
    let old = stored("CSIDriver", None, json!({ "metadata": { "name": "a" } }));
    assert_eq!(old["metadata"]["generation"], Value::Null);
    for (spec, want) in [(json!({}), Value::Null), (json!({ "podInfoOnMount": true }), json!(1))] {
        let new = stored("CSIDriver", Some((&old, None)), json!({ "spec": spec }));
        assert_eq!(new["metadata"]["generation"], want, "{spec}");
    }
}

#[test]
fn the_smallest_pod_shows_what_kubernetes_shows() {
    let pod = applied(
        "Pod",
        json!({ "metadata": { "name": "a", "creationTimestamp": null },
                                     "spec": { "containers": [{ "name": "a", "image": "nginx", "env": [] }] } }),
    );
    assert_eq!(
        pod,
        json!({
            "metadata": { "name": "a" },
            "spec": {
                "containers": [{
                    "image": "nginx", "imagePullPolicy": "Always", "name": "a", "resources": {},
                    "terminationMessagePath": "/dev/termination-log", "terminationMessagePolicy": "File",
                }],
                "dnsPolicy": "ClusterFirst", "enableServiceLinks": true, "restartPolicy": "Always", "schedulerName": "default-scheduler", "securityContext": {},
                "terminationGracePeriodSeconds": 30,
            },
            "status": {},
        })
    );
}

#[test]
fn an_image_is_pulled_always_only_by_the_tag_latest() {
    let check = |image: &str, want: &str| {
        let pod = applied("Pod", json!({ "spec": { "containers": [{ "name": "a", "image": image }] } }));
        assert_eq!(pod["spec"]["containers"][0]["imagePullPolicy"], want, "{image}");
    };
    check("nginx", "Always");
    check("nginx:latest", "Always");
    check("host:5000/nginx", "Always");
    check("nginx:1.27", "IfNotPresent");
    check("host:5000/nginx:1.27", "IfNotPresent");
    check("nginx@sha256:0123", "IfNotPresent");
    check("nginx:latest@sha256:0123", "Always");
}

#[test]
fn parts_of_pods_get_their_defaults() {
    let check = |spec: Value, pointer: &str, want: Value| {
        let pod = applied("Pod", json!({ "spec": spec }));
        assert_eq!(pod["spec"].pointer(pointer), Some(&want), "{spec}");
    };
    let container = |extra: Value| {
        let mut container = json!({ "name": "a", "image": "b:1" });
        container.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        json!({ "containers": [container] })
    };
    let volume = |source: Value| {
        let mut volume = json!({ "name": "v" });
        volume.as_object_mut().unwrap().extend(source.as_object().unwrap().clone());
        json!({ "volumes": [volume] })
    };
    check(
        container(json!({ "livenessProbe": { "httpGet": { "port": 80 } } })),
        "/containers/0/livenessProbe",
        json!({ "httpGet": { "path": "/", "port": 80, "scheme": "HTTP" }, "failureThreshold": 3, "periodSeconds": 10,
                "successThreshold": 1, "timeoutSeconds": 1 }),
    );
    check(
        container(
            json!({ "resources": { "limits": { "cpu": 0.5, "memory": "64Mi" }, "requests": { "cpu": "100m" } } }),
        ),
        "/containers/0/resources",
        json!({ "limits": { "cpu": "500m", "memory": "64Mi" }, "requests": { "cpu": "100m", "memory": "64Mi" } }),
    );
    check(
        container(json!({ "env": [{ "name": "A", "valueFrom": { "fieldRef": { "fieldPath": "metadata.name" } } }] })),
        "/containers/0/env/0/valueFrom/fieldRef",
        json!({ "apiVersion": "v1", "fieldPath": "metadata.name" }),
    );
    check(volume(json!({})), "/volumes/0", json!({ "name": "v", "emptyDir": {} }));
    check(volume(json!({ "secret": { "secretName": "s" } })), "/volumes/0/secret/defaultMode", 420.into());
    check(volume(json!({ "hostPath": { "path": "/x" } })), "/volumes/0/hostPath", json!({ "path": "/x", "type": "" }));
    check(
        json!({ "hostNetwork": true, "containers": [{ "name": "a", "ports": [{ "containerPort": 80 }] }] }),
        "/containers/0/ports/0",
        json!({ "containerPort": 80, "hostPort": 80, "protocol": "TCP" }),
    );
    check(json!({ "serviceAccount": "old" }), "/serviceAccountName", "old".into());
}

#[test]
fn workloads_get_their_defaults_and_their_templates_too() {
    let deployment = applied(
        "Deployment",
        json!({ "spec": { "template": { "spec": { "containers": [{ "name": "a", "image": "b" }] } } } }),
    );
    let spec = &deployment["spec"];
    assert_eq!(
        spec["strategy"],
        json!({ "type": "RollingUpdate", "rollingUpdate": { "maxSurge": "25%", "maxUnavailable": "25%" } })
    );
    assert_eq!([&spec["replicas"], &spec["revisionHistoryLimit"], &spec["progressDeadlineSeconds"]], [1, 10, 600]);
    assert_eq!(spec["template"]["spec"]["dnsPolicy"], "ClusterFirst");
    assert!(spec["template"]["spec"]["enableServiceLinks"].is_null(), "only pods themselves get it");
    let recreate = applied("Deployment", json!({ "spec": { "strategy": { "type": "Recreate" } } }));
    assert_eq!(recreate["spec"]["strategy"], json!({ "type": "Recreate" }));
    let rc =
        applied("ReplicationController", json!({ "spec": { "template": { "metadata": { "labels": { "a": "b" } } } } }));
    assert_eq!(rc["spec"]["selector"], json!({ "a": "b" }));
    assert_eq!(rc["metadata"]["labels"], json!({ "a": "b" }));
}

#[test]
fn services_and_small_kinds_get_their_defaults() {
    let service = applied("Service", json!({ "spec": { "ports": [{ "port": 80 }], "selector": {} } }));
    assert_eq!(
        service["spec"],
        json!({ "internalTrafficPolicy": "Cluster",
                "ports": [{ "port": 80, "protocol": "TCP", "targetPort": 80 }], "sessionAffinity": "None", "type": "ClusterIP" })
    );
    let external = applied("Service", json!({ "spec": { "type": "ExternalName", "externalName": "x.y" } }));
    assert_eq!(external["spec"], json!({ "type": "ExternalName", "externalName": "x.y", "sessionAffinity": "None" }));
    let secret = applied("Secret", json!({ "stringData": { "a": "stuff" }, "data": { "b": "Yg==" } }));
    assert_eq!(secret, json!({ "type": "Opaque", "data": { "a": "c3R1ZmY=", "b": "Yg==" } }));
    let namespace = applied("Namespace", json!({ "metadata": { "name": "a" } }));
    assert_eq!(namespace["metadata"]["labels"]["kubernetes.io/metadata.name"], "a");
}

#[test]
fn fields_that_say_the_same_twice_follow_the_single_one() {
    let check = |kind: &str, part: &str, have: Value, want: Value| {
        let mut whole = json!({});
        whole[part] = have.clone();
        assert_eq!(applied(kind, whole)[part], want, "{have}");
    };
    let ips = |ip: &str| json!({ "podIP": ip, "podIPs": [{ "ip": ip }] });
    check("Pod", "status", json!({ "podIP": "10.0.0.1" }), ips("10.0.0.1"));
    check("Pod", "status", json!({ "podIPs": [{ "ip": "10.0.0.1" }] }), ips("10.0.0.1"));
    check("Pod", "status", json!({ "podIP": "10.0.0.2", "podIPs": [{ "ip": "10.0.0.1" }] }), ips("10.0.0.2"));
    let both = json!({ "podIP": "10.0.0.1", "podIPs": [{ "ip": "10.0.0.1" }, { "ip": "fd00::1" }] });
    check("Pod", "status", both.clone(), both);
    let ranges = json!({ "podCIDR": "10.0.0.0/24", "podCIDRs": ["10.0.0.0/24"] });
    check("Node", "spec", json!({ "podCIDR": "10.0.0.0/24" }), ranges.clone());
    check("Node", "spec", json!({ "podCIDRs": ["10.0.0.0/24"] }), ranges);
    let (some, less) = (json!({ "cpu": "2" }), json!({ "cpu": "1" }));
    check("Node", "status", json!({ "capacity": some }), json!({ "capacity": some, "allocatable": some }));
    check(
        "Node",
        "status",
        json!({ "capacity": some, "allocatable": less }),
        json!({ "capacity": some, "allocatable": less }),
    );
}

#[test]
fn quantities_have_one_form_and_resources_are_counted_in_thousandths() {
    let rows = include_str!("tests/quantities.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    for row in rows {
        let [written, counted, kept] = row.split_whitespace().collect::<Vec<_>>()[..] else { panic!("{row}") };
        let list = json!({ "x": written });
        let resources = json!({ "limits": list, "requests": list });
        let claim = json!({ "spec": { "accessModes": ["ReadWriteOnce"], "resources": resources } });
        let volumes = json!([{ "name": "a", "emptyDir": { "sizeLimit": written } }, { "name": "b", "ephemeral": { "volumeClaimTemplate": claim } }]);
        let spec = json!({
            "containers": [{ "name": "a", "image": "b", "resources": resources }], "overhead": list, "volumes": volumes,
        });
        let pod = applied("Pod", json!({ "spec": spec }));
        let template = applied("Deployment", json!({ "spec": { "template": { "spec": spec } } }));
        for spec in [&pod["spec"], &template["spec"]["template"]["spec"]] {
            let claimed = &spec["volumes"][1]["ephemeral"]["volumeClaimTemplate"]["spec"]["resources"];
            for resources in [&spec["containers"][0]["resources"], claimed] {
                assert_eq!(
                    (&resources["limits"]["x"], &resources["requests"]["x"]),
                    (&json!(counted), &json!(counted))
                );
            }
            assert_eq!(
                (&spec["overhead"]["x"], &spec["volumes"][0]["emptyDir"]["sizeLimit"]),
                (&json!(counted), &json!(kept))
            );
        }
        let node = applied("Node", json!({ "status": { "capacity": list, "allocatable": list } }));
        assert_eq!(node["status"], json!({ "capacity": { "x": counted }, "allocatable": { "x": counted } }), "{row}");
    }
}
