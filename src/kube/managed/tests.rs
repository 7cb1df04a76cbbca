//! Histories of applies and updates: what becomes of the object, and who manages what.

use serde_json::json;

use super::*;
use crate::catalog::Catalog;
use crate::json::at;
use shoal_model::Timestamp;

const NOW: Timestamp = Timestamp(1_795_132_800_000_000);

fn deployments() -> &'static Resource {
    Catalog::built_in().by_names("apps", "deployments").unwrap()
}

fn by(manager: &str) -> Writer<'_> {
    Writer { manager, is_named: !manager.is_empty(), api_version: "apps/v1", subresource: None, now: NOW }
}

fn config(containers: Value, replicas: Option<i64>) -> Value {
    let mut config = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": "d", "labels": { "app": "d" } },
        "spec": { "template": { "spec": { "containers": containers } } },
    });
    if let Some(replicas) = replicas {
        config["spec"]["replicas"] = replicas.into();
    }
    config
}

fn applied(live: Option<&Value>, config: &Value, manager: &str) -> Value {
    apply(deployments(), live, config, &by(manager), false).unwrap()
}

/// The fields of each manager.
fn managers(object: &Value) -> Value {
    let entries = crate::json::list(object, "/metadata/managedFields").iter();
    let named = entries.map(|entry| {
        let name = format!("{} {}", entry["manager"].as_str().unwrap(), entry["operation"].as_str().unwrap());
        (name, entry["fieldsV1"].clone())
    });
    Value::Object(named.collect())
}

#[test]
fn what_a_manager_applies_no_more_goes_unless_somebody_else_has_it() {
    let two = json!([{ "name": "a", "image": "1" }, { "name": "b", "image": "1" }]);
    let first = applied(None, &config(two, Some(3)), "one");
    let fields = json!({
        "f:metadata": { "f:labels": { "f:app": {} } },
        "f:spec": { "f:replicas": {}, "f:template": { "f:spec": { "f:containers": {
            "k:{\"name\":\"a\"}": { ".": {}, "f:image": {}, "f:name": {} },
            "k:{\"name\":\"b\"}": { ".": {}, "f:image": {}, "f:name": {} },
        } } } },
    });
    assert_eq!(managers(&first), json!({ "one Apply": fields }));
    // Another one has the replicas, too, with the same value, and a field of its own.
    let other = json!({ "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": "d" },
        "spec": { "replicas": 3, "paused": true } });
    let second = applied(Some(&first), &other, "two");
    let one = json!([{ "name": "a", "image": "2" }]);
    let third = applied(Some(&second), &config(one.clone(), None), "one");
    assert_eq!(third["spec"], json!({ "replicas": 3, "paused": true, "template": { "spec": { "containers": one } } }));
    let last = applied(Some(&third), &json!({ "metadata": { "name": "d" } }), "two");
    assert_eq!(last["spec"], json!({ "template": { "spec": { "containers": one } } }));
    assert_eq!(managers(&last).as_object().unwrap().len(), 1);
}

#[test]
fn a_structure_that_is_applied_no_more_goes_with_its_defaults() {
    let probed = json!([{ "name": "a", "image": "1", "livenessProbe": { "httpGet": { "port": 80 } } }]);
    let mut live = applied(None, &config(probed, None), "one");
    crate::default::apply(deployments(), &mut live);
    let probe = "/spec/template/spec/containers/0/livenessProbe";
    assert_eq!(at(&live, probe)["periodSeconds"], 10);
    let next = applied(Some(&live), &config(json!([{ "name": "a", "image": "1" }]), None), "one");
    assert_eq!(next.pointer(probe), None);
}

#[test]
fn who_applies_in_another_version_is_the_same_manager() {
    let live = applied(None, &config(json!([]), Some(1)), "one");
    let newer = Writer { api_version: "apps/v2", ..by("one") };
    let next = apply(deployments(), Some(&live), &config(json!([]), Some(2)), &newer, false).unwrap();
    let versions: Vec<_> =
        crate::json::list(&next, "/metadata/managedFields").iter().map(|one| &one["apiVersion"]).collect();
    assert_eq!(versions, ["apps/v2"]);
}

#[test]
fn a_write_of_the_status_cannot_say_who_manages_the_rest() {
    let live = applied(None, &config(json!([]), Some(1)), "one");
    let mut next = live.clone();
    next["metadata"]["managedFields"] = json!([{}]);
    note_update(deployments(), Some(&live), &mut next, &Writer { subresource: Some("status"), ..by("two") });
    assert_eq!(next, live);
}

