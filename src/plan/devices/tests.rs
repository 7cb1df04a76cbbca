//! Tests of the inventory, the offers and the reported health.

use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;

use super::health::PodDeviceHealth;
use super::inventory::{DeviceAssignment, DeviceInventory, DeviceSource, LOSS_GRACE, RESTART_GRACE};
use super::offers::{DescribedDevice, KindOffer, OfferContext, distinct_devices};
use super::*;
use crate::pod::containers;
use shoal_model::Timestamp;

const GPU: &str = "example.com/gpu";
const START: Timestamp = Timestamp(0);

/// A pod whose containers are named after their role: `init...`, `side...`, or anything else.
fn pod(containers: &[(&str, usize)]) -> Pod {
    let container = |(name, amount): &(&str, usize)| {
        let policy = name.starts_with("side").then_some("Always");
        json!({ "name": name, "restartPolicy": policy, "resources": { "limits": { GPU: amount.to_string() } } })
    };
    let is_init = |(name, _): &&(&str, usize)| name.starts_with("init") || name.starts_with("side");
    let init: Vec<_> = containers.iter().filter(is_init).map(container).collect();
    let main: Vec<_> = containers.iter().filter(|one| !is_init(one)).map(container).collect();
    serde_json::from_value(json!({ "spec": { "initContainers": init, "containers": main } })).unwrap()
}

/// An ID that ends in `!` is unhealthy.
fn listed(ids: &[&str]) -> BTreeMap<String, PoolDevice> {
    let device = |id: &str| PoolDevice { is_healthy: !id.ends_with('!'), ..PoolDevice::default() };
    ids.iter().map(|id| (id.trim_end_matches('!').to_owned(), device(id))).collect()
}

fn inventory(ids: &[&str]) -> DeviceInventory {
    let mut inventory = DeviceInventory::default();
    inventory.restore("boot-1", START);
    assert_eq!(inventory.update(GPU, DeviceSource::Plugin, listed(ids)), Ok(true));
    inventory
}

/// Assigns devices to all containers in order, and returns the IDs of each.
fn start(inventory: &mut DeviceInventory, uid: &str, pod: &Pod) -> Result<Vec<String>, String> {
    let mut given = Vec::new();
    for slot in containers::slots(pod) {
        for (resource, amount) in requests(pod, slot.container) {
            let ids = inventory.candidates((uid, pod), slot.name(), resource, amount)?.choose(&[]);
            given.push(ids.concat());
            let (source, grant) = (inventory.source(resource), Some(DeviceGrant::default()));
            let (container, resource) = (slot.name().to_owned(), resource.to_owned());
            inventory.assign(uid, DeviceAssignment { container, resource, ids, aliases: Vec::new(), source, grant });
        }
    }
    Ok(given)
}

fn restarted(inventory: &DeviceInventory, boot_id: &str) -> DeviceInventory {
    let mut restored: DeviceInventory = serde_json::from_slice(&serde_json::to_vec(inventory).unwrap()).unwrap();
    restored.restore(boot_id, START);
    restored
}

fn count(inventory: &DeviceInventory) -> Option<(usize, usize)> {
    inventory.counts().get(GPU).map(|count| (count.capacity, count.allocatable))
}

fn described(name: &str, nodes: &[&str]) -> DescribedDevice {
    DescribedDevice { name: name.to_owned(), nodes: nodes.iter().map(PathBuf::from).collect(), fault: None }
}

#[test]
fn devices_of_init_containers_are_reused_and_those_of_sidecars_are_not() {
    let cases: [(&[(&str, usize)], &[&str]); 4] = [
        (&[("init", 2), ("a", 1), ("b", 2)], &["ab", "a", "bc"]),
        (&[("init1", 1), ("init2", 3), ("a", 1)], &["a", "abc", "a"]),
        (&[("init1", 1), ("side", 1), ("init2", 1), ("a", 2)], &["a", "a", "b", "bc"]),
        (&[("a", 0), ("b", 1)], &["a"]),
    ];
    for (containers, expected) in cases {
        assert_eq!(start(&mut inventory(&["a", "b", "c"]), "uid", &pod(containers)).unwrap(), expected);
    }
}

