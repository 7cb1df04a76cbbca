//! Tests of the claims that a node has prepared.

use serde_json::{Value, json};

use super::*;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId, Revision};

fn object(resource: ResourceId, body: &Value) -> Object {
    let key = ObjectKey::new(resource, "ns", body["metadata"]["name"].as_str().unwrap());
    Object::new(key, Revision(1), body.to_string().into()).unwrap()
}

fn record(name: &str, uid: &str, device: &str, is_exclusive: bool) -> ClaimRecord {
    let device = AllocatedDevice { driver: "d.io".into(), pool: "p".into(), device: device.into(), is_exclusive };
    ClaimRecord {
        namespace: "ns".into(),
        name: name.into(),
        uid: uid.into(),
        allocation: [device].into(),
        ..ClaimRecord::default()
    }
}

fn prepared(device: &str, requests: &[&str]) -> PreparedDevice {
    PreparedDevice {
        requests: requests.iter().map(|request| (*request).to_owned()).collect(),
        pool: "p".into(),
        device: device.into(),
        share_id: None,
        cdi_names: vec![format!("d.io/gpu={device}")],
    }
}

#[test]
fn dra_record_needs_a_reservation_and_the_owner_of_a_generated_claim() {
    let pod = object(id::PODS, &json!({ "metadata": { "name": "pod", "uid": "u1" } }));
    let claim = |reserved: &str| {
        let result = json!({ "request": "r", "driver": "d.io", "pool": "p", "device": "gpu-0" });
        let status = json!({
            "allocation": { "devices": { "results": [result] } },
            "reservedFor": [{ "resource": "pods", "name": "pod", "uid": reserved }],
        });
        object(id::RESOURCE_CLAIMS, &json!({ "metadata": { "name": "c", "uid": "c1" }, "spec": {}, "status": status }))
    };
    let (named, generated) = (ClaimSource::Named("c"), ClaimSource::Generated("c"));
    assert_eq!(record_for_pod(&pod, named, &claim("u1")), Ok(record("c", "c1", "gpu-0", true)));
    let unreserved = record_for_pod(&pod, named, &claim("u0")).unwrap_err();
    assert_eq!(unreserved, "pod pod (u1) is not allowed to use ResourceClaim c (c1)");
    assert!(record_for_pod(&pod, generated, &claim("u1")).unwrap_err().ends_with("(Pod is not owner)"));
}

#[test]
fn dra_node_blocks_what_a_force_deleted_pod_still_holds() {
    let old = record("c", "c1", "gpu-0", true);
    for (wanted, error) in [
        (record("c", "c2", "gpu-1", true), Some("old ResourceClaim with same name c and different UID c1")),
        (record("c", "c1", "gpu-1", true), Some("ResourceClaim c is still prepared with an earlier allocation")),
        (record("other", "c2", "gpu-0", true), Some("device d.io/p/gpu-0 is still prepared")),
        (record("monitor", "c2", "gpu-0", false), None),
        (record("other", "c2", "gpu-1", true), None),
        (old.clone(), None),
    ] {
        let mut held = PreparedClaims::default();
        held.admit(&old, "old", "boot").unwrap();
        let result = held.admit(&wanted, "new", "boot");
        assert_eq!(result.is_err(), error.is_some(), "{wanted:?}");
        assert!(result.err().unwrap_or_default().starts_with(error.unwrap_or_default()), "{wanted:?}");
        assert_eq!(held.pods().contains("new"), error.is_none());
    }
}

#[test]
fn dra_node_prepares_a_shared_claim_once_in_each_boot() {
    let (mut held, wanted) = (PreparedClaims::default(), record("c", "c1", "gpu-0", true));
    let mut first = held.admit(&wanted, "a", "boot-1").unwrap();
    assert_eq!(first.pending_drivers(), ["d.io".to_owned()].into());
    first.drivers.insert("d.io".into(), Some(vec![prepared("gpu-0", &[])]));
    held.put(first);
    assert!(held.admit(&wanted, "b", "boot-1").unwrap().pending_drivers().is_empty());
    let rebooted = held.admit(&wanted, "a", "boot-2").unwrap();
    assert_eq!((rebooted.pending_drivers().len(), rebooted.drivers.len(), rebooted.pods.len()), (1, 1, 2));
}

#[test]
fn dra_record_format_stays_readable() {
    let stored = r#"{"namespace":"ns","name":"c","uid":"c1","pods":["a"],"boot_id":"b",
        "allocation":[{"driver":"d.io","pool":"p","device":"gpu-0","is_exclusive":true}],
        "drivers":{"d.io":[{"requests":[],"pool":"p","device":"gpu-0","cdi_names":["d.io/gpu=gpu-0"]}],"e.io":null}}"#;
    let read: ClaimRecord = serde_json::from_str(stored).unwrap();
    assert_eq!(read.drivers, [("d.io".into(), Some(vec![prepared("gpu-0", &[])])), ("e.io".into(), None)].into());
}

#[test]
fn dra_containers_get_the_devices_of_their_requests() {
    let container = |name: &str, claims: Value| json!({ "name": name, "resources": { "claims": claims } });
    let mapping = json!({ "containerName": "extended", "resourceName": "d.io/gpu", "requestName": "x" });
    let pod: Pod = serde_json::from_value(json!({
        "metadata": { "uid": "u1" },
        "spec": {
            "resourceClaims": [{ "name": "gpus", "resourceClaimName": "c" }],
            "containers": [
                container("all", json!([{ "name": "gpus" }, { "name": "gpus", "request": "big" }])),
                container("one", json!([{ "name": "gpus", "request": "big" }])),
                container("none", json!([])),
                container("extended", json!([])),
            ],
        },
        "status": { "extendedResourceClaimStatus": { "resourceClaimName": "e", "requestMappings": [mapping] } },
    }))
    .unwrap();
    let containers = &pod.spec.as_ref().unwrap().containers;
    let mut held = PreparedClaims::default();
    assert!(held.cdi_names(&pod, &containers[0]).is_err(), "no container starts without its devices");
    for (name, devices) in [
        ("c", vec![prepared("0", &["big/first"]), prepared("1", &["small"])]),
        ("e", vec![prepared("2", &["x"]), prepared("3", &["y"])]),
    ] {
        let admitted = held.admit(&record(name, name, name, true), "u1", "boot").unwrap();
        held.put(ClaimRecord { drivers: [("d.io".into(), Some(devices))].into(), ..admitted });
    }
    let names: Vec<_> = containers.iter().map(|one| held.cdi_names(&pod, one).unwrap().join(" ")).collect();
    assert_eq!(names, ["d.io/gpu=0 d.io/gpu=1", "d.io/gpu=0", "", "d.io/gpu=2"]);

    let statuses = held.statuses(&pod, &containers[1], &|_, _| ("Unhealthy", "hot".into()));
    let resource = json!({ "resourceID": "d.io/gpu=0", "health": "Unhealthy", "message": "hot" });
    assert_eq!(json!(statuses), json!([{ "name": "claim:gpus/big", "resources": [resource] }]));
}
