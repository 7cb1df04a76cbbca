//! Bodies in protobuf, as client-go writes them.

use serde_json::json;

use super::*;

fn body(hex: &str) -> Vec<u8> {
    let digit = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    (0..hex.len()).step_by(2).map(digit).collect()
}

#[test]
fn bodies_that_kubectl_sends_read_as_the_json_of_the_same_object() {
    let secret = "6b3873000a0c0a027631120653656372657412250a190a02733112001a0764656661756c7422002a0032003800420012060a01701\
                  201771a001a002200";
    let service = "6b3873000a0d0a027631120753657276696365126c0a240a026e7012001a0764656661756c7422002a003200380042005a090a03\
                   6170701202\
                   6e7012400a1b0a0738302d38303830120354435018502207080010903f1a00280012090a0361707012026e701a0022084e6f6465\
                   506f72743a00420052005a00600068001a020a001a002200";
    let cases = [
        (
            secret,
            json!({
                "apiVersion": "v1", "kind": "Secret", "metadata": { "name": "s1", "namespace": "default" },
                "data": { "p": "dw==" },
            }),
        ),
        (
            service,
            json!({
                "apiVersion": "v1", "kind": "Service",
                "metadata": { "name": "np", "namespace": "default", "labels": { "app": "np" } },
                "spec": {
                    "ports": [{ "name": "80-8080", "protocol": "TCP", "port": 80, "targetPort": 8080 }],
                    "selector": { "app": "np" }, "type": "NodePort",
                },
                "status": { "loadBalancer": {} },
            }),
        ),
    ];
    for (hex, expect) in cases {
        assert_eq!(decode(&body(hex), Limits::REQUEST).unwrap(), expect);
    }
}

#[test]
fn fields_that_json_has_inline_and_zeros_that_mean_something_are_kept() {
    let container = message(2, &[message(1, b"c"), message(10, &message(1, &message(1, &message(1, b"ls"))))].concat());
    let volume = message(1, &[message(1, b"v"), message(2, &message(2, b""))].concat());
    let pod = message(3, &message(2, &[volume, container].concat()));
    let spec = message(2, &[vec![8, 0], pod].concat());
    let envelope = message(1, &[message(1, b"apps/v1"), message(2, b"Deployment")].concat());
    let all = [MAGIC.to_vec(), envelope, message(2, &spec)].concat();
    let read = decode(&all, Limits::REQUEST).unwrap();
    assert_eq!(
        read["spec"],
        json!({
            "replicas": 0,
            "template": { "spec": {
                "volumes": [{ "name": "v", "emptyDir": {} }],
                "containers": [{ "name": "c", "livenessProbe": { "exec": { "command": ["ls"] } } }],
            } },
        })
    );
}

#[test]
fn damaged_bodies_are_refused_and_never_panic() {
    let good =
        [MAGIC.to_vec(), message(1, &[message(1, b"v1"), message(2, b"Pod")].concat()), message(2, b"")].concat();
    assert!(decode(&good, Limits::REQUEST).is_ok());
    for length in 0..good.len() {
        let _ = decode(&good[..length], Limits::REQUEST);
    }
    for bad in [&b"{}"[..], b"k8s\0\xff", b"k8s\0\x0a\x7f", b"k8s\0\x0a\x03\x12\x01X"] {
        assert_eq!(decode(bad, Limits::REQUEST).unwrap_err().code, 400);
    }
}

fn message(number: u8, content: &[u8]) -> Vec<u8> {
    assert!(content.len() < 128, "a fixture that fits one length byte");
    [&[number << 3 | 2, u8::try_from(content.len()).unwrap()], content].concat()
}

#[test]
fn every_kind_that_can_be_created_has_its_field_numbers() {
    for row in crate::resource::TABLE.iter().filter(|row| row.verbs.contains(&crate::resource::Verb::Create)) {
        assert!(matches!(Layout::of(row.type_name).unwrap().slots[1], numbers::Slot::Field(_)), "{}", row.type_name);
    }
}

/// What decoding gives of an object's encoding, with nothing before or after it.
fn there_and_back(object: &serde_json::Value) -> serde_json::Value {
    let text = |name: &str| object[name].as_str().unwrap();
    let (api_version, kind) = (text("apiVersion"), text("kind"));
    let message = encode(type_of(api_version, kind).expect(kind), object.to_string().as_bytes()).unwrap();
    let whole = [envelope(api_version, kind, message.len()), message].concat();
    decode(&whole, Limits::REQUEST).unwrap()
}