#[test]
fn devices_are_never_assigned_to_two_pods() {
    let mut rng = rand_chacha::ChaCha8Rng::seed_from_u64(1);
    let mut inventory = inventory(&["a", "b", "c", "d"]);
    let mut started = 0;
    for step in 0..2_000 {
        let uid = rng.random_range(0..4).to_string();
        let ids = ["a", "b", "c", "d"].map(|id| if rng.random_bool(0.2) { format!("{id}!") } else { id.to_owned() });
        match rng.random_range(0..5) {
            0 => drop(inventory.release(&uid)),
            1 => inventory = restarted(&inventory, &format!("boot-{}", step % 2)),
            2 => drop(inventory.update(GPU, DeviceSource::Plugin, listed(&ids.each_ref().map(String::as_str)))),
            _ => started += usize::from(start(&mut inventory, &uid, &pod(&[("init", 1), ("a", 1), ("b", 1)])).is_ok()),
        }
        let mut owners = BTreeMap::new();
        for uid in inventory.holders() {
            for id in inventory.assignments(uid).iter().flat_map(|assignment| &assignment.ids) {
                assert_eq!(*owners.entry(id).or_insert(uid), uid, "step {step}");
            }
            let ids = |container| inventory.assignment(uid, container, GPU).map(|assignment| &assignment.ids);
            assert!(ids("a").is_none() || ids("a") != ids("b"), "step {step}");
        }
    }
    assert!(started > 20, "{started}");
}

#[test]
fn device_preferences_apply_only_to_free_healthy_devices() {
    let mut inventory = inventory(&["a", "b", "c!", "d", "e"]);
    start(&mut inventory, "first", &pod(&[("main", 1)])).unwrap();
    let second = pod(&[("main", 2)]);
    let candidates = inventory.candidates(("second", &second), "main", GPU, 2).unwrap();
    assert_eq!(candidates.choose(&["a", "c", "unknown", "e", "e"].map(String::from)), ["b", "e"]);
    let refusal = start(&mut inventory, "third", &pod(&[("main", 4)])).unwrap_err();
    assert!(refusal.ends_with("Requested: 4, Available: 3"), "{refusal}");
}

#[test]
fn device_counts_follow_restarts_and_grace_periods() {
    let mut inventory = restarted(&inventory(&["a", "b!"]), "boot-1");
    assert!(inventory.expire(START + RESTART_GRACE / 2).is_empty());
    assert_eq!(count(&inventory), Some((2, 1)));
    assert!(start(&mut inventory, "uid", &pod(&[("main", 1)])).unwrap_err().ends_with("is not registered"));
    assert_eq!(inventory.expire(START + RESTART_GRACE), [GPU]);
    inventory.forget(GPU);
    assert_eq!(count(&inventory), Some((2, 0)));
    assert_eq!(inventory.expire(START + RESTART_GRACE + LOSS_GRACE), [GPU]);
    assert_eq!((count(&inventory), inventory.expired()), (Some((0, 0)), vec![GPU.to_owned()]));
    inventory.forget(GPU);
    assert_eq!(count(&inventory), None);
}

#[test]
fn devices_are_prepared_again_after_a_reboot() {
    let main = pod(&[("main", 1)]);
    let mut before = inventory(&["b"]);
    start(&mut before, "uid", &main).unwrap();
    assert!(restarted(&before, "boot-1").assignment("uid", "main", GPU).unwrap().grant.is_some());
    for (ids, expected) in [(["a", "b"], "b"), (["a", "b!"], "a")] {
        let mut after = restarted(&before, "boot-2");
        assert!(after.assignment("uid", "main", GPU).unwrap().grant.is_none());
        after.update(GPU, DeviceSource::Plugin, listed(&ids)).unwrap();
        assert_eq!(start(&mut after, "uid", &main).unwrap(), [expected]);
    }
}

