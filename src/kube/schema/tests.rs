//! Behaviour of the type graph.

use serde_json::{Value, json};

use super::*;

const POD: &str = "io.k8s.api.core.v1.Pod";

#[test]
fn every_resource_of_the_table_has_its_type() {
    for resource in crate::resource::TABLE.iter() {
        assert!(knows(resource.type_name), "{}", resource.type_name);
        let lists = resource.verbs.contains(&crate::resource::Verb::List);
        assert_eq!(knows(&format!("{}List", resource.type_name)), lists, "{}List", resource.type_name);
    }
}

#[test]
fn fields_say_their_shape_and_the_type_within() {
    let check = |type_name: &str, name: &str, shape: Shape, inner: Option<&str>| {
        let field = field(type_name, name).unwrap_or_else(|| panic!("{type_name} {name}"));
        assert_eq!((field.shape, field.type_name), (shape, inner), "{type_name} {name}");
    };
    check(POD, "spec", Shape::Object, Some("io.k8s.api.core.v1.PodSpec"));
    check("io.k8s.api.core.v1.PodSpec", "containers", Shape::List, Some("io.k8s.api.core.v1.Container"));
    check("io.k8s.api.core.v1.PodSpec", "nodeSelector", Shape::Map, None);
    check("io.k8s.api.core.v1.PodSpec", "overhead", Shape::Map, None);
    check("io.k8s.api.core.v1.ServicePort", "targetPort", Shape::Leaf, None);
    check("io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta", "creationTimestamp", Shape::Leaf, None);
    assert!(field(POD, "speck").is_none());
    assert!(
        field("io.k8s.api.core.v1.PodSpec", "containers").is_some_and(|field| field.facts.merge_key == Some("name"))
    );
}

fn findings(type_name: &str, value: &Value) -> Vec<String> {
    let text = |finding: Finding| match finding.fault {
        Fault::Unknown => format!("unknown field \"{}\"", finding.path),
        Fault::SwitchedOff => format!("{} is off", finding.path),
        Fault::WrongType(text) => format!("{} | {text}", finding.path),
    };
    check(type_name, value).into_iter().map(text).collect()
}

#[test]
fn unknown_fields_and_wrong_types_are_found_with_their_path() {
    let deployment = "io.k8s.api.apps.v1.Deployment";
    let cases: &[(&str, Value, &[&str])] = &[
        (POD, json!({"spec": {"containers": [{"name": "a", "image": "b", "ports": [{"containerPort": 80}]}]}}), &[]),
        (POD, json!({"spec": {"containers": [{"imagee": "b"}]}}), &["unknown field \"spec.containers[0].imagee\""]),
        (POD, json!({"spec": null, "metadata": {"annotations": null}}), &[]),
        (
            deployment,
            json!({"spec": {"replicas": "3"}}),
            &[
                "spec.replicas | json: cannot unmarshal string into Go struct field DeploymentSpec.spec.replicas of type int32",
            ],
        ),
        (
            POD,
            json!({"spec": {"containers": [{"env": [{"name": "A", "value": 1}]}]}}),
            &[
                "spec.containers[0].env[0].value | json: cannot unmarshal number into Go struct field EnvVar.spec.containers.env.value of type string",
            ],
        ),
        (
            POD,
            json!({"spec": {"containers": {}}}),
            &[
                "spec.containers | json: cannot unmarshal object into Go struct field PodSpec.spec.containers of type []v1.Container",
            ],
        ),
        (
            POD,
            json!({"metadata": {"labels": {"a": 1}}}),
            &[
                "metadata.labels.a | json: cannot unmarshal number into Go struct field ObjectMeta.metadata.labels of type string",
            ],
        ),
        (
            POD,
            json!({"spec": {"containers": [{"resources": {"limits": {"cpu": "lots"}}}]}}),
            &[
                "spec.containers[0].resources.limits.cpu | quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'",
            ],
        ),
        (
            POD,
            json!({"spec": {"containers": [{"resources": {"limits": {"cpu": 0.5, "memory": "1e3", "x": "64Mi"}}}]}}),
            &[],
        ),
        ("io.k8s.api.core.v1.Secret", json!({"data": {"a": "c3R1ZmY="}}), &[]),
        ("io.k8s.api.core.v1.Secret", json!({"data": {"a": "!"}}), &["data.a | illegal base64 data at input byte 0"]),
        (POD, json!([]), &[" | json: cannot unmarshal array into Go value of type v1.Pod"]),
    ];
    for (type_name, value, want) in cases {
        assert_eq!(&findings(type_name, value), want, "{value}");
    }
}

#[test]
fn a_body_of_nothing_but_faults_gives_a_bounded_answer() {
    let fields: serde_json::Map<String, Value> = (0..10_000).map(|n| (format!("f{n}"), Value::Null)).collect();
    assert!(check(POD, &Value::Object(fields)).len() <= 100);
}

#[test]
fn many_unknown_fields_hide_no_wrong_type() {
    let mut body: serde_json::Map<String, Value> = (0..500).map(|at| (format!("a{at}"), json!(1))).collect();
    body.insert("spec".into(), json!("none"));
    let found = check(POD, &body.into());
    assert!(found.len() < 500, "{}", found.len());
    assert!(found.iter().any(|finding| matches!(finding.fault, Fault::WrongType(_))));
}

#[test]
fn a_null_in_a_list_or_a_map_is_the_zero_of_its_type() {
    let check = |type_name: &str, mut body: Value, expect: Value| {
        assert_eq!(findings(type_name, &body), [""; 0]);
        normalize(type_name, &mut body, true);
        assert_eq!(body, expect);
    };
    check(
        POD,
        json!({ "spec": { "containers": [{ "resources": { "limits": { "cpu": null } }, "args": [null] }, null],
            "securityContext": { "supplementalGroups": [null] }, "nodeSelector": { "a": null }, "volumes": null } }),
        json!({ "spec": { "containers": [{ "resources": { "limits": { "cpu": "0" } }, "args": [""], "name": "" }, { "name": "" }],
            "securityContext": { "supplementalGroups": [0] }, "nodeSelector": { "a": "" } } }),
    );
    check("io.k8s.api.core.v1.Secret", json!({ "data": { "a": null } }), json!({ "data": { "a": "" } }));
    let extra = json!({ "status": { "userInfo": { "extra": { "a": null } } } });
    let empty = json!({ "status": { "userInfo": { "extra": { "a": [] } } } });
    check("io.k8s.api.authentication.v1.SelfSubjectReview", extra, empty);
}

#[test]
fn an_empty_time_is_no_time() {
    let body = json!({ "metadata": { "managedFields": [{ "manager": "x", "time": "" }] } });
    let found = findings("io.k8s.api.core.v1.ConfigMap", &body);
    assert!(found[0].starts_with("metadata.managedFields[0].time | parsing time"), "{found:?}");
    let leap = json!({ "metadata": { "deletionTimestamp": "2016-12-31T23:59:60Z" } });
    assert_eq!(findings("io.k8s.api.core.v1.ConfigMap", &leap).len(), 1, "Kubernetes has no such second");
    let timeless = json!({ "status": { "conditions": [{ "type": "A", "lastTransitionTime": null }] } });
    assert_eq!(findings("io.k8s.api.core.v1.Service", &timeless), [""; 0], "the server fills it in");
    let found =
        findings("io.k8s.api.resource.v1.ResourceClaim", &json!({ "status": { "devices": [timeless["status"]] } }));
    assert_eq!(found, ["status.devices[0].conditions[0].lastTransitionTime | Condition needs a lastTransitionTime"]);
}
