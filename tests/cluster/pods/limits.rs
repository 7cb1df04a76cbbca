//! Pod-level resources and huge pages in the cgroups of the host's version, on both runtimes.

use std::fs;
use std::path::{Path, PathBuf};

use shoal::runtime::cgroup::{has_controller, is_v2};

use super::super::node::Node;
use super::{becomes, field, inside, on_both_runtimes, pod, ready, shell};

const SLEEP: &str = "trap exit 37; sleep 1000 & wait";
const POOL: &str = "/sys/kernel/mm/hugepages/hugepages-2048kB/nr_hugepages";

#[test]
fn pod_level_resources_are_enforced_and_resized() {
    on_both_runtimes(|node| {
        let downward = "env: [{name: LIMIT, valueFrom: {resourceFieldRef: {resource: limits.memory, divisor: 1Mi}}}]";
        let limited = shell(SLEEP, "resources: {requests: {cpu: '0', memory: '0'}, limits: {cpu: 200m, memory: 32Mi}}");
        let containers = [shell(SLEEP, downward), limited.replace("name: main", "name: side")];
        let resources = "  resources: {requests: {cpu: 500m, memory: 64Mi}, limits: {cpu: 500m, memory: 64Mi}}\n";
        node.apply(&pod("shared", resources, &containers));
        ready(node, "shared");
        assert_eq!(field(node, "shared", ".status.qosClass"), "Guaranteed");
        assert_eq!(inside(node, "shared", "main", "echo $LIMIT"), "64");
        let group = format!("{}/pod{}", node.cgroup(), field(node, "shared", ".metadata.uid"));
        let limits = || ["", "/main.0", "/side.0"].map(|child| cpu_and_memory(&format!("{group}{child}")));
        assert_eq!(limits(), [(500, 64), (500, 64), (200, 32)]);

        for (cpu, memory) in [(700, 96), (300, 48)] {
            let amounts = format!(r#"{{"cpu":"{cpu}m","memory":"{memory}Mi"}}"#);
            let patch = format!(r#"{{"spec":{{"resources":{{"requests":{amounts},"limits":{amounts}}}}}}}"#);
            node.kubectl(&["patch", "pod", "shared", "--subresource=resize", "-p", &patch]);
            becomes(node, "shared", ".status.resources.limits", &amounts);
            assert_eq!(field(node, "shared", ".status.allocatedResources"), amounts);
            assert_eq!(limits(), [(cpu, memory), (cpu, memory), (200, 32)]);
        }
        assert_eq!(field(node, "shared", ".status.containerStatuses[*].restartCount"), "0 0");
    });
}

#[test]
#[ignore = "reserves huge pages of the machine; run by `scripts/soak huge-pages`"]
fn huge_pages_are_offered_limited_and_mounted() {
    let pool = Reservation::add(8);
    on_both_runtimes(|node| {
        let status = |path: &str| node.kubectl(&["get", "node", "node-a", &format!("-o=jsonpath={{.status.{path}}}")]);
        let offered = shoal::model::Quantity::parse(&status("allocatable.hugepages-2Mi")).unwrap();
        assert_eq!(offered.units(), (pool.before + 8) * (2 << 20));

        let volumes =
            "  volumes: [{name: a, emptyDir: {medium: HugePages}}, {name: b, emptyDir: {medium: HugePages-2Mi}}]\n";
        let mounts = "volumeMounts: [{name: a, mountPath: /a}, {name: b, mountPath: /b}]";
        let downward =
            "env: [{name: LIMIT, valueFrom: {resourceFieldRef: {resource: limits.hugepages-2Mi, divisor: 1Mi}}}]";
        let limits = "resources: {limits: {memory: 64Mi, hugepages-2Mi: 4Mi}}";
        let manifests = [
            pod("own", volumes, &[shell(SLEEP, &format!("{mounts}, {downward}, {limits}"))]),
            pod("shared", &format!("{volumes}  {limits}\n"), &[shell(SLEEP, mounts)]),
            pod("none", "", &[shell(SLEEP, "")]),
        ];
        node.apply(&manifests.concat());
        for name in ["own", "shared"] {
            ready(node, name);
            check_limit(node, name);
        }
        assert_eq!(inside(node, "own", "main", "echo $LIMIT"), "4");
        ready(node, "none");
        if has_controller("hugetlb") {
            let group = format!("{}/besteffort/pod{}", node.cgroup(), field(node, "none", ".metadata.uid"));
            assert_eq!(hugetlb_limit(&group), 0);
        }

        let free = || fs::read_to_string(POOL.replace("nr_", "free_")).unwrap().trim().parse::<i64>().unwrap();
        let while_running = free();
        node.kubectl(&["delete", "pods", "--all"]);
        super::until("the pods' pages return to the pool", &true, || free() >= while_running + 4);
    });
}

/// The pod `name` may use two pages, on the volumes `/a` and `/b` together.
fn check_limit(node: &Node, name: &str) {
    let allocate = |file: &str, mebibytes: u32| {
        inside(node, name, "main", &format!("busybox fallocate -l {mebibytes}M {file} 2>&1 && echo allocated; true"))
    };
    assert!(inside(node, name, "main", "cat /proc/mounts").contains(" /a hugetlbfs "));
    assert_eq!(allocate("/a/file", 4), "allocated");
    assert!(allocate("/a/more", 2).contains("No space left"), "the volume has the size of the limit");
    if has_controller("hugetlb") {
        assert!(allocate("/b/file", 2).contains("No space left"), "the cgroup limits both volumes together");
        let group = format!("{}/burstable/pod{}", node.cgroup(), field(node, name, ".metadata.uid"));
        assert_eq!([hugetlb_limit(&group), hugetlb_limit(&format!("{group}/main.0"))], [4 << 20; 2]);
    }
}

/// Additional pages in the pool, which returns to its size when this is dropped.
struct Reservation {
    before: i64,
}

impl Reservation {
    fn add(pages: i64) -> Self {
        let size = || fs::read_to_string(POOL).unwrap().trim().parse::<i64>().unwrap();
        let reservation = Self { before: size() };
        fs::write(POOL, (reservation.before + pages).to_string()).unwrap();
        assert_eq!(size(), reservation.before + pages, "the kernel found no contiguous memory");
        reservation
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let _ = fs::write(POOL, self.before.to_string());
    }
}

/// The limits of a cgroup in millicores and MiB.
fn cpu_and_memory(group: &str) -> (u64, u64) {
    let quota = number(group, "cpu", ["cpu.cfs_quota_us", "cpu.max"]);
    (quota / 100, number(group, "memory", ["memory.limit_in_bytes", "memory.max"]) >> 20)
}

fn hugetlb_limit(group: &str) -> u64 {
    number(group, "hugetlb", ["hugetlb.2MB.limit_in_bytes", "hugetlb.2MB.max"])
}

/// The first number in a cgroup's file, whose name depends on the version.
fn number(group: &str, controller: &str, [v1, v2]: [&str; 2]) -> u64 {
    let root = Path::new("/sys/fs/cgroup");
    let group = group.trim_start_matches('/');
    let file: PathBuf = if is_v2() { root.join(group).join(v2) } else { root.join(controller).join(group).join(v1) };
    let text = fs::read_to_string(&file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    text.split_whitespace().next().unwrap().parse().unwrap_or_else(|_| panic!("{}: {text}", file.display()))
}
