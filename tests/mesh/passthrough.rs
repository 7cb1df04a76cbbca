//! Clients of a node that does not vote: a voter serves them, as who they are; another voter where one dies; the node's own
//! copy where there is none.

use std::io::{BufRead, BufReader};
use std::net::Ipv4Addr;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use super::harness::process::bounded;
use super::harness::{Machine, PATIENCE, Segment, same, wait_until};
use crate::margin::time_limit;

/// How soon the next request works once the voter is dead that carried the last one. One second is meant; the rest is for
/// debug builds on busy machines.
const NEXT_WORKS: Duration = Duration::from_secs(5);
/// Objects of a large list, and the bytes of each.
const MANY: usize = 20;
const LARGE: usize = 200_000;
/// Bytes that a ConfigMap may hold, less those of its key.
const LARGEST: usize = (1 << 20) - 1;

#[test]
fn a_node_that_does_not_vote_passes_its_clients_on_and_finds_another_voter() {
    let segment = Segment::new();
    let a = Machine::found(&segment, "a", "hollow");
    let token = a.token(&[]);
    let [b, c] = ["b", "c"].map(|name| Machine::joined(&segment, name, "hollow", &a, &token));
    let voters = ["a", "b", "c"].map(str::to_owned);
    wait_until("three vote", PATIENCE, || same(a.voters()?, voters.clone().into()));
    let d = Machine::joined(&segment, "d", "embedded", &a, &token);
    let mut voters = [a, b, c];

    served_by_a_voter(&d);
    pods_are_reached(&d);
    rights_are_the_clients(&d);
    figures(&voters[0], &d);
    a_large_list_arrives_whole(&voters[0], &d);
    the_largest_object_is_written_through_any_voter(&voters);

    // The others still reach it: nobody will say that it is dead.
    let (watch, lost) = (Watch::start(&d), wait_until("a voter carries the watch", PATIENCE, || carrier_of(&d)));
    let lost = voters.iter().find(|one| one.ip == lost).expect("it is a voter");
    d.cut_from(lost);
    let cut = Instant::now();
    wait_until("the next request works", PATIENCE, || d.try_kubectl(&["get", "namespaces"]));
    time_limit("from the cut to the next successful request", cut.elapsed(), NEXT_WORKS);
    watch.wait_end();
    d.heal();
    lost.heal();

    let (watch, carrier) = (Watch::start(&d), wait_until("a voter carries the watch", PATIENCE, || carrier_of(&d)));
    let victim = voters.iter_mut().find(|one| one.ip == carrier).expect("it is a voter");
    victim.kill_9();
    let died = Instant::now();
    wait_until("the next request works", PATIENCE, || d.try_kubectl(&["get", "namespaces"]));
    time_limit("from the kill to the next successful request", died.elapsed(), NEXT_WORKS);
    watch.wait_end();

    // Its place among the voters is d's now.
    wait_until("d serves its clients itself", PATIENCE, || same(d.quorum()?["me"].as_str(), Some("d")));
    d.kubectl(&["create", "configmap", "by-a-voter"]);
}

/// Who answers says its own name.
fn served_by_a_voter(d: &Machine) {
    let quorum = d.quorum().expect("an answer");
    let me = quorum["me"].as_str().expect("a name");
    assert!(["a", "b", "c"].contains(&me), "{quorum}");
}

fn pods_are_reached(d: &Machine) {
    d.apply(
        "apiVersion: v1\nkind: Pod\nmetadata: {name: here}\nspec:\n  nodeName: d\n  terminationGracePeriodSeconds: 1\n  \
         containers:\n  - {name: main, image: \"shoal.local/toolbox:latest\", imagePullPolicy: IfNotPresent, args: [http-echo]}\n",
    );
    wait_until("its log is served", PATIENCE, || {
        let log = d.try_kubectl(&["logs", "here"])?;
        if log.contains("listening") { Ok(()) } else { Err(log) }
    });
    assert_eq!(d.kubectl(&["exec", "here", "--", "hostname"]).trim(), "here");
}

