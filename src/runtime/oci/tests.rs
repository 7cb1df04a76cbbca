//! Specs that the builder makes of containers.

mod recorded;

use serde_json::json;

use super::*;
use crate::container::{Resources, Security, Stdin};
use crate::{ContainerId, PodRuntimeSpec};

/// [`super::spec`] as JSON.
fn spec(
    container: &ContainerSpec,
    image: &ImageConfig,
    user: &User,
    rootfs: &str,
    cgroup: &str,
    host: &HostFacts,
) -> Result<Value, Error> {
    super::spec(container, image, user, rootfs, cgroup, host)?.to_json()
}

fn container() -> ContainerSpec {
    ContainerSpec {
        id: ContainerId { pod_uid: "u".into(), container: "c".into(), attempt: 0 },
        sandbox: PodRuntimeSpec {
            pod_uid: "u".into(),
            namespace: "default".into(),
            name: "p".into(),
            hostname: "host".into(),
            network_namespace: Some("/run/netns/u".into()),
            ipc_namespace: None,
            uts_namespace: None,
            user_namespace: None,
            host_pid: false,
            share_processes: false,
            process_namespace: None,
            security: Default::default(),
            handler: None,
            selinux: None,
            assigned: Default::default(),
            cgroup: "burstable/podu".into(),
            resources: Resources::default(),
            huge_pages: Default::default(),
        },
        image_id: "sha256:0".into(),
        command: vec![],
        args: vec![],
        env: vec![],
        working_dir: String::new(),
        mounts: vec![],
        resources: Resources::default(),
        huge_pages: Default::default(),
        security: Security::default(),
        tty: false,
        stdin: Stdin::Empty,
        log_path: "/l".into(),
        pid_target: None,
        devices: Default::default(),
        labels: [].into(),
    }
}

fn image() -> ImageConfig {
    let strings = |words: &[&str]| Some(words.iter().map(|word| (*word).to_owned()).collect());
    ImageConfig {
        env: strings(&["A=image", "PATH=/bin"]),
        entrypoint: strings(&["/entry"]),
        cmd: strings(&["cmd"]),
        ..ImageConfig::default()
    }
}

fn host() -> HostFacts {
    let capabilities = ["CAP_CHOWN", "CAP_KILL", "CAP_NET_ADMIN"].map(str::to_owned).into();
    HostFacts { capabilities, processes: Some(500), open_files: Some((1024, 4096)), ..HostFacts::default() }
}

fn build(change: impl FnOnce(&mut ContainerSpec)) -> Value {
    let mut container = container();
    change(&mut container);
    spec(&container, &image(), &User::default(), "rootfs", "/shoal/x", &host()).unwrap()
}

fn check(change: impl FnOnce(&mut ContainerSpec), pointer: &str, expect: Value) {
    assert_eq!(build(change).pointer(pointer), Some(&expect), "{pointer}");
}

#[test]
fn command_and_args_replace_the_images_as_kubernetes_says() {
    check(|_| {}, "/process/args", json!(["/entry", "cmd"]));
    check(|c| c.args = vec!["x".into()], "/process/args", json!(["/entry", "x"]));
    check(|c| c.command = vec!["y".into()], "/process/args", json!(["y"]));
    let mut none = image();
    (none.entrypoint, none.cmd) = (None, None);
    let error = spec(&container(), &none, &User::default(), "r", "/c", &host()).unwrap_err();
    assert_eq!(error, Error::Create("no command specified".into()));
}

#[test]
fn the_environment_of_the_spec_wins_over_the_images() {
    check(
        |c| c.env = vec![("A".into(), "spec".into()), ("B".into(), "2".into())],
        "/process/env",
        json!(["PATH=/bin", "HOSTNAME=host", "A=spec", "B=2"]),
    );
}