#[test]
fn a_conflict_names_managers_and_fields_and_force_takes_them_over() {
    let one = json!([{ "name": "a", "image": "1" }]);
    let mut live = applied(None, &config(one, Some(1)), "one");
    let before = live.clone();
    live["spec"]["replicas"] = 5.into();
    note_update(deployments(), Some(&before), &mut live, &by("scaler"));
    assert_eq!(managers(&live)["scaler Update"], json!({ "f:spec": { "f:replicas": {} } }));
    let next = config(json!([{ "name": "a", "image": "1" }]), Some(2));
    let refused = apply(deployments(), Some(&live), &next, &by("one"), false).unwrap_err();
    let said = "Apply failed with 1 conflict: conflict with \"scaler\" using apps/v1: .spec.replicas";
    assert_eq!((refused.code, refused.message.as_str()), (409, said));
    assert_eq!(
        (refused.causes[0].reason, refused.causes[0].field.as_str()),
        ("FieldManagerConflict", ".spec.replicas")
    );
    let forced = apply(deployments(), Some(&live), &next, &by("one"), true).unwrap();
    assert_eq!((&forced["spec"]["replicas"], managers(&forced).as_object().unwrap().len()), (&json!(2), 1));
    let two = config(json!([{ "name": "a", "image": "9" }]), Some(9));
    let refused = apply(deployments(), Some(&forced), &two, &by("two"), false).unwrap_err();
    let paths = "\n- .spec.replicas\n- .spec.template.spec.containers[name=\"a\"].image";
    assert_eq!(refused.message, format!("Apply failed with 2 conflicts: conflicts with \"one\":{paths}"));
}

#[test]
fn lists_merge_by_key_and_keep_what_others_put_between() {
    let list =
        |names: &str| names.chars().map(|name| json!({ "name": name.to_string(), "image": "1" })).collect::<Value>();
    let live =
        json!({ "metadata": { "name": "d" }, "spec": { "template": { "spec": { "containers": list("abcd") } } } });
    for (names, expect) in [("b", "abcd"), ("db", "acdb"), ("xb", "axbcd"), ("x", "abcdx"), ("dx", "abcdx")] {
        let merged = apply(deployments(), Some(&live), &config(list(names), None), &by("m"), true).unwrap();
        let found = crate::json::list(&merged, "/spec/template/spec/containers").iter();
        assert_eq!(found.map(|one| one["name"].as_str().unwrap()).collect::<String>(), expect, "{names}");
    }
}