/// The node that passes a connection on lends it nothing.
fn rights_are_the_clients(d: &Machine) {
    assert!(d.kubectl(&["auth", "whoami"]).contains("kubernetes-admin"));
    let node = d.data.join("pki/node.pem");
    let code = |credentials: bool, path: &str| {
        let mut curl = d.command("curl");
        curl.args(["-sk", "--max-time", "10", "--output", "/dev/null", "--write-out", "%{http_code}"]);
        if credentials {
            curl.arg("--cert").arg(&node).arg("--key").arg(&node);
        }
        bounded(curl.arg(format!("https://{}{path}", d.at())), PATIENCE).expect("curl is installed")
    };
    assert_eq!(code(true, "/api/v1/nodes/d"), "200", "a node reads its own object");
    assert_eq!(code(true, "/shoal/v1/tokens"), "403", "and is no administrator");
    assert_eq!(code(false, "/api/v1/nodes/d"), "401");
}

fn a_large_list_arrives_whole(voter: &Machine, d: &Machine) {
    let value = "x".repeat(LARGE);
    let objects: String = (0..MANY)
        .map(|nth| {
            format!("---\napiVersion: v1\nkind: ConfigMap\nmetadata: {{name: large-{nth}}}\ndata: {{k: {value}}}\n")
        })
        .collect();
    let file = d.data.with_file_name("large.yaml");
    std::fs::write(&file, objects).expect("a manifest");
    d.kubectl(&["create", "-f", file.to_str().expect("a plain path")]);
    let path = "/api/v1/namespaces/default/configmaps";
    let direct = voter.kubectl(&["get", "--raw", path]);
    // A write of any resource changes the resourceVersion of the next list.
    let list: serde_json::Value = serde_json::from_str(&direct).expect("JSON");
    let version = list["metadata"]["resourceVersion"].as_str().expect("a resourceVersion");
    d.kubectl(&["create", "secret", "generic", "between-the-lists"]);
    let passed = d.kubectl(&["get", "--raw", &format!("{path}?resourceVersion={version}&resourceVersionMatch=Exact")]);
    assert!(direct.len() > MANY * LARGE && direct == passed, "{} and {} bytes", direct.len(), passed.len());
    d.kubectl(&["delete", "-f", file.to_str().expect("a plain path"), "--wait=false"]);
}

/// Whoever of them does not lead sends it on.
fn the_largest_object_is_written_through_any_voter(voters: &[Machine]) {
    for voter in voters {
        let (name, file) = (format!("largest-{}", voter.name), voter.data.with_file_name("largest"));
        std::fs::write(&file, "x".repeat(LARGEST)).expect("a file");
        voter.kubectl(&["create", "configmap", &name, &format!("--from-file=k={}", file.display())]);
        voter.kubectl(&["delete", "configmap", &name]);
    }
}

/// What passing on costs beside a direct connection, in one run.
fn figures(voter: &Machine, d: &Machine) {
    for (way, api) in [("direct", voter), ("passed on", d)] {
        let (new, kept) = (median(d, api, &["--header", "Connection: close"]), median(d, api, &[]));
        let before = api.resident_kb();
        let path = "/api/v1/nodes?watch=1&fieldSelector=metadata.name%3Dd&n=[1-200]";
        let mut watches = curl(d, api, &["--parallel", "--parallel-immediate", "--parallel-max", "200"], path);
        let mut watches = watches.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("curl");
        std::thread::sleep(Duration::from_secs(3));
        let each = api.resident_kb().saturating_sub(before) / 200;
        watches.kill().and_then(|()| watches.wait()).expect("curl ends");
        let name = &api.name;
        println!("{way}: {new:.1} ms on a new connection, {kept:.1} ms on a kept one, {each} KB of {name} a watch");
    }
}

/// How long a request takes from `from` at the API of `api`, in milliseconds.
fn median(from: &Machine, api: &Machine, more: &[&str]) -> f64 {
    let more = [more, &["--write-out", "%{time_total}\n"]].concat();
    let times = bounded(&mut curl(from, api, &more, "/api?n=[1-51]"), PATIENCE).expect("times");
    let mut times: Vec<f64> = times.lines().map(|time| time.parse().expect("seconds")).collect();
    times.sort_by(f64::total_cmp);
    times[times.len() / 2] * 1e3
}

/// Asks as the node `from`.
fn curl(from: &Machine, api: &Machine, more: &[&str], path: &str) -> Command {
    let (mut curl, credentials) = (from.command("curl"), from.data.join("pki/node.pem"));
    curl.args(["-skN", "--http1.1", "--output", "/dev/null", "--cert"]).arg(&credentials);
    curl.arg("--key").arg(&credentials).args(more).arg(format!("https://{}{path}", api.at()));
    curl
}

