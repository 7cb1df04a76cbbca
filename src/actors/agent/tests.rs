//! The agent on a pretended machine, against an API in memory, on virtual time.

mod admission;
mod api;
mod clock_step;
mod ephemeral;
mod fencing;
mod final_phase;
mod image_change;
mod image_volumes;
mod images;
mod mounter;
mod network;
mod outages;
mod pages;
mod pod_level;
mod pressure;
mod pushed;
mod resize;
mod restart_rules;
mod restore;
mod sampler;
mod stale_state;
mod static_pods;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use ractor::{Actor, ActorRef};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::parts;
use super::tokens::PodTokens;
use super::{Agent, AgentServices, ImagePuller, MachineFacts as Hardware, Message, NodeSettings};
use crate::settings::Reserves;
use api::FakeApi;
use shoal_api::gateway::{ContainerRef, LogOptions, NodeGateway as _};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};
use shoal_runtime::hollow::{Hollow, HollowMachine, HollowNetwork, MachineOptions, MemoryLogs};
use shoal_runtime::machine::MachineNames;
use shoal_runtime::probe::HollowProber;
use shoal_runtime::volume::{HollowVolumes, VolumeKind};
use shoal_world::World;
use shoal_world::clock::{Clock, VirtualClock};
use shoal_world::entropy::SeededEntropy;

/// One test's world.
struct Bench {
    api: Arc<FakeApi>,
    machine: Arc<HollowMachine>,
    prober: Arc<HollowProber>,
    volumes: Arc<HollowVolumes>,
    parts: AgentServices,
    agent: Option<(ActorRef<Message>, JoinHandle<()>)>,
}

impl Bench {
    async fn start() -> Self {
        Self::start_with(MachineOptions::default()).await
    }

    async fn start_with(options: MachineOptions) -> Self {
        let clock = Arc::new(VirtualClock::starting_at(Timestamp::parse("2026-01-01T00:00:00Z").unwrap()));
        let world = World {
            clock: clock.clone(),
            entropy: Arc::new(SeededEntropy::new(1)),
            disk: shoal_world::disk::sim::SimDisk::new(1).boot(),
            tasks: Default::default(),
        };
        let machine = HollowMachine::new(options, world);
        let runtime = Hollow::new(Arc::clone(&machine));
        let api = FakeApi::new();
        let (prober, volumes) = (HollowProber::new(), HollowVolumes::new());
        let parts = AgentServices {
            tasks: Default::default(),
            node: Arc::new(settings()),
            sampler: crate::agent::sampler::UsageSampler::new(&settings().name, clock.clone(), runtime.clone()),
            clock,
            runtime: runtime.clone(),
            network: HollowNetwork::new(Arc::clone(&machine)),
            volumes: volumes.clone(),
            mounter: Arc::default(),
            claims: Arc::default(),
            metrics: Arc::default(),
            images: Arc::default(),
            prober: prober.clone(),
            logs: MemoryLogs::new(Arc::clone(&machine)),
            objects: api.clone(),
            state_guard: stale_state::guard(&api),
            history: Arc::default(),
            devices: Arc::default(),
            executor: api.clone(),
            tokens: Arc::new(PodTokens::new(api.clone())),
            puller: ImagePuller::new(runtime, 4, None, None),
            starts: parts::starts(),
            quorum: api.clone(),
            deadlines: Arc::default(),
            static_pods: Arc::default(),
            shutdown: Arc::default(),
        };
        let mut bench = Self { api, machine, prober, volumes, parts, agent: None };
        bench.boot().await;
        bench
    }

    async fn boot(&mut self) {
        self.parts.mounter = Arc::default();
        self.parts.deadlines = Arc::default();
        let (agent, task) = Actor::spawn(None, Agent, self.parts.clone()).await.unwrap();
        self.agent = Some((agent, task));
        self.pass(1).await;
    }

    /// Ends the agent, as a restart of the process does; containers stay.
    async fn halt(&mut self) {
        let (agent, task) = self.agent.take().unwrap();
        agent.stop_children(None);
        agent.stop(None);
        task.await.unwrap();
        self.pass(1).await;
    }

    async fn pass(&self, seconds: u64) {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
    }

    fn pod(&self, name: &str) -> Option<Value> {
        self.api.value(&key(name))
    }

