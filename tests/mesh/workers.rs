//! Workers: nodes without a replica. They run pods like any other, follow on when replicas die, and take their places.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::harness::clients::Clients;
use super::harness::process::bounded;
use super::harness::{Machine, PATIENCE, Segment, holds, same, wait_until};

const POD: &str = "
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: data }
spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Mi } } }
---
apiVersion: v1
kind: Pod
metadata: { name: app }
spec:
  nodeSelector: { kubernetes.io/hostname: w }
  containers:
  - name: main
    image: shoal.local/toolbox:latest
    imagePullPolicy: IfNotPresent
    args: [http-echo]
    volumeMounts: [{ name: secret, mountPath: /secret }, { name: data, mountPath: /data }]
  volumes:
  - { name: secret, secret: { secretName: mine, optional: true } }
  - { name: data, persistentVolumeClaim: { claimName: data } }
";

/// The replica that a worker follows.
fn follows(worker: &Machine) -> Result<Option<String>, String> {
    let status = worker.own_status()?;
    let role = status["worker"].as_object().ok_or_else(|| format!("{} is no worker", worker.name))?;
    Ok(role["follows"].as_str().map(str::to_owned))
}

fn replicas(api: &Machine) -> Result<String, String> {
    let status = api.quorum()?;
    let all = status["replicas"].as_array().into_iter().flatten().filter_map(|one| one["node"].as_str());
    Ok(all.collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>().join(" "))
}