/// The voter that d's connections to other APIs end at.
fn carrier_of(d: &Machine) -> Result<Ipv4Addr, String> {
    let mut sockets = d.command("ss");
    sockets.args(["-Htn", "state", "established", "dport", "=", ":6443", "src", &d.ip.to_string()]);
    let told = bounded(&mut sockets, PATIENCE)?;
    let peers = told.lines().filter_map(|line| line.split_whitespace().last()?.strip_suffix(":6443")?.parse().ok());
    peers.into_iter().find(|peer| *peer != d.ip).ok_or(told)
}

/// A watch by a client of a node.
struct Watch {
    process: Child,
    lines: Receiver<String>,
}

impl Watch {
    fn start(api: &Machine) -> Self {
        let mut command = api.command("kubectl");
        command.args(["get", "--raw", "/api/v1/namespaces/default/configmaps?watch=1"]);
        let mut process = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("kubectl is installed");
        let out = BufReader::new(process.stdout.take().expect("a pipe")).lines();
        let (tell, lines) = channel();
        std::thread::spawn(move || out.map_while(Result::ok).try_for_each(|line| tell.send(line).map_err(drop)));
        let watch = Self { process, lines };
        api.kubectl(&["delete", "configmap", "watched", "--ignore-not-found"]);
        api.kubectl(&["create", "configmap", "watched"]);
        while !watch.lines.recv_timeout(PATIENCE).expect("the watch tells it").contains(r#""watched""#) {}
        watch
    }

    /// Its client is told that the connection has ended.
    fn wait_end(mut self) {
        wait_until("the watch ends", PATIENCE, || {
            self.process.try_wait().map_err(|error| error.to_string())?.ok_or_else(|| "it goes on".to_owned())
        });
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn where_no_voter_can_be_reached_standbys_answer_from_their_copies_and_say_so() {
    let segment = Segment::new();
    let settings = "default_toleration = \"300s\"\nvoters_max = 1";
    let mut a = Machine::tuned(&segment, "a", "hollow", settings);
    a.up(&[]);
    a.wait_ready();
    let token = a.token(&[]);
    let mut others = ["b", "c", "d"].map(|name| {
        let mut machine = Machine::tuned(&segment, name, "hollow", settings);
        machine.join(&a, &token);
        machine.wait_ready();
        machine
    });
    // One that was given a certificate of the API, or that can sign its own: two nodes have the authority's key.
    let is_standby = |one: &Machine| ["api.pem", "ca.key"].iter().any(|file| one.data.join("pki").join(file).exists());
    wait_until("two are standbys", PATIENCE, || same(others.iter().filter(|one| is_standby(one)).count(), 2));
    others.sort_by_key(|one| !is_standby(one));
    let [standby, other, plain] = &mut others;
    plain.kubectl(&["create", "configmap", "kept"]);
    // A standby learns that an entry is committed with the next one at the latest, and keeps that through a restart.
    plain.kubectl(&["create", "configmap", "next"]);
    standby.wait_caught_up(&a);
    plain.kubectl(&["delete", "configmap", "next"]);
    [&*standby, &*other].iter().for_each(|one| one.wait_caught_up(&a));

    a.kill_9();
    for api in [&*standby, &*other, &*plain] {
        wait_until("reads are answered", PATIENCE, || api.try_kubectl(&["get", "configmap", "kept"]));
        let output = api.command("kubectl").args(["get", "configmap", "kept"]).output().expect("kubectl runs");
        let warning = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && warning.contains("Warning: the cluster has no quorum"), "{warning}");
        let refused = api.refuses_a_write();
        assert!(refused.contains("no quorum"), "{refused}");
    }
    assert_ne!(plain.quorum().expect("an answer")["me"], plain.name.as_str(), "it has nothing to show to clients");
    // Also one that starts meanwhile.
    standby.kill_9();
    standby.up(&[]);
    wait_until("it answers again", PATIENCE, || standby.try_kubectl(&["get", "configmap", "kept"]));

    a.up(&[]);
    a.wait_ready();
    for api in [&*standby, &*plain] {
        wait_until("the voter serves again", PATIENCE, || same(api.quorum()?["me"].as_str(), Some("a")));
    }
    plain.kubectl(&["create", "configmap", "again"]);
}
