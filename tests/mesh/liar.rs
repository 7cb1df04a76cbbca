//! A member that lies: a node without a vote, taken over, sends what only voters, the leader or other nodes may. All of it is
//! refused, and nothing has changed.

mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde_json::{Value, json};
use shoal::actors::cluster::authority_client::{AuthorityCalls, AuthorityRequest};
use shoal::actors::cluster::commands::{CommandCalls, Request, Sent};
use shoal::actors::cluster::keys::KeyCalls;
use shoal::actors::cluster::keys::repair::LostKeyCalls;
use shoal::actors::cluster::replicas::MeshPeers;
use shoal::kube::resource::id;
use shoal::mesh::address::{Address, CallError, Class, Rejection};
use shoal::mesh::handle::{Mesh, MeshParts};
use shoal::mesh::identity::{Identity, Lifetimes, LiveIdentity, NodeRequest, Revocations};
use shoal::mesh::join::Shut;
use shoal::mesh::member::Meta;
use shoal::mesh::membership::generation;
use shoal::mesh::quic::{Endpoint, PortLimits};
use shoal::mesh::router::{ActorRouter, Protocol};
use shoal::model::{NodeId, ObjectKey};
use shoal::plan::Command;
use shoal::sim::cluster::lies::to_replica;
use shoal::store::{Peer, PeerRequest, Peers as _};
use shoal::world::World;
use shoal::world::clock::{Clock as _, SystemClock};
use shoal::world::disk::real::RealDisk;
use shoal::world::entropy::SystemEntropy;

use super::harness::{Machine, PATIENCE, Segment, same, wait_until};

/// How long the liar waits for an answer.
const ANSWER: Duration = Duration::from_secs(10);

#[test]
fn a_stolen_learner_can_neither_lead_nor_write_nor_remove_nor_reach_into_pods() {
    let segment = Segment::new();
    let a = Machine::found(&segment, "a", "hollow");
    let token = a.token(&[]);
    // Of four nodes three vote, and only these have the authority's key.
    let _voters = ["c", "d"].map(|name| Machine::joined(&segment, name, "hollow", &a, &token));
    let voters = BTreeSet::from(["a", "c", "d"].map(str::to_owned));
    wait_until("three vote", PATIENCE, || same(a.voters()?, voters.clone()));
    let mut b = Machine::joined(&segment, "b", "hollow", &a, &token);
    a.apply(&pod("victim", "a"));
    a.apply(&pod("own", "b"));
    for (pod, at) in [("victim", &a), ("own", &b)] {
        wait_until("it runs", PATIENCE, || match at.try_kubectl(&["get", "pod", pod, "-o=jsonpath={.status.phase}"]) {
            Ok(phase) if phase == "Running" => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }
    b.kill_9();
    let before = (a.quorum().expect("an answer")["term"].clone(), everything(&a));

    let (data, at, target) = (b.data.clone(), (b.ip, 6443).into(), (a.ip, 6443).into());
    let lies = b.inside(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async move { lie(&Liar::start(&data, at, target)).await })
    });
    for (what, outcome) in &lies {
        assert!(outcome.starts_with("refused: "), "{what}: {outcome}");
    }
    println!("{} lies were refused", lies.len());

    let after = (a.quorum().expect("an answer")["term"].clone(), everything(&a));
    assert_eq!(before, after, "nothing has changed");
    a.kubectl(&["create", "configmap", "after"]);
    b.up(&[]);
    b.wait_ready();
    wait_until("the honest node is back", PATIENCE, || b.try_kubectl(&["get", "configmap", "after"]).map(drop));
}

fn pod(name: &str, node: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{ name: {name} }}\nspec:\n  nodeName: {node}\n  \
         containers: [{{ name: main, image: shoal.local/toolbox:v1 }}]\n"
    )
}

/// Uids and versions of what the liar is after.
fn everything(a: &Machine) -> String {
    let columns = "-o=custom-columns=KIND:.kind,NAME:.metadata.name,UID:.metadata.uid,SPEC:.spec,PHASE:.status.phase";
    a.kubectl(&["get", "pods,secrets,configmaps,serviceaccounts", "--all-namespaces", columns])
}

fn world() -> World {
    World {
        clock: Arc::new(SystemClock),
        entropy: Arc::new(SystemEntropy::new()),
        disk: Arc::new(RealDisk),
        tasks: Default::default(),
    }
}

struct Liar {
    mesh: Mesh,
    victim: NodeId,
    pki: PathBuf,
}

impl Liar {
    /// A mesh with the identity of the node whose data is in `data`.
    fn start(data: &std::path::Path, at: SocketAddr, target: SocketAddr) -> Self {
        let world = world();
        let (pki, me, victim) = (data.join("pki"), NodeId("b".into()), NodeId("a".into()));
        let identity = Identity::load(&pki, &me, &Lifetimes::default(), world.clock.now());
        let identity = identity.expect("its files are readable").expect("it has joined");
        assert!(identity.authority().is_none(), "a learner has no key of the authority");
        let live = LiveIdentity::new(&identity, Revocations::default(), world.clock.clone()).expect("certificates");
        let endpoint = Endpoint::bind(at, Arc::new(live), PortLimits::default()).expect("the port is free");
        let (mesh, task) = Mesh::new(MeshParts {
            me,
            generation: generation::next(None, world.clock.now()),
            fabric: endpoint.fabric(),
            exports: ActorRouter::default(),
            meta: Meta::default(),
            peers: vec![(Some(victim.clone()), target)],
            world,
        });
        tokio::spawn(async move { endpoint.run(Arc::new(Shut(bytes::Bytes::new()))).await });
        tokio::spawn(task.run());
        Self { mesh, victim, pki }
    }