#[test]
fn an_object_reads_the_same_after_it_was_written() {
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {
            "name": "p", "namespace": "default", "uid": "u", "resourceVersion": "12", "generation": 300,
            "creationTimestamp": "2026-03-01T10:00:00Z", "labels": { "a": "b", "c": "" }, "finalizers": ["x/y"],
            "ownerReferences": [{ "apiVersion": "v1", "kind": "Node", "name": "n", "uid": "o", "controller": false }],
            "managedFields": [{
                "manager": "m", "operation": "Update", "apiVersion": "v1", "time": "2026-03-01T10:00:00Z",
                "fieldsType": "FieldsV1", "fieldsV1": { "f:metadata": { "f:labels": {} } },
            }],
        },
        "spec": {
            "containers": [{
                "name": "c", "image": "i", "command": ["sh", "", "x".repeat(300), "\"é\n".repeat(5000)],
                "resources": { "limits": { "cpu": "500m", "memory": "1Gi" } },
                "livenessProbe": { "httpGet": { "port": 8080, "path": "/" }, "periodSeconds": 10 },
                "readinessProbe": { "tcpSocket": { "port": "web" } },
                "securityContext": { "runAsUser": 0, "privileged": false },
            }],
            "volumes": [{ "name": "v", "configMap": { "name": "m", "defaultMode": 420 } }],
            "tolerations": [{ "key": "k", "operator": "Exists", "tolerationSeconds": 0 }],
            "terminationGracePeriodSeconds": 0,
        },
        "status": { "phase": "Running", "podIPs": [{ "ip": "10.0.0.1" }], "startTime": "2026-03-01T10:00:01Z" },
    });
    let others = [
        json!({ "apiVersion": "v1", "kind": "Secret", "metadata": { "name": "s" }, "data": { "a": "AP8=", "b": "" } }),
        json!({ "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": { "name": "l" },
            "spec": { "renewTime": "1969-12-31T23:59:59.500000Z", "leaseTransitions": -1 } }),
        json!({ "apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview", "metadata": {},
            "status": { "userInfo": { "username": "u", "extra": { "scopes": ["a", "b"] } } } }),
        json!({ "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": { "name": "d" },
            "spec": { "group": "g", "scope": "Namespaced", "versions": [{
                "name": "v1", "served": true, "storage": true, "schema": { "openAPIV3Schema": {
                    "type": "object", "default": { "a": [1.5, null] },
                    "properties": {
                        "list": { "type": "array", "items": { "type": "string", "maximum": 2.5 } },
                        "map": { "type": "object", "additionalProperties": { "type": "integer" } },
                        "open": { "type": "object", "additionalProperties": true },
                    },
                } },
            }] } }),
    ];
    for object in others.iter().chain([&pod]) {
        let back = there_and_back(object);
        assert_eq!(&back, object, "{back:#}");
    }
}

#[test]
fn a_value_that_does_not_fit_its_type_is_an_error() {
    for spec in [json!({ "nodeName": 7 }), json!({ "containers": {} }), json!([]), json!({ "priority": "high" })] {
        let pod = json!({ "spec": spec }).to_string();
        let error = encode("io.k8s.api.core.v1.Pod", pod.as_bytes()).unwrap_err();
        assert_eq!(error.code, 500, "{pod}");
    }
}

#[test]
fn encoding_orders_fields_by_number_whatever_the_form_of_the_json() {
    let volume = message(1, &[message(1, b"v"), message(2, &message(2, b""))].concat());
    let container = message(2, &[message(1, b"c"), message(2, b"i"), message(10, &message(1, b""))].concat());
    let managed = [vec![0x8a, 1, 14], message(7, &message(1, br#"{"f:a":{}}"#))].concat();
    let expected = [message(1, &managed), message(2, &[volume, container].concat())].concat();
    let metadata = json!({ "managedFields": [{ "fieldsV1": { "f:a": {} } }], "name": null });
    let spec = json!({
        "containers": [{ "image": "i", "livenessProbe": {}, "name": "c", "ports": [] }],
        "unknown": [{}],
        "volumes": [{ "emptyDir": {}, "name": "v" }],
    });
    for text in [
        format!(r#"{{"metadata":{metadata},"spec":{spec}}}"#),
        format!(r#" {{ "sp\u0065c" : {spec:#} , "metadata": {metadata:#} }}"#),
    ] {
        let encode_pod = |json: &[u8]| encode("io.k8s.api.core.v1.Pod", json);
        assert_eq!(encode_pod(text.as_bytes()).unwrap(), expected, "{text}");
        assert!((0..text.len()).all(|length| encode_pod(&text.as_bytes()[..length]).is_err()));
    }
}
