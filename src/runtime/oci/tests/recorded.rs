//! Whole specs, compared with `recorded.jsonl`: one line for each of [`CASES`], for x86-64.
//!
//! The lines are in the format of released bundles. A default of `oci-spec` that leaks into a spec shows here.

use super::*;
use shoal_node::pod::{BlockDevice, UserNamespace};

const RECORDED: &str = include_str!("recorded.jsonl");

struct Inputs {
    container: ContainerSpec,
    image: ImageConfig,
    user: User,
    host: HostFacts,
}

const CASES: [(&str, fn(&mut Inputs)); 8] = [
    ("plain", |_| {}),
    ("host without limits", |inputs| inputs.host = HostFacts { oom_score_adj: 1, ..HostFacts::default() }),
    ("restricted", restricted),
    ("limits on cgroup v2", limits),
    ("privileged", privileged),
    ("volumes", volumes),
    ("pod namespaces", pod_namespaces),
    ("localhost seccomp", localhost_seccomp),
];

fn restricted(inputs: &mut Inputs) {
    let security = &mut inputs.container.security;
    security.seccomp = true;
    security.no_new_privileges = true;
    security.read_only_root = true;
    security.apparmor_profile = Some("shoal-default".into());
    security.add_capabilities = vec!["net_admin".into(), "NO_SUCH_CAPABILITY".into()];
    security.drop_capabilities = vec!["KILL".into()];
    inputs.user = User { uid: 1000, gid: 2000, additional_gids: vec![2000, 7] };
}

fn limits(inputs: &mut Inputs) {
    inputs.host.cgroup_v2 = true;
    inputs.host.oom_group = true;
    inputs.container.resources = Resources {
        cpu_request_millis: 250,
        cpu_limit_millis: 1500,
        memory_limit_bytes: 1 << 33,
        oom_score_adj: 900,
        swap_bytes: None,
    };
    inputs.container.tty = true;
    inputs.container.working_dir = "/app".into();
    inputs.image.stop_signal = Some("SIGQUIT".into());
}

fn privileged(inputs: &mut Inputs) {
    let device = |path: &str, kind| Device { path: path.into(), kind, major: 8, minor: 1, mode: 0o660, uid: 0, gid: 6 };
    inputs.host.devices = vec![device("/dev/kvm", 'c'), device("/dev/sda1", 'b')];
    inputs.container.security.privileged = true;
    inputs.container.security.block_devices = vec![BlockDevice { major: 7, minor: 0, read_only: false }];
    inputs.container.sandbox.host_pid = true;
    inputs.container.sandbox.network_namespace = None;
    inputs.container.mounts.push(mount("/host", MountPropagation::Shared));
}

fn volumes(inputs: &mut Inputs) {
    inputs.container.mounts.extend([
        mount("/dev/shm", MountPropagation::Private),
        Mount { read_only: true, ..mount("/config", MountPropagation::Slave) },
        Mount { read_only: true, read_only_below: true, ..mount("/data", MountPropagation::Private) },
    ]);
    inputs.container.security.block_devices =
        vec![BlockDevice { major: 7, minor: 1, read_only: true }, BlockDevice { major: 7, minor: 2, read_only: false }];
}

fn pod_namespaces(inputs: &mut Inputs) {
    let sandbox = &mut inputs.container.sandbox;
    sandbox.ipc_namespace = Some("/run/ipc".into());
    sandbox.uts_namespace = Some("/run/uts".into());
    sandbox.process_namespace = Some("/proc/7/ns/pid".into());
    sandbox.user_namespace = Some(UserNamespace { path: "/run/user".into(), first_id: 65_536 });
    let security = &mut inputs.container.security;
    security.unmasked_proc = true;
    security.sysctls = ["net.ipv4.tcp_syncookies", "kernel.shm_rmid_forced"].map(|key| (key.into(), "1".into())).into();
}

/// Has a field of Docker's format, and one that only runc's case-insensitive decoder reads.
fn localhost_seccomp(inputs: &mut Inputs) {
    let rule = json!({ "names": ["mkdir"], "action": "SCMP_ACT_ERRNO", "ErrnoRet": 13, "comment": "no directories" });
    let profile = json!({ "defaultAction": "SCMP_ACT_ALLOW", "syscalls": [rule] });
    inputs.container.security.seccomp_profile = Some(profile.to_string());
}

fn mount(destination: &str, propagation: MountPropagation) -> Mount {
    Mount {
        source: format!("/volumes{destination}").into(),
        destination: destination.into(),
        read_only: false,
        read_only_below: false,
        empty_dir: false,
        image: None,
        relabel: false,
        relabel_shared: false,
        propagation,
    }
}

fn inputs() -> Inputs {
    Inputs { container: container(), image: image(), user: User::default(), host: host() }
}

#[test]
#[cfg_attr(not(target_arch = "x86_64"), ignore = "the recorded seccomp profiles name x86 architectures")]
fn oci_specs_equal_the_recorded_ones() {
    assert_eq!(RECORDED.lines().count(), CASES.len());
    for ((name, change), recorded) in CASES.into_iter().zip(RECORDED.lines()) {
        let mut inputs = inputs();
        change(&mut inputs);
        let built = spec(&inputs.container, &inputs.image, &inputs.user, "rootfs", "/shoal/x", &inputs.host).unwrap();
        assert_eq!(built.to_string(), recorded, "{name}");
    }
}

#[test]
fn exec_and_stop_read_recorded_bundles() {
    let mut signals = Vec::new();
    for line in RECORDED.lines() {
        let stored: Value = serde_json::from_str(line).unwrap();
        signals.push(signal::of_spec(&stored));
        let mut expected = stored["process"].clone();
        expected["args"] = json!(["sh"]);
        expected["terminal"] = json!(false);
        assert_eq!(process_of_exec(stored, &["sh".into()], false), Some(expected));
    }
    assert_eq!(signals, [15, 15, 15, 3, 15, 15, 15, 15]);
}

#[test]
fn memory_limit_beyond_the_range_of_the_spec_saturates() {
    check(|c| c.resources.memory_limit_bytes = u64::MAX, "/linux/resources/memory/limit", json!(i64::MAX));
}