    async fn call<P: Protocol>(&self, request: P::Request) -> Result<P::Answer, CallError> {
        self.mesh.call::<P>(&Address::new(&self.victim, P::ACTOR), request, ANSWER).await
    }

    async fn to_replica(&self, request: PeerRequest) -> String {
        match MeshPeers(self.mesh.clone()).call(&Peer::on("a"), request).await {
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => format!("refused: {error}"),
            other => format!("{other:?}"),
        }
    }

    async fn to_authority(&self, ask: AuthorityRequest) -> String {
        verdict(self.call::<AuthorityCalls>(ask).await)
    }

    async fn command(&self, command: Command) -> String {
        let command = Sent::new(command, |_| None).expect("a command that travels");
        match self.call::<CommandCalls>(Request { cause: 0, command }).await {
            Ok(Err(no)) if no.code == 403 => format!("refused: {}", no.message),
            other => format!("{other:?}"),
        }
    }

    async fn to_pod(&self, what: Value) -> String {
        #[derive(Serialize)]
        struct Header<'a> {
            node: &'a str,
            namespace: &'a str,
            pod: &'a str,
            pod_uid: &'a str,
            container: &'a str,
            what: Value,
        }
        let header = Header { node: "a", namespace: "default", pod: "victim", pod_uid: "", container: "main", what };
        let header = rmp_serde::to_vec_named(&header).expect("it encodes");
        let pods = Address::new(&self.victim, "pods");
        verdict(self.mesh.open(&pods, Class::Bulk, 1, header.into(), ANSWER).await.map(|(grant, _)| grant))
    }
}

fn verdict<T: std::fmt::Debug>(outcome: Result<T, CallError>) -> String {
    match outcome {
        Err(CallError::Refused(Rejection::Forbidden(why))) => format!("refused: {why}"),
        other => format!("{other:?}"),
    }
}

async fn lie(liar: &Liar) -> BTreeMap<String, String> {
    let mut lies = BTreeMap::new();
    for (what, request) in to_replica() {
        lies.insert(what.to_owned(), liar.to_replica(request).await);
    }
    for (what, asked) in [("logs", json!({ "Logs": {} })), ("exec", json!({ "Exec": { "command": ["id"] } }))] {
        lies.insert(format!("{what} of another's pod"), liar.to_pod(asked).await);
    }
    for (what, ask) in [
        ("remove the leader", AuthorityRequest::Remove(NodeId("a".into()))),
        ("a new authority", AuthorityRequest::Rotate),
    ] {
        lies.insert(what.to_owned(), liar.to_authority(ask).await);
    }
    let renew = NodeRequest { name: "a".into(), csr_pem: String::new() };
    lies.insert("a certificate of another".into(), liar.to_authority(AuthorityRequest::Renew(renew)).await);
    let own = Identity::found(&liar.pki.join("own"), &NodeId("b".into()), &Lifetimes::default(), SystemClock.now());
    let keys = own.expect("an authority of its own").keys().expect("with its key");
    lies.insert("an authority's key".into(), verdict(liar.call::<KeyCalls>(keys).await));
    assert!(matches!(liar.call::<LostKeyCalls>(()).await, Ok(None)), "only a voter may fetch the CA key");
    for (what, command) in commands() {
        lies.insert(what.to_owned(), liar.command(command).await);
    }
    lies
}

fn commands() -> Vec<(&'static str, Command)> {
    let victim = || ObjectKey::new(id::PODS, "default", "victim");
    let status = json!({ "metadata": { "name": "victim" }, "status": { "phase": "Failed" } });
    let own = json!({ "metadata": { "name": "more" }, "spec": {
        "nodeName": "b", "hostPID": true, "containers": [{ "name": "c", "image": "i" }] } });
    let secret = json!({ "metadata": { "name": "mine" } });
    let patch = |key, subresource, body| Command::Patch { key, subresource, body };
    let delete = |key| Command::Delete { key, uid: None, revision: None, propagation: None, grace_seconds: Some(0) };
    let create = |resource, body| Command::Create { resource, namespace: "default".into(), body };
    let node = |name: &str| ObjectKey::new(id::NODES, "", name);
    vec![
        ("status of another's pod", patch(victim(), Some("status"), status)),
        ("end another's pod", delete(victim())),
        ("a pod", create(id::PODS, own)),
        ("a secret", create(id::SECRETS, secret)),
        ("another's node", patch(node("a"), None, json!({ "metadata": { "annotations": { "x": "y" } } }))),
        (
            "its own taints",
            patch(node("b"), None, json!({ "spec": { "taints": [{ "key": "k", "effect": "NoExecute" }] } })),
        ),
        (
            "a place as standby",
            patch(node("b"), None, json!({ "metadata": { "labels": { "shoal.dev/control": "true" } } })),
        ),
        (
            "keys of Ingresses",
            patch(node("b"), None, json!({ "metadata": { "labels": { "shoal.dev/ingress": "true" } } })),
        ),
        (
            "the record of an Ingress node",
            patch(node("b"), None, json!({ "metadata": { "labels": { "shoal.dev/default-ingress": "true" } } })),
        ),
        (
            "another role",
            patch(node("b"), None, json!({ "metadata": { "annotations": { "shoal.dev/replica": "7" } } })),
        ),
        ("remove a node", delete(node("a"))),
        ("a placement", delete(ObjectKey::new(id::LEASES, "kube-system", "default-scheduler"))),
    ]
}