    /// `phase ready restarts` and the waiting reason or exit code of the first container.
    fn line(&self, name: &str) -> String {
        let Some(pod) = self.pod(name) else { return "gone".to_owned() };
        let status = &pod["status"];
        let ready = condition(&pod, "Ready");
        let container = &status["containerStatuses"][0];
        let state = container["state"].as_object().and_then(|state| state.iter().next());
        let detail = match state {
            Some((kind, state)) if kind == "waiting" => state["reason"].as_str().unwrap_or("?").to_owned(),
            Some((kind, state)) if kind == "terminated" => format!("exit {}", state["exitCode"]),
            Some((kind, _)) => kind.clone(),
            None => "none".to_owned(),
        };
        let phase = status["phase"].as_str().unwrap_or("-");
        format!("{phase} ready={ready} restarts={} {detail}", container["restartCount"])
    }

    fn running(&self) -> usize {
        let states = self.machine.containers();
        states.iter().filter(|state| matches!(state.phase, shoal_runtime::Phase::Running { .. })).count()
    }
}

fn settings() -> NodeSettings {
    NodeSettings {
        name: "n1".to_owned(),
        ips: vec![IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1))],
        api_port: 6443,
        kubelet_port: 0,
        mesh: Vec::new(),
        pod_cidr: "10.244.0.0/24".to_owned(),
        labels: BTreeMap::new(),
        barred: false,
        initial: Default::default(),
        machine: Hardware {
            cpus: 2,
            memory_bytes: 4 << 30,
            disk_bytes: 64 << 30,
            architecture: "amd64".to_owned(),
            ..Hardware::default()
        },
        log_root: "/var/log/pods".into(),
        cloud: Default::default(),
        cluster_dns: None,
        cluster_domain: "cluster.local".to_owned(),
        names: MachineNames::default(),
        seccomp_profiles: "/seccomp".into(),
        max_pods: 110,
        swap_bytes: 0,
        seccomp_default: true,
        allowed_sysctls: Vec::new(),
        devices: Default::default(),
        reserves: Reserves { least_free_disk: 5, least_free_memory: 100 << 20, ..Reserves::default() },
        decide_after: Duration::from_millis(1_500),
    }
}

fn key(name: &str) -> ObjectKey {
    ObjectKey::new(id::PODS, "default", name)
}

fn condition<'a>(pod: &'a Value, name: &str) -> &'a str {
    let all = pod["status"]["conditions"].as_array();
    let one = all.and_then(|all| all.iter().find(|one| one["type"] == name));
    one.and_then(|one| one["status"].as_str()).unwrap_or("-")
}

/// A bound pod with one container; `container` is merged into it and `spec` into the pod's.
fn pod(name: &str, container: Value, spec: Value) -> Value {
    let mut own = json!({ "name": "main", "image": "shoal.local/toolbox:latest" });
    merge(&mut own, container);
    let mut whole = json!({ "nodeName": "n1", "containers": [own], "terminationGracePeriodSeconds": 30 });
    merge(&mut whole, spec);
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": { "name": name, "namespace": "default", "uid": format!("uid-{name}"), "generation": 1 },
        "spec": whole, "status": { "phase": "Pending" },
    })
}

fn merge(into: &mut Value, from: Value) {
    if let (Some(into), Value::Object(from)) = (into.as_object_mut(), from) {
        into.extend(from);
    }
}