#[test]
fn what_no_program_can_be_given_is_refused() {
    let refused = |change: &dyn Fn(&mut ContainerSpec)| {
        let mut container = container();
        change(&mut container);
        spec(&container, &image(), &User::default(), "rootfs", "/shoal/x", &host()).unwrap_err().to_string()
    };
    for zero in [
        &(|c: &mut ContainerSpec| c.args = vec!["a\0".into()]) as &dyn Fn(&mut ContainerSpec),
        &|c| c.env = vec![("A".into(), "\0".into())],
        &|c| c.working_dir = "/a\0".into(),
    ] {
        assert!(refused(zero).contains("NUL byte"));
    }
    assert!(refused(&|c| c.env = vec![(String::new(), "a".into())]).contains("has an empty name"));
    assert!(refused(&|c| c.working_dir = "app".into()).contains(r#""app" is not an absolute path"#));
}

#[test]
fn capabilities_stay_inside_what_the_node_has() {
    check(|_| {}, "/process/capabilities/bounding", json!(["CAP_CHOWN", "CAP_KILL"]));
    check(|c| c.security.drop_capabilities = vec!["ALL".into()], "/process/capabilities/effective", json!([]));
    let add = |c: &mut ContainerSpec| {
        c.security.drop_capabilities = vec!["ALL".into()];
        c.security.add_capabilities = vec!["NET_ADMIN".into(), "SYS_TIME".into()];
    };
    check(add, "/process/capabilities/bounding", json!(["CAP_NET_ADMIN"]));
    let all = json!(["CAP_CHOWN", "CAP_KILL", "CAP_NET_ADMIN"]);
    check(|c| c.security.privileged = true, "/process/capabilities/permitted", all);
}

#[test]
fn a_seccomp_profile_is_there_where_it_is_asked_for() {
    assert_eq!(build(|_| {}).pointer("/linux/seccomp"), None);
    check(|c| c.security.seccomp = true, "/linux/seccomp/defaultAction", json!("SCMP_ACT_ERRNO"));
}

#[test]
fn limits_become_cgroup_values() {
    let resources = |cpu_request_millis, cpu_limit_millis, memory_limit_bytes| Resources {
        cpu_request_millis,
        cpu_limit_millis,
        memory_limit_bytes,
        oom_score_adj: 1000,
        swap_bytes: None,
    };
    check(|_| {}, "/linux/resources/cpu", json!({ "shares": 2 }));
    check(|_| {}, "/linux/resources/pids", json!({ "limit": 500 }));
    let cpu = json!({ "shares": 256, "quota": 50_000, "period": 100_000 });
    check(|c| c.resources = resources(250, 500, 0), "/linux/resources/cpu", cpu);
    check(|c| c.resources = resources(0, 0, 1 << 20), "/linux/resources/memory", json!({ "limit": 1 << 20 }));
    check(|c| c.resources = resources(0, 0, 0), "/process/oomScoreAdj", json!(1000));
    let lowered = build(|c| c.resources.oom_score_adj = -998);
    assert_eq!(lowered.pointer("/process/oomScoreAdj"), None, "a lower score is left as inherited");
}

#[test]
fn a_process_starts_with_limits_and_a_mask_of_its_own() {
    check(|_| {}, "/process/user/umask", json!(0o022));
    check(|_| {}, "/process/rlimits/0", json!({ "type": "RLIMIT_NOFILE", "soft": 1024, "hard": 4096 }));
    let exec = |terminal| process_of_exec(build(|_| {}), &["sh".into()], terminal).unwrap();
    assert_eq!((&exec(true)["args"], &exec(true)["terminal"]), (&json!(["sh"]), &json!(true)));
    let has_term = |process: &Value| process["env"].as_array().unwrap().contains(&json!("TERM=xterm"));
    assert_eq!((has_term(&exec(true)), has_term(&exec(false))), (true, false));
}

#[test]
fn the_images_signal_goes_along() {
    let of = |signal: Option<&str>| {
        let image = ImageConfig { stop_signal: signal.map(str::to_owned), ..image() };
        signal::of_spec(&spec(&container(), &image, &User::default(), "rootfs", "/shoal/x", &host()).unwrap())
    };
    assert_eq!([None, Some(""), Some("SIGQUIT"), Some("RTMIN+3"), Some("odd")].map(of), [15, 15, 3, 37, 15]);
}

#[test]
fn a_seccomp_profile_of_the_node_is_for_this_machine_and_checked_before_anything_runs() {
    let profile = |text: &str| {
        let mut container = container();
        container.security.seccomp_profile = Some(text.to_owned());
        spec(&container, &image(), &User::default(), "rootfs", "/shoal/x", &host())
    };
    let good = r#"{"defaultAction":"SCMP_ACT_ALLOW","syscalls":[{"names":["mkdir"],"action":"SCMP_ACT_ERRNO"}]}"#;
    let spec = profile(good).unwrap();
    assert_eq!(spec.pointer("/linux/seccomp/defaultAction"), Some(&json!("SCMP_ACT_ALLOW")));
    assert!(spec.pointer("/linux/seccomp/architectures/0").is_some());
    for bad in ["", "[]", "{}", r#"{"defaultAction":"SCMP_ACT_DANCE"}"#] {
        assert!(matches!(profile(bad), Err(Error::Config(reason)) if reason.contains("seccomp profile")), "{bad}");
    }
}

#[test]
fn namespaces_are_joined_where_they_are_pinned() {
    let expect = json!([{ "type": "mount" }, { "type": "pid" }, { "type": "network", "path": "/run/netns/u" }]);
    check(|_| {}, "/linux/namespaces", expect);
    let host = |c: &mut ContainerSpec| (c.sandbox.host_pid, c.sandbox.network_namespace) = (true, None);
    check(host, "/linux/namespaces", json!([{ "type": "mount" }]));
}

#[test]
fn processes_are_shared_and_proc_is_whole_where_that_is_asked_for() {
    let shared = |c: &mut ContainerSpec| c.sandbox.process_namespace = Some("/proc/7/ns/pid".into());
    check(shared, "/linux/namespaces/1", json!({ "type": "pid", "path": "/proc/7/ns/pid" }));
    check(|c| c.security.unmasked_proc = true, "/linux/maskedPaths", json!([]));
    let below = Mount {
        source: "/v".into(),
        destination: "/v".into(),
        read_only: true,
        read_only_below: true,
        empty_dir: false,
        image: None,
        relabel: false,
        relabel_shared: false,
        propagation: MountPropagation::Private,
    };
    let spec = build(|c| c.mounts = vec![below]);
    let options = spec["mounts"].as_array().unwrap().last().unwrap()["options"].clone();
    assert_eq!(options, json!(["rbind", "rprivate", "rro"]));
}

#[test]
fn a_mount_of_the_spec_replaces_the_default_one() {
    let shm = Mount {
        source: "/pods/u/shm".into(),
        destination: "/dev/shm".into(),
        read_only: false,
        read_only_below: false,
        empty_dir: false,
        image: None,
        relabel: false,
        relabel_shared: false,
        propagation: MountPropagation::Private,
    };
    let spec = build(|c| c.mounts = vec![shm]);
    let mounts = spec.pointer("/mounts").unwrap().as_array().unwrap();
    let shm: Vec<_> = mounts.iter().filter(|mount| mount["destination"] == "/dev/shm").collect();
    assert_eq!((shm.len(), &shm[0]["type"]), (1, &json!("bind")));
}

#[test]
fn users_are_found_in_the_image_by_the_rules_of_kubernetes() {
    let layers = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let etc = layers[1].path().join("etc");
    std::fs::create_dir(&etc).unwrap();
    std::fs::write(etc.join("passwd"), "root:x:0:0::/:/bin/sh\nweb:x:101:102::/:/bin/sh\nminus:x:4294967295:0::/:\n")
        .unwrap();
    std::fs::write(etc.join("group"), "web:x:102:\ndata:x:200:web,root\nminus:x:4294967295:\n").unwrap();
    let paths = layers.each_ref().map(|layer| layer.path().to_owned());
    let database = user::Database::read(&paths);
    let check = |image_user: &str, uid: Option<u32>, gid: Option<u32>, expect: (u32, u32, &[u32])| {
        let security = Security { run_as_user: uid, run_as_group: gid, ..Security::default() };
        let user = database.resolve(image_user, &security).unwrap();
        assert_eq!((user.uid, user.gid, user.additional_gids.as_slice()), expect, "{image_user} {uid:?} {gid:?}");
    };
    check("", None, None, (0, 0, &[0, 200]));
    check("web", None, None, (101, 102, &[102, 200]));
    check("web:data", None, None, (101, 200, &[200]));
    check("7:8", None, None, (7, 8, &[8]));
    check("web:data", Some(5), None, (5, 0, &[0]));
    check("web", Some(101), Some(9), (101, 9, &[9, 200]));
    let named = Security { image_user: Some("web:data".to_owned()), ..Security::default() };
    assert_eq!(database.resolve("7:8", &named).map(|user| (user.uid, user.gid)).unwrap(), (101, 200));
    assert_eq!(database.resolve("", &Security { run_as_user: Some(5), ..named }).unwrap().uid, 5);
    assert!(database.resolve("nobody", &Security::default()).is_err());

    // The kernel reads it as "stay who you are", which is root.
    for user in ["4294967295", "2147483648", "minus", "web:4294967295", "web:minus"] {
        assert!(database.resolve(user, &Security::default()).is_err(), "{user}");
    }
    let strict = Security { strict_groups: true, ..Security::default() };
    assert_eq!(database.resolve("web", &strict).unwrap().additional_gids, [102]);
    let minus = Security { run_as_group: Some(u32::MAX), ..Security::default() };
    assert!(database.resolve("web", &minus).is_err());

    std::fs::create_dir(layers[0].path().join("etc")).unwrap();
    std::os::unix::fs::symlink("/etc/passwd", layers[0].path().join("etc/passwd")).unwrap();
    let hidden = user::Database::read(&paths);
    assert!(hidden.resolve("root", &Security::default()).is_err(), "a link does not lead to the host's file");
}

#[test]
fn linked_passwd_and_group_files_are_resolved_inside_the_image() {
    let layers = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let paths = layers.each_ref().map(|layer| layer.path().to_owned());
    std::fs::create_dir(paths[0].join("etc")).unwrap();
    std::os::unix::fs::symlink("/store/passwd", paths[0].join("etc/passwd")).unwrap();
    std::os::unix::fs::symlink("../../../store/group", paths[0].join("etc/group")).unwrap();
    std::fs::create_dir(paths[1].join("store")).unwrap();
    std::fs::write(paths[1].join("store/passwd"), "7:x:1:1::/:\n  web:x:101:102::/:\n").unwrap();
    std::fs::write(paths[1].join("store/group"), "web:x:5:web\r\ndata:x:200:web\r\n").unwrap();
    let resolve = |name| user::Database::read(&paths).resolve(name, &Security::default()).unwrap();
    assert_eq!(resolve("web"), User { uid: 101, gid: 102, additional_gids: vec![102, 200] });
    assert_eq!(resolve("7"), User { uid: 7, gid: 0, additional_gids: vec![0] }, "a number is never a name");
}

#[test]
fn an_image_can_clear_its_entrypoint_and_default_variables() {
    let image = ImageConfig { entrypoint: Some(vec![String::new()]), env: Some(vec!["PATH".into()]), ..image() };
    let spec = spec(&container(), &image, &User::default(), "rootfs", "/shoal/x", &host()).unwrap();
    assert_eq!((&spec["process"]["args"], &spec["process"]["env"]), (&json!(["cmd"]), &json!(["HOSTNAME=host"])));
}

#[test]
fn dropping_a_capability_overrides_adding_it() {
    let both = |add: &[&str], drop: &[&str], expect| {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let change = |c: &mut ContainerSpec| {
            c.security.add_capabilities = names(add);
            c.security.drop_capabilities = names(drop);
        };
        check(change, "/process/capabilities/bounding", expect);
    };
    both(&["KILL"], &["KILL"], json!(["CAP_CHOWN"]));
    both(&["ALL", "KILL"], &["ALL"], json!(["CAP_KILL"]));
}

#[test]
fn an_oom_kill_terminates_the_whole_container_on_cgroup_v2() {
    let unified = |oom_group| {
        let host = HostFacts { oom_group, ..host() };
        json!(resources::resources(&Resources::default(), &Security::default(), &host)).get("unified").cloned()
    };
    assert_eq!([true, false].map(unified), [Some(json!({ "memory.oom.group": "1" })), None]);
}

#[test]
fn swap_is_limited_with_and_without_a_memory_limit() {
    for (memory_limit_bytes, swap, together) in [(100, 30, json!(130)), (0, 30, json!(null)), (0, 0, json!(null))] {
        let values = Resources { memory_limit_bytes, swap_bytes: Some(swap), ..Resources::default() };
        let found = json!(resources::resources(&values, &Security::default(), &HostFacts { cgroup_v2: true, ..host() }));
        assert_eq!(found["memory"]["swap"], together);
        assert_eq!(found["unified"]["memory.swap.max"], swap.to_string());
    }
}