#[test]
fn a_worker_runs_pods_with_what_they_name_and_keeps_them_without_any_replica() {
    let segment = Segment::new();
    let mut a = Machine::found(&segment, "a", "embedded");
    a.kubectl(&["create", "secret", "generic", "mine", "--from-literal=k=first"]);
    a.kubectl(&["create", "configmap", "nobodys-business"]);
    let mut w = Machine::worker(&segment, "w", "embedded", &a);
    w.apply(POD);
    a.serve("web");
    a.kubectl(&["expose", "pod", "web", "--port=80", "--target-port=8080"]);
    let read = |w: &Machine, file: &str| w.try_kubectl(&["exec", "app", "--", "cat", file]);
    wait_until("it has its Secret", PATIENCE, || same(read(&w, "/secret/k")?, "first".into()));
    assert_eq!(
        read(&w, "/var/run/secrets/kubernetes.io/serviceaccount/token").map(|one| one.split('.').count()),
        Ok(3)
    );
    wait_until("it finds a service", PATIENCE, || same(w.fetch("app", "web")?, "web".into()));
    let rewrites = "--from-literal=rewrites=shop.test web.default.svc.cluster.local\nnode.test a";
    a.kubectl(&["create", "configmap", "cluster-dns", "--namespace=kube-system", rewrites]);
    wait_until("it applies a DNS rewrite", PATIENCE, || same(w.fetch("app", "shop.test")?, "web".into()));
    for (pod, name, address) in [("app", "a.", a.ip), ("app", "node.test.", a.ip), ("web", "w.", w.ip)] {
        wait_until("a node name resolves", PATIENCE, || {
            let output = a.try_kubectl(&["exec", pod, "--", "nslookup", name])?;
            if output.contains(&address.to_string()) { Ok(()) } else { Err(output) }
        });
    }
    a.kubectl(&["patch", "secret", "mine", "-p", r#"{"stringData":{"k":"second"}}"#]);
    wait_until("and its next version", PATIENCE, || same(read(&w, "/secret/k")?, "second".into()));
    let (at, container) =
        (format!("http://{}:8080/", a.field("pod/app", ".status.podIP")), ".status.containerStatuses[0].containerID");
    let before = a.field("pod/app", container);
    wait_until("its copy is on its disk", PATIENCE, || same(w.has_on_disk(&before), true));
    assert!(a.has_on_disk("nobodys-business") && !w.has_on_disk("nobodys-business"));

    a.kill_9();
    w.kill_9();
    w.up(&[]);
    wait_until("it says that it is alone", PATIENCE, || same(follows(&w)?, None));
    assert!(w.local(&["status"]).unwrap_or_else(|said| said).contains("REACHES NO REPLICA"));
    holds("its pod goes on", Duration::from_secs(2), || w.curl(&[&at]).map(drop));
    a.up(&[]);
    wait_until("it follows again", PATIENCE, || same(follows(&w)?, Some("a".into())));
    wait_until("the pod has its Secret", PATIENCE, || same(read(&w, "/secret/k")?, "second".into()));
    assert_eq!(a.field("pod/app", container), before);
}

#[test]
fn snapshot_on_a_worker_is_taken_restored_there_and_deleted() {
    let segment = Segment::new();
    let a = Machine::found(&segment, "a", "embedded");
    let w = Machine::worker(&segment, "w", "embedded", &a);
    a.shoal(&["volume", "enable-snapshots"]);
    a.apply(POD);
    let row = |claim: &str| w.data.join("volumes").join(a.field(claim, ".spec.volumeName")).join("row");
    std::fs::write(row("pvc/data"), "kept").expect("a row");
    a.apply(
        "apiVersion: snapshot.storage.k8s.io/v1\nkind: VolumeSnapshot\nmetadata: { name: first }\n\
         spec: { source: { persistentVolumeClaimName: data } }\n",
    );
    let source = "spec: { dataSource: { apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: first }, access";
    let copy = POD.replace("{ name: data }", "{ name: copy }").replace("claimName: data", "claimName: copy");
    let copy = copy.replace("name: app", "name: reader").replace("{ kubernetes.io/hostname: w }", "{}");
    a.apply(&copy.replace("spec: { access", source));
    assert_eq!(a.field("pod/reader", ".spec.nodeName"), "w");
    assert_eq!(std::fs::read_to_string(row("pvc/copy")).ok().as_deref(), Some("kept"));
    a.kubectl(&["delete", "volumesnapshot", "first"]);
    assert_eq!(std::fs::read_dir(w.data.join("volumes/.snapshots")).map(Iterator::count).ok(), Some(0));
}

/// Hollow nodes that join one after the other. The administrator's kubeconfig outlives the founder's role.
fn cluster(segment: &Segment, count: usize, control: &str, prepare: impl Fn(&mut Machine)) -> Vec<Machine> {
    let mut all: Vec<Machine> = Vec::new();
    for nth in 0..count {
        let mut machine = Machine::tuned(segment, &format!("n{nth}"), "hollow", control);
        prepare(&mut machine);
        match all.first() {
            Some(seed) => machine.join(seed, &seed.token(&[])),
            None => machine.up(&[]),
        }
        machine.wait_usable();
        if nth == 0 {
            let kept = segment.dir().join("admin.kubeconfig");
            std::fs::copy(&machine.kubeconfig, &kept).expect("a copy");
            machine.kubeconfig = kept;
        }
        all.push(machine);
    }
    all
}

#[test]
fn a_worker_takes_the_place_of_a_lost_or_barred_replica_which_keeps_nothing() {
    let segment = Segment::new();
    let mut all = cluster(&segment, 3, "voters_max = 1\nstandbys = 1", |_| {});
    let [founder, standby, worker] = &mut all[..] else { unreachable!() };
    // The marker is the content, because the audit log keeps the names of objects.
    founder.kubectl(&["create", "configmap", "unneeded", "--from-literal=key=nobodys-business"]);
    standby.wait_caught_up(founder);
    assert!(standby.has_on_disk("nobodys-business") && !worker.has_on_disk("nobodys-business"));
    standby.kill_9();
    wait_until("the worker is a standby", PATIENCE, || same(replicas(founder)?, "n0 n2".into()));
    worker.wait_caught_up(founder);
    standby.up(&[]);
    keeps_nothing(standby);

    founder.kubectl(&["label", "node", "n0", "shoal.dev/control=false"]);
    keeps_nothing(founder);
    wait_until("the others have the store", PATIENCE, || same(replicas(founder)?, "n1 n2".into()));
    for api in &all {
        wait_until("all serve the API", PATIENCE, || api.try_kubectl(&["get", "configmap", "unneeded"]));
    }
}

#[test]
fn workers_that_may_vote_at_last_do_so_and_another_follows_through_a_recovery() {
    let segment = Segment::new();
    let mut a = Machine::found(&segment, "a", "hollow");
    let [mut b, c, w] = ["b", "c", "w"].map(|name| Machine::worker(&segment, name, "hollow", &a));
    a.kubectl(&["label", "node", "b", "c", "shoal.dev/control-"]);
    wait_until("three vote", PATIENCE, || same(c.voters()?.len(), 3));
    wait_until("writes go on", PATIENCE, || c.try_kubectl(&["label", "--overwrite", "node", "w", "seen=yes"]));
    a.kill_9();
    b.kill_9();
    assert!(w.local(&["recover", "--dry-run"]).expect_err("it has no replica").contains("run the command on one of"));
    wait_until("c recovers", PATIENCE, || c.local(&["recover", "--given-up", "a,b"]));
    w.serve("after");
}

/// Whether `machine` takes a connection for HTTP/3 from a client on `from`: it begins with a stream of its settings.
fn serves_http3(machine: &Machine, from: &Machine) -> bool {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(from.data.join("pki/ca.crt")).expect("the authority")).expect("a root");
    #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
    let tls = rustls::ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
    let tls = tls.with_safe_default_protocol_versions().expect("TLS");
    let mut tls = tls.with_root_certificates(roots).with_no_client_auth();
    tls.alpn_protocols = vec![b"h3".to_vec()];
    let tls = quinn::crypto::rustls::QuicClientConfig::try_from(tls).expect("QUIC");
    let (config, at) = (quinn::ClientConfig::new(std::sync::Arc::new(tls)), machine.at().parse().expect("an address"));
    let ask = async move {
        let endpoint = quinn::Endpoint::client(([0, 0, 0, 0], 0).into()).expect("a socket");
        let connecting = endpoint.connect_with(config, at, "kubernetes").expect("a name");
        match async { connecting.await?.accept_uni().await }.await {
            Err(quinn::ConnectionError::TimedOut) => panic!("{at} neither takes nor refuses it"),
            outcome => outcome.is_ok(),
        }
    };
    from.inside(|| tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(ask))
}

#[test]
fn http3_is_served_by_a_voter_and_refused_by_a_worker() {
    let segment = Segment::new();
    let a = Machine::found(&segment, "a", "hollow");
    let w = Machine::worker(&segment, "w", "hollow", &a);
    assert_eq!((serves_http3(&a, &a), serves_http3(&w, &a)), (true, false));
    w.kubectl(&["get", "nodes"]);
}

#[test]
fn a_worker_whose_clock_is_a_year_off_says_so_and_is_back_once_it_is_set() {
    let segment = Segment::new();
    let a = Machine::found(&segment, "a", "hollow");
    let mut w = Machine::worker(&segment, "w", "hollow", &a);
    wait_until("its copy is on its disk", PATIENCE, || same(w.has_on_disk("kubeletVersion"), true));
    let blames_clock =
        |w: &Machine| w.local(&["status"]).unwrap_or_else(|said| said).contains("this node's clock shows");
    for days in ["365", "-365"] {
        w.kill_9();
        w.set("SHOAL_TEST_CLOCK_DAYS", days);
        w.up(&[]);
        wait_until("it says so", PATIENCE, || same(blames_clock(&w), true));
        wait_until("it is taken for dead", PATIENCE, || a.sees_ready("w", false));
        a.kubectl(&["create", "configmap", &format!("meanwhile{days}")]);
        w.kill_9();
        w.set("SHOAL_TEST_CLOCK_DAYS", "0");
        w.up(&[]);
        wait_until("it is back", PATIENCE, || a.sees_ready("w", true).and(a.sees(&[("a", "alive"), ("w", "alive")])));
        wait_until("it follows", PATIENCE, || same(follows(&w)?, Some("a".into())));
        assert!(!blames_clock(&w));
    }
}

#[test]
fn worker_returns_after_the_cluster_was_off_for_months() {
    let segment = Segment::new();
    let mut a = Machine::found(&segment, "a", "hollow");
    let mut w = Machine::worker(&segment, "w", "hollow", &a);
    wait_until("its copy is on its disk", PATIENCE, || same(w.has_on_disk("kubeletVersion"), true));
    w.kill_9();
    a.kill_9();
    for machine in [&mut a, &mut w] {
        machine.set("SHOAL_TEST_CLOCK_DAYS", "300");
        machine.up(&[]);
    }
    wait_until("it has a new certificate", PATIENCE, || same(w.whole_log().contains("recognized its key"), true));
    wait_until("it follows", PATIENCE, || same(follows(&w)?, Some("a".into())));
}

#[test]
fn a_worker_stays_barred_when_its_node_is_deleted() {
    let segment = Segment::new();
    let a = Machine::found(&segment, "a", "hollow");
    let _w = Machine::worker(&segment, "w", "hollow", &a);
    a.kubectl(&["delete", "node", "w", "--wait=false"]);
    let barred = || a.try_kubectl(&["get", "nodes", "-l", "shoal.dev/control=false", "-o", "name"]);
    wait_until("it registers again", PATIENCE, || same(barred()?.trim(), "node/w"));
    holds("it gets no replica", Duration::from_secs(2), || same(replicas(&a)?, "a".into()));
}

fn keeps_nothing(former: &Machine) {
    wait_until("a replica is a worker now", PATIENCE, || follows(former)?.ok_or("it follows nobody".into()));
    assert!(!former.has_on_disk("nobodys-business"));
    for file in ["pki/ca.key", "pki/api.pem", "admin.kubeconfig"] {
        assert!(!former.data.join(file).exists(), "{file}");
    }
}

/// Three voters, two standbys and `workers`: a deployment rolls while each voter is killed in turn.
fn voters_die_in_turn(segment: &Segment, workers: usize) -> Vec<Machine> {
    let patient = |machine: &mut Machine| machine.set("SHOAL_CONTROL_REPLACE_AFTER", "10m");
    let mut all = cluster(segment, 5 + workers, "voters_max = 3", patient);
    let (control, workers) = all.split_at_mut(5);
    let api = &workers[0];
    wait_until("three vote", PATIENCE, || same(api.voters()?.len(), 3));
    let voters = api.voters().expect("an answer");
    control.iter().for_each(|one| drop(api.kubectl(&["cordon", &one.name])));
    let pods = format!("--replicas={}", 2 * workers.len());
    api.kubectl(&["create", "deployment", "web", "--image=shoal.local/toolbox:v1", &pods]);
    let clients = Clients::start(&[api, &workers[1]]);
    for voter in control.iter_mut().filter(|one| voters.contains(&one.name)) {
        let round = format!("ROUND={}", voter.name);
        wait_until("a rollout begins", PATIENCE, || api.try_kubectl(&["set", "env", "deployment/web", &round]));
        voter.kill_9();
        let died = Instant::now();
        api.rolled_out("web");
        println!("{} died; rolled out after {:.1?}", voter.name, died.elapsed());
        for worker in &*workers {
            wait_until("it follows on", PATIENCE, || {
                follows(worker)?.filter(|one| *one != voter.name).ok_or("no".into())
            });
        }
        clients.wait_progress();
        voter.up(&[]);
        voter.wait_ready();
    }
    println!("{} writes were acknowledged", clients.judge().written.len());
    wait_until("no worker has a replica", PATIENCE, || same(replicas(api)?, "n0 n1 n2 n3 n4".into()));
    all
}

#[test]
fn workers_follow_on_while_each_voter_is_killed_in_turn() {
    voters_die_in_turn(&Segment::new(), 2);
}

#[test]
#[ignore = "55 processes: scripts/soak.d/workers"]
fn fifty_workers_follow_on() {
    let segment = Segment::new();
    let all = voters_die_in_turn(&segment, 50);
    let service = |nth| {
        format!("---\n{{apiVersion: v1, kind: Service, metadata: {{name: s{nth}}}, spec: {{ports: [{{port: 80}}]}}}}\n")
    };
    let file = segment.dir().join("services.yaml").display().to_string();
    std::fs::write(&file, (0..100).map(service).collect::<String>()).expect("a manifest");
    bounded(all[0].command("kubectl").args(["create", "--validate=false", "-f", &file]), PATIENCE)
        .expect("they are made");
    let (rest, mut before) = (Duration::from_secs(10), Vec::new());
    std::thread::sleep(rest);
    before.extend(all.iter().map(Machine::processor_time));
    std::thread::sleep(rest);
    for (machine, before) in all.iter().zip(before).take(10) {
        let busy = 100.0 * machine.processor_time().saturating_sub(before).div_duration_f64(rest);
        let (resident, own) = (machine.resident_kb(), machine.memory_kb("RssAnon:"));
        println!("{}: {resident} KB resident, {own} KB of them no file's; {busy:.1} % of a core", machine.name);
    }
}

#[test]
#[ignore = "half a minute of rest: scripts/soak.d/workers"]
fn the_bench_of_scale_comes_to_its_figures() {
    let mut bench = std::process::Command::new(env!("CARGO_BIN_EXE_shoal"));
    let said = bounded(bench.args(["bench", "scale", "--nodes", "2", "--pods", "4", "--settle", "1"]), 3 * PATIENCE)
        .expect("it ends well");
    assert!(said.contains("idle, one worker") && said.contains("a new Service at a worker     p50"), "{said}");
}

#[test]
#[ignore = "256 nodes: scripts/soak.d/workers"]
fn the_257th_node_is_refused_with_the_name_of_the_setting() {
    let mut bench = std::process::Command::new(env!("CARGO_BIN_EXE_shoal"));
    bench.args(["bench", "scale", "--nodes", "251", "--pods", "0", "--node-prefix", "24", "--settle", "1"]);
    let said = bounded(&mut bench, Duration::from_mins(10)).expect_err("there are ranges for 256");
    assert!(said.contains("one more worker is not Ready") && said.contains("network.node_prefix"), "{said}");
}