#[tokio::test(start_paused = true)]
async fn a_pod_comes_up_in_two_writes_and_goes_without_a_trace() {
    let mut bench = Bench::start().await;
    bench.api.put(key("web"), pod("web", json!({}), json!({})));
    bench.pass(1).await;
    assert_eq!(bench.line("web"), "Running ready=True restarts=0 running");
    let writes = bench.api.status_writes("web");
    assert!(writes <= 2, "{writes} status writes");
    let seen = bench.pod("web").unwrap();
    assert_eq!(seen["status"]["podIP"], seen["status"]["podIPs"][0]["ip"]);
    assert_eq!(seen["status"]["hostIP"], "192.0.2.1");
    assert_eq!(seen["status"]["qosClass"], "BestEffort");
    bench.pass(60).await;
    assert_eq!(bench.api.status_writes("web"), writes, "an idle pod is not written");

    bench.api.delete(&key("web"), 30);
    bench.pass(2).await;
    assert_eq!(bench.line("web"), "gone");
    assert_eq!(bench.running(), 0);
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_registers_itself_once() {
    let mut bench = Bench::start().await;
    bench.pass(60).await;
    let node = bench.api.value(&ObjectKey::new(id::NODES, "", "n1")).unwrap();
    assert_eq!(node["status"]["capacity"]["memory"], "4Gi");
    assert_eq!(node["metadata"]["labels"]["kubernetes.io/hostname"], "n1");
    let lease = ObjectKey::new(id::LEASES, "kube-node-lease", "n1");
    assert!(bench.api.value(&lease).is_none(), "its namespace comes first");
    bench.api.put(ObjectKey::new(id::NAMESPACES, "", "kube-node-lease"), json!({ "metadata": {} }));
    bench.pass(60).await;
    assert!(bench.api.value(&lease).is_some());
    let writes = bench.api.revision();
    bench.pass(600).await;
    assert_eq!(bench.api.revision(), writes, "an idle node writes nothing");
    bench.halt().await;
}

/// A clock that somebody slows down, so that it agrees with others: it shows less than has passed.
struct Slewed(Arc<dyn Clock>, Timestamp);

impl Clock for Slewed {
    fn now(&self) -> Timestamp {
        let passed = self.0.now().since(self.1);
        self.1 + (passed - passed / 2_000)
    }
}

#[tokio::test(start_paused = true)]
async fn what_waits_for_its_time_is_not_forgotten_where_the_clock_is_slow() {
    let mut bench = Bench::start().await;
    bench.halt().await;
    bench.parts.clock = Arc::new(Slewed(bench.parts.clock.clone(), bench.parts.clock.now()));
    bench.boot().await;
    let ends = json!({ "env": [{ "name": "HOLLOW_EXIT_AFTER_MS", "value": "100" }] });
    bench.api.put(key("web"), pod("web", ends, json!({})));
    bench.pass(50).await;
    let restarts = bench.pod("web").unwrap()["status"]["containerStatuses"][0]["restartCount"].as_u64();
    assert!(restarts >= Some(2), "{restarts:?} after 10 s and 20 s more");
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn a_restart_of_the_agent_leaves_containers_alone() {
    let mut bench = Bench::start().await;
    bench.api.put(key("web"), pod("web", json!({}), json!({})));
    bench.pass(1).await;
    let before = bench.machine.containers();
    bench.halt().await;
    assert_eq!(bench.machine.containers(), before);
    bench.boot().await;
    bench.pass(5).await;
    assert_eq!(bench.machine.containers(), before);
    assert_eq!(bench.line("web"), "Running ready=True restarts=0 running");
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn what_no_pod_accounts_for_is_removed_once_the_pods_are_known() {
    let mut bench = Bench::start().await;
    bench.api.put(key("web"), pod("web", json!({}), json!({})));
    bench.pass(1).await;
    bench.halt().await;
    bench.api.forget(&key("web"));
    assert_eq!(bench.running(), 1);
    bench.boot().await;
    bench.pass(5).await;
    assert_eq!(bench.machine.containers(), []);
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn after_a_loss_of_power_containers_run_again_as_restarts() {
    let mut bench = Bench::start().await;
    bench.api.put(key("web"), pod("web", json!({}), json!({})));
    bench.pass(1).await;
    bench.halt().await;
    bench.machine.reboot();
    bench.boot().await;
    bench.pass(20).await;
    assert_eq!(bench.line("web"), "Running ready=True restarts=1 running");
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn a_lost_sandbox_is_made_again_with_all_its_containers_once() {
    let mut bench = Bench::start().await;
    let image = "shoal.local/toolbox:latest";
    let init = json!({ "name": "first", "image": image, "env": [{ "name": "HOLLOW_EXIT_AFTER_MS", "value": "100" }] });
    let both = json!({ "containers": [{ "name": "main", "image": image }, { "name": "other", "image": image }],
        "initContainers": [init] });
    let restarts = |bench: &Bench| {
        let status = bench.pod("web").unwrap()["status"].clone();
        let counts =
            ["initContainerStatuses", "containerStatuses"].map(|list| status[list].as_array().unwrap().clone());
        counts.concat().iter().map(|one| one["restartCount"].as_u64().unwrap()).collect::<Vec<_>>()
    };
    bench.api.put(key("web"), pod("web", json!({}), both));
    bench.pass(1).await;
    assert_eq!((bench.line("web").as_str(), restarts(&bench)), ("Running ready=True restarts=0 running", vec![0; 3]));

    bench.machine.lose("uid-web");
    bench.pass(2).await;
    assert_eq!((bench.line("web").as_str(), restarts(&bench)), ("Running ready=True restarts=1 running", vec![1; 3]));
    assert!(bench.api.events().iter().any(|event| event.starts_with("web SandboxChanged")));

    // The same where nobody was there to see it, and where the machine itself has started again.
    bench.halt().await;
    bench.machine.lose("uid-web");
    bench.boot().await;
    bench.pass(30).await;
    assert_eq!((bench.line("web").as_str(), restarts(&bench)), ("Running ready=True restarts=2 running", vec![2; 3]));
    bench.halt().await;
    bench.machine.reboot();
    bench.boot().await;
    bench.pass(60).await;
    assert_eq!((bench.line("web").as_str(), restarts(&bench)), ("Running ready=True restarts=3 running", vec![3; 3]));
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_never_restarts_ends_with_its_sandbox() {
    let mut bench = Bench::start().await;
    bench.api.put(key("once"), pod("once", json!({}), json!({ "restartPolicy": "Never" })));
    bench.pass(1).await;
    bench.machine.lose("uid-once");
    bench.pass(2).await;
    assert_eq!(bench.line("once"), "Failed ready=False restarts=0 exit 137");
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn a_crashing_container_backs_off() {
    let mut bench = Bench::start().await;
    let crash = json!({ "env": [
        { "name": "HOLLOW_EXIT_AFTER_MS", "value": "100" }, { "name": "HOLLOW_EXIT_CODE", "value": "3" } ] });
    bench.api.put(key("bad"), pod("bad", crash, json!({})));
    bench.pass(3).await;
    assert_eq!(bench.line("bad"), "Running ready=False restarts=1 CrashLoopBackOff");
    let status = bench.pod("bad").unwrap()["status"]["containerStatuses"][0].clone();
    assert_eq!(
        status["state"]["waiting"]["message"],
        "back-off 10s restarting failed container=main pod=bad_default(uid-bad)"
    );
    assert_eq!(status["lastState"]["terminated"]["exitCode"], 3);
    bench.pass(10).await;
    assert_eq!(bench.line("bad"), "Running ready=False restarts=2 CrashLoopBackOff");
    bench.pass(600).await;
    let restarts = bench.pod("bad").unwrap()["status"]["containerStatuses"][0]["restartCount"].as_u64().unwrap();
    assert!((5..=7).contains(&restarts), "{restarts}");
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn a_failing_probe_takes_readiness_away_and_liveness_restarts() {
    let mut bench = Bench::start().await;
    let probes = json!({
        "readinessProbe": { "tcpSocket": { "port": 80 }, "periodSeconds": 1, "failureThreshold": 1 },
        "livenessProbe": { "tcpSocket": { "port": 81 }, "periodSeconds": 1, "failureThreshold": 3 },
    });
    bench.api.put(key("web"), pod("web", probes, json!({})));
    bench.pass(1).await;
    assert_eq!(bench.line("web"), "Running ready=True restarts=0 running");
    let ip = bench.pod("web").unwrap()["status"]["podIP"].as_str().unwrap().to_owned();
    bench.prober.set_failing(&format!("{ip}:80"), true);
    bench.pass(2).await;
    assert_eq!(bench.line("web"), "Running ready=False restarts=0 running");
    bench.prober.set_failing(&format!("{ip}:80"), false);
    bench.prober.set_failing(&format!("{ip}:81"), true);
    bench.pass(6).await;
    bench.prober.set_failing(&format!("{ip}:81"), false);
    bench.pass(60).await;
    let line = bench.line("web");
    assert!(line.starts_with("Running ready=True restarts=") && !line.contains("restarts=0"), "{line}");
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn a_container_that_ignores_its_end_is_killed_after_its_grace() {
    let mut bench = Bench::start().await;
    let deaf = json!({ "env": [{ "name": "HOLLOW_TERM_MS", "value": "never" }] });
    bench.api.put(key("deaf"), pod("deaf", deaf, json!({ "terminationGracePeriodSeconds": 5 })));
    bench.pass(1).await;
    bench.api.delete(&key("deaf"), 5);
    bench.pass(4).await;
    assert_eq!(bench.running(), 1);
    bench.pass(2).await;
    assert_eq!((bench.running(), bench.line("deaf").as_str()), (0, "gone"));
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn a_changed_config_map_reaches_its_volume() {
    let mut bench = Bench::start().await;
    let map = ObjectKey::new(id::CONFIG_MAPS, "default", "settings");
    let body = |text: &str| {
        json!({ "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": { "name": "settings", "namespace": "default", "uid": "m" }, "data": { "a": text } })
    };
    let spec = json!({ "volumes": [{ "name": "v", "configMap": { "name": "settings" } }] });
    let mount = json!({ "volumeMounts": [{ "name": "v", "mountPath": "/etc/settings" }] });
    bench.api.put(key("web"), pod("web", mount, spec));
    bench.pass(1).await;
    assert_eq!(bench.line("web"), "Pending ready=False restarts=0 ContainerCreating");
    bench.api.put(map.clone(), body("one"));
    bench.pass(1).await;
    assert_eq!(bench.line("web"), "Running ready=True restarts=0 running");
    assert!(bench.api.events().contains(
        &"web FailedMount: MountVolume.SetUp failed for volume \"v\" : configmap \"settings\" not found".to_owned()
    ));
    bench.api.put(map, body("two"));
    bench.pass(1).await;
    let volume = format!("{:?}", bench.volumes.volume("uid-web", "v"));
    assert!(volume.contains("116, 119, 111"), "{volume}");
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_whose_class_names_a_runtime_that_is_not_here_waits_and_says_so() {
    let mut bench = Bench::start().await;
    let class = json!({ "metadata": { "name": "safe" }, "handler": "gvisor" });
    bench.api.put(ObjectKey::new(id::RUNTIME_CLASSES, "", "safe"), class);
    bench.api.put(key("web"), pod("web", json!({}), json!({ "runtimeClassName": "safe" })));
    bench.pass(5).await;
    assert_eq!((&bench.pod("web").unwrap()["status"]["phase"], bench.running()), (&json!("Pending"), 0));
    let events = bench.api.events();
    assert!(events.iter().any(|event| event.contains("no runtime for")), "{events:?}");
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn a_token_is_replaced_long_before_it_ends() {
    let mut bench = Bench::start().await;
    let source = json!({ "serviceAccountToken": { "path": "token", "expirationSeconds": 3600 } });
    let spec =
        json!({ "serviceAccountName": "bot", "volumes": [{ "name": "v", "projected": { "sources": [source] } }] });
    let mount = json!({ "volumeMounts": [{ "name": "v", "mountPath": "/t" }] });
    bench.api.put(key("web"), pod("web", mount, spec));
    bench.pass(1).await;
    let token = |bench: &Bench| match bench.volumes.volume("uid-web", "v") {
        Some(VolumeKind::Files { files, .. }) => String::from_utf8(files["token"].bytes.clone()).unwrap(),
        other => panic!("{other:?}"),
    };
    assert_eq!(token(&bench), "1 of default/bot for n1 and \"web\"");
    bench.pass(47 * 60).await;
    assert!(token(&bench).starts_with("1 "), "it is good for an hour");
    bench.pass(2 * 60).await;
    assert!(token(&bench).starts_with("2 "), "{}", token(&bench));
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_changes_what_is_not_its_own_is_refused() {
    let mut bench = Bench::start().await;
    let sysctls = |name: &str| json!({ "securityContext": { "sysctls": [{ "name": name, "value": "1" }] } });
    bench.api.put(key("bad"), pod("bad", json!({}), sysctls("kernel.msgmax")));
    bench.api.put(key("good"), pod("good", json!({}), sysctls("net.ipv4.tcp_syncookies")));
    bench.pass(5).await;
    assert_eq!((bench.running(), bench.line("good").as_str()), (1, "Running ready=True restarts=0 running"));
    let status = bench.pod("bad").unwrap()["status"].clone();
    assert_eq!((&status["phase"], &status["reason"]), (&json!("Failed"), &json!("SysctlForbidden")));
    bench.halt().await;
    bench.boot().await;
    bench.pass(5).await;
    assert_eq!(bench.pod("bad").unwrap()["status"]["reason"], "SysctlForbidden");
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn names_from_elsewhere_do_not_become_paths() {
    let mut bench = Bench::start().await;
    let spec = json!({ "volumes": [{ "name": "../v", "emptyDir": {} }] });
    bench.api.put(key("volume"), pod("volume", json!({}), spec));
    bench.api.put(key("container"), pod("container", json!({ "name": "../../c" }), json!({})));
    let mut odd = pod("odd", json!({}), json!({}));
    odd["metadata"]["uid"] = json!("/etc");
    bench.api.put(key("odd"), odd);
    bench.api.put(key("web"), pod("web", json!({}), json!({})));
    bench.pass(5).await;
    assert_eq!((bench.running(), bench.machine.containers()[0].id.pod_uid.as_str()), (1, "uid-web"));

    let gateway = bench.parts.gateway();
    let asked = |namespace: &str, pod: &str| ContainerRef {
        node: "n1".into(),
        namespace: namespace.into(),
        pod: pod.into(),
        pod_uid: "uid-web".into(),
        container: "main".into(),
    };
    assert!(gateway.logs(&asked("default", "web"), &LogOptions::default()).await.is_ok());
    for (namespace, pod) in [("../../etc", "web"), ("/etc", "web"), ("default", "../web"), ("other", "web")] {
        let refused = gateway.logs(&asked(namespace, pod), &LogOptions::default()).await.map(drop);
        assert_eq!(refused.unwrap_err().code, 400, "{namespace}/{pod}");
    }
    bench.halt().await;
}