#[test]
fn an_object_without_managers_belongs_to_whoever_wrote_it_before() {
    let live = json!({ "metadata": { "name": "d", "uid": "u" }, "spec": { "replicas": 1 } });
    let config = json!({ "metadata": { "name": "d" }, "spec": { "replicas": 2 } });
    let refused = apply(deployments(), Some(&live), &config, &by("one"), false).unwrap_err();
    assert!(refused.message.contains("\"before-first-apply\" using apps/v1"), "{}", refused.message);
    // What kubectl has applied on the client's side before is its own.
    let mut live = live;
    live["metadata"]["annotations"] = json!({ LAST_APPLIED: r#"{"spec":{"replicas":1}}"# });
    assert_eq!(apply(deployments(), Some(&live), &config, &by("kubectl"), false).unwrap()["spec"]["replicas"], 2);
    // Nobody is noted where the other fields have no manager.
    let mut next = live.clone();
    next["spec"]["replicas"] = 7.into();
    note_update(deployments(), Some(&live), &mut next, &by("editor"));
    assert_eq!(next["metadata"].get("managedFields"), None);
}

#[test]
fn items_without_keys_and_items_that_come_twice_are_refused() {
    for (containers, said) in [
        (json!([{ "image": "a" }]), "element 0: associative list with keys has an element that omits a key field"),
        (json!([{ "name": "a" }, { "name": "a" }]), "duplicate entries for key [name=\"a\"]"),
    ] {
        let refused = apply(deployments(), None, &config(containers, None), &by("m"), false).unwrap_err();
        assert!(refused.message.ends_with(said), "{}", refused.message);
    }
}

#[test]
fn many_updaters_are_taken_together() {
    let mut object = json!({ "metadata": { "name": "d", "annotations": {} }, "spec": {} });
    for at in 0..15 {
        let before = object.clone();
        object["metadata"]["annotations"][format!("a{at:02}")] = "x".into();
        let name = format!("m{at:02}");
        let now = Timestamp(NOW.0 + at * 1_000_000);
        note_update(deployments(), (at > 0).then_some(&before), &mut object, &Writer { now, ..by(&name) });
    }
    let managers = managers(&object);
    assert_eq!(managers.as_object().unwrap().len(), 10);
    let ancient = managers["ancient-changes Update"]["f:metadata"]["f:annotations"].as_object().unwrap();
    assert_eq!(ancient.len(), 7, "the map and six entries: {ancient:?}");
}

#[test]
fn the_time_of_a_manager_moves_with_its_values_and_not_with_their_spelling() {
    let with = |cpu: &str| config(json!([{ "name": "c", "resources": { "limits": { "cpu": cpu } } }]), None);
    let live = applied(None, &with("500m"), "one");
    let later = Writer { now: Timestamp(NOW.0 + 60_000_000), ..by("one") };
    for (cpu, time) in [("500m", NOW), ("0.5", NOW), ("2", later.now)] {
        let object = apply(deployments(), Some(&live), &with(cpu), &later, false).unwrap();
        assert_eq!(object["metadata"]["managedFields"][0]["time"], time.rfc3339(), "{cpu}");
    }
}

#[test]
fn kubectl_keeps_the_annotation_of_client_side_apply_true() {
    let (before, after) = (config(json!([]), Some(1)), config(json!([]), Some(2)));
    let mut live = before.clone();
    live["metadata"]["annotations"] = json!({ LAST_APPLIED: before.to_string() });
    let object = applied(Some(&live), &after, "kubectl");
    assert_eq!(object["metadata"]["annotations"][LAST_APPLIED], format!("{after}\n"));
}

#[test]
fn conflicts_below_a_long_key_are_limited_in_number_and_length() {
    let with = |value: &str| {
        let env: Value = (0..1000).map(|index| json!({ "name": format!("v{index}"), "value": value })).collect();
        config(json!([{ "name": "é".repeat(50_000), "env": env }]), None)
    };
    let live = applied(None, &with("1"), "one");
    let conflict = apply(deployments(), Some(&live), &with("2"), &by("two"), false).unwrap_err();
    assert_eq!(conflict.causes.len(), 100);
    assert!(conflict.message.starts_with("Apply failed with 1000 conflicts: conflicts with \"one\":\n- .spec."));
    assert!(conflict.message.ends_with("\nand 900 more"));
    assert!(conflict.message.len() < 100_000, "{} bytes", conflict.message.len());
}

#[test]
fn null_list_items_are_rejected() {
    let mut set = config(json!([]), None);
    set["metadata"]["finalizers"] = json!(["a/b", null]);
    for (config, message) in [
        (config(json!([null]), None), ".containers: element 0: associative list with keys may not have a null element"),
        (set, ".finalizers: element 1: associative list without keys has an element that's an explicit null"),
    ] {
        let rejected = apply(deployments(), None, &config, &by("m"), false).unwrap_err();
        assert!(rejected.message.ends_with(message), "{}", rejected.message);
    }
}

#[test]
fn null_keeps_the_list_items_of_other_managers() {
    let with = |env: Value| config(json!([{ "name": "c", "env": env }]), None);
    let live = applied(None, &with(json!([{ "name": "a" }])), "one");
    let live = applied(Some(&live), &with(json!([{ "name": "b" }])), "two");
    let next = applied(Some(&live), &with(Value::Null), "two");
    assert_eq!(at(&next, "/spec/template/spec/containers/0/env"), &json!([{ "name": "a" }]));
}

fn by_scale(manager: &str) -> Writer<'_> {
    Writer { subresource: Some("scale"), ..by(manager) }
}

#[test]
fn scale_update_to_zero_leaves_the_replicas_without_a_manager() {
    let mut live = applied(None, &config(json!([]), Some(1)), "one");
    for replicas in [0, 3] {
        let before = live.clone();
        live["spec"]["replicas"] = replicas.into();
        note_update(deployments(), Some(&before), &mut live, &by_scale("kubectl"));
        assert_eq!(managers(&live), json!({ "one Apply": { "f:metadata": { "f:labels": { "f:app": {} } } } }));
    }
    let scale = json!({ "spec": { "replicas": 4 } });
    let conflict = apply_scale(deployments(), &live, &scale, &by_scale("two"), false).unwrap_err();
    let manager = "\"before-first-apply\" with subresource \"scale\" using autoscaling/v1";
    assert_eq!(conflict.causes[0].message, format!("conflict with {manager}"));
}

#[test]
fn scale_apply_without_replicas_resets_them_only_for_their_last_manager() {
    let live = applied(None, &config(json!([]), Some(2)), "one");
    for (replicas, remaining) in [(2, 2), (3, 0)] {
        let scale = json!({ "spec": { "replicas": replicas } });
        let scaled = apply_scale(deployments(), &live, &scale, &by_scale("two"), true).unwrap();
        let released = apply_scale(deployments(), &scaled, &json!({}), &by_scale("two"), false).unwrap();
        assert_eq!(released["spec"]["replicas"], remaining);
        assert_eq!(managers(&released).get("two Apply"), None);
    }
}

#[test]
fn status_update_does_not_manage_fields_that_the_strategy_resets() {
    let live = applied(None, &config(json!([]), Some(1)), "one");
    let mut next = json!({ "metadata": { "name": "d", "labels": { "new": "x" } }, "status": { "replicas": 1 } });
    note_update(deployments(), Some(&live), &mut next, &Writer { subresource: Some("status"), ..by("two") });
    assert_eq!(managers(&next)["one Apply"], managers(&live)["one Apply"]);
    assert_eq!(managers(&next)["two Update"], json!({ "f:status": { ".": {}, "f:replicas": {} } }));
}