#[test]
fn device_plugin_takes_over_cdi_devices_without_assigning_one_twice() {
    let names = ["0", "GPU-a"].map(|name| described(name, &["/dev/gpu0"]));
    let main = pod(&[("main", 1)]);
    for (ids, expected) in [(["0", "1"], Some("1")), (["GPU-a", "GPU-b"], Some("GPU-b")), (["x", "y"], None)] {
        let mut inventory = DeviceInventory::default();
        inventory.update(GPU, DeviceSource::Cdi, distinct_devices(names.to_vec())).unwrap();
        assert_eq!(start(&mut inventory, "old", &main).unwrap(), ["GPU-a"]);
        inventory.update(GPU, DeviceSource::Plugin, listed(&ids)).unwrap();
        assert!(!inventory.lose(GPU, DeviceSource::Cdi, START));
        assert_eq!(start(&mut inventory, "new", &main).ok().map(|ids| ids.concat()).as_deref(), expected);
        inventory.release("old");
        assert!(start(&mut inventory, "newer", &main).is_ok());
    }
}

#[test]
fn cdi_aliases_and_aggregates_are_not_offered() {
    let cases: [(&[(&str, &[&str])], &[&str]); 6] = [
        (&[("0", &["/0"]), ("GPU-a", &["/0"]), ("all", &["/0"])], &["GPU-a"]),
        (&[("0", &["/0"]), ("1", &["/1"]), ("both", &["/0", "/1"]), ("all", &["/0", "/1"])], &["0", "1"]),
        (&[("0:0", &["/0", "/cap1"]), ("0:1", &["/0", "/cap2"]), ("MIG-x", &["/0", "/cap1"])], &["0:1", "MIG-x"]),
        (&[("0", &["/kfd", "/render0"]), ("1", &["/kfd", "/render1"])], &["0", "1"]),
        (&[("a", &[]), ("b", &[]), ("c", &["/c"])], &["a", "b", "c"]),
        (&[("all", &["/dxg"])], &["all"]),
    ];
    for (names, expected) in cases {
        let devices = distinct_devices(names.iter().map(|(name, nodes)| described(name, nodes)).collect());
        assert_eq!(devices.keys().collect::<Vec<_>>(), expected);
    }
}

#[test]
fn cdi_kinds_of_plugins_and_drivers_are_not_offered() {
    let context = OfferContext {
        selected: ["auto", "named.example/a", "plugin.example/named", "plugin.example/a"].map(String::from).into(),
        plugin_resources: vec!["plugin.example/a".to_owned()],
        drivers: vec!["gpu.driver.example".to_owned()],
        declared: ["admin.example/a".to_owned()].into(),
    };
    let cases = [
        ("vendor.example/a", true, "offered"),
        ("vendor.example/a", false, "ignored"),
        ("nvidia.com/gpu", false, "offered"),
        ("named.example/a", false, "offered"),
        ("k8s.gpu.nvidia.com/claim", true, "ignored"),
        ("intel.cdi.k8s.io/gpu", true, "ignored"),
        ("plugin.example/a", true, "device plugin"),
        ("plugin.example/b", true, "device plugin"),
        ("plugin.example/named", true, "offered"),
        ("driver.example/a", true, "gpu.driver.example"),
        ("river.example/a", true, "offered"),
        ("admin.example/a", true, "already declares"),
        ("Upper_Case/a", true, "not a valid"),
    ];
    for (kind, is_static, expected) in cases {
        let decision = match context.decide(kind, is_static) {
            KindOffer::Offered => "offered".to_owned(),
            KindOffer::Ignored => "ignored".to_owned(),
            KindOffer::Withheld(reason) => reason,
        };
        assert!(decision.contains(expected), "{kind}: {decision}");
    }
    assert_eq!(OfferContext::default().decide("nvidia.com/gpu", true), KindOffer::Ignored);
}

#[test]
fn device_health_survives_a_restart_and_the_release() {
    let mut pod = pod(&[("main", 1)]);
    let mut inventory = inventory(&["a"]);
    start(&mut inventory, "uid", &pod).unwrap();
    let mut health = PodDeviceHealth::default();
    let mut refreshed = |inventory: &DeviceInventory| {
        health.refresh(inventory, "uid");
        json!(health.of_container("main"))
    };
    let entry = |health: &str| json!([{ "name": GPU, "resources": [{ "resourceID": "a", "health": health }] }]);
    assert_eq!(refreshed(&inventory), entry("Healthy"));
    assert_eq!(refreshed(&restarted(&inventory, "boot-1")), entry("Healthy"));
    inventory.release("uid");
    inventory.update(GPU, DeviceSource::Plugin, listed(&["a!"])).unwrap();
    assert_eq!(refreshed(&inventory), entry("Unhealthy"));
    inventory.lose(GPU, DeviceSource::Plugin, START);
    assert_eq!(refreshed(&inventory), entry("Unknown"));

    let entries = json!([entry("Healthy")[0], { "name": "claim:other", "resources": [{ "resourceID": "b" }] }]);
    let status = json!({ "containerStatuses": [{ "name": "main", "allocatedResourcesStatus": entries }] });
    pod.status = serde_json::from_value(status).unwrap();
    let recovered: Vec<_> = PodDeviceHealth::of_status(&pod).assignments().map(|one| one.ids).collect();
    assert_eq!(recovered, [["a"]]);
}

#[test]
fn device_requests_omit_resources_that_dra_provides() {
    let mut pod = pod(&[("a", 1), ("b", 1)]);
    let mapping = json!({ "containerName": "a", "resourceName": GPU, "requestName": "r" });
    let status = json!({ "extendedResourceClaimStatus": { "resourceClaimName": "c", "requestMappings": [mapping] } });
    pod.status = serde_json::from_value(status).unwrap();
    assert_eq!(requested_by(&pod).count(), 1);
}

#[test]
fn device_counts_are_declared_in_canonical_form() {
    let mut status = json!({ "capacity": { "cpu": "1" }, "allocatable": {} });
    let counts = [(GPU.to_owned(), DeviceCount { capacity: 1_000, allocatable: 999 })].into();
    declare(status.as_object_mut().unwrap(), &counts);
    assert_eq!(status, json!({ "capacity": { "cpu": "1", GPU: "1k" }, "allocatable": { GPU: "999" } }));
}

#[test]
fn cdi_device_stays_with_its_pod_under_another_name() {
    let main = pod(&[("main", 1)]);
    let mut inventory = DeviceInventory::default();
    inventory.update(GPU, DeviceSource::Cdi, distinct_devices(vec![described("stick", &["/0"])])).unwrap();
    start(&mut inventory, "old", &main).unwrap();
    assert!(!inventory.is_outdated(&inventory.assignments("old")[0]));

    let renamed = vec![described("a", &["/0"]), described("b", &["/1"])];
    inventory.update(GPU, DeviceSource::Cdi, distinct_devices(renamed)).unwrap();
    assert_eq!(start(&mut inventory, "new", &main).unwrap(), ["b"]);
    assert!(inventory.is_outdated(&inventory.assignments("old")[0]));
    assert_eq!(start(&mut inventory, "old", &main).unwrap(), ["a"]);

    let shared = "example.com/gpu.shared";
    inventory.update(shared, DeviceSource::Plugin, listed(&["a", "b", "c"])).unwrap();
    assert_eq!(inventory.candidates(("third", &main), "main", shared, 1).unwrap().free, ["c"]);
}
