//! A worker's whole data directory is stolen.

use shoal::actors::cluster::authority_client::AuthorityResponse;
use shoal::actors::cluster::authority_service::roles::RoleCalls;
use shoal::actors::cluster::commands::tokens::{TokenCall, TokenCalls};
use shoal::actors::cluster::feed::{FeedFrame, FeedRequest, FeedStream};
use shoal::actors::control::crash_reports::CrashReports;
use shoal::controllers::crashes::CrashList;
use shoal::model::Scope;
use shoal::store::{Role, Store, StoreOptions, WORKER};

use super::*;

#[test]
fn a_stolen_worker_has_what_its_pods_need_and_nothing_once_it_is_removed() {
    let segment = Segment::new();
    let a = Machine::found(&segment, "a", "hollow");
    let mut b = Machine::worker(&segment, "b", "hollow", &a);
    a.apply(
        "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: { name: all }\nspec: { podSelector: {} }\n",
    );
    for (name, node) in [("victim", "a"), ("own", "b")] {
        let named = format!("private-of-{name}");
        a.kubectl(&["create", "secret", "generic", &named, "--from-literal=k=v"]);
        a.kubectl(&["create", "serviceaccount", &named]);
        let names = format!("  serviceAccountName: {named}\n  imagePullSecrets: [{{ name: {named} }}]\n");
        a.apply(&(pod(name, node) + &names));
        wait_until("it runs", PATIENCE, || same(a.field(&format!("pod/{name}"), ".status.phase"), "Running".into()));
    }
    wait_until("the copy is on its disk", PATIENCE, || same(b.has_on_disk("private-of-own"), true));
    b.kill_9();
    let (data, at, target) = (b.data.clone(), (b.ip, 6443).into(), (a.ip, 6443).into());
    b.inside(move || {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            is_its_own(&on_disk(&data).await, &["own"]);
            let peers = std::fs::read(data.join("peer-pods")).expect("its directory of pods");
            let peers = String::from_utf8_lossy(&peers);
            assert!(peers.contains("victim") && !peers.contains("private"), "{peers}");
            steal(&Liar::start(&data, at, target), &a).await;
        });
    });
}

async fn steal(liar: &Liar, a: &Machine) {
    let before = everything(a);
    let mut lies = lie(liar).await;
    lies.insert("the API's certificate".into(), liar.to_authority(AuthorityRequest::ServeApi(String::new())).await);
    lies.insert("a voter's role".into(), verdict(liar.call::<RoleCalls>(true).await));
    lies.insert("a controller's crashes".into(), verdict(liar.call::<CrashReports>(CrashList::default()).await));
    for (what, outcome) in &lies {
        assert!(outcome.starts_with("refused: "), "{what}: {outcome}");
    }
    let number = liar.call::<AuthorityCalls>(AuthorityRequest::Renumber).await;
    assert!(matches!(number, Ok(AuthorityResponse::Number(WORKER))), "there is room for a standby: {number:?}");
    for (account, pod, audiences, may) in [
        ("own", "own", json!([]), true),
        ("own", "own", json!(["vault"]), false),
        ("own", "own", json!(["", "vault"]), false),
        ("victim", "own", json!([]), false),
        ("victim", "victim", json!([]), false),
    ] {
        let bound = json!({ "apiVersion": "v1", "kind": "Pod", "name": pod, "uid": a.field(&format!("pod/{pod}"), ".metadata.uid") });
        let body = json!({ "spec": { "audiences": audiences, "boundObjectRef": bound } }).to_string();
        let call = TokenCall { namespace: "default".into(), name: format!("private-of-{account}"), body };
        let token = liar.call::<TokenCalls>(call).await.expect("an answer");
        assert_eq!(token.is_ok(), may, "{account} for {pod} and {audiences}: {token:?}");
    }
    assert_eq!(before, everything(a), "nothing has changed");
    claim_ingress_role(liar, a).await;

    let open = || FeedStream::open(&liar.mesh, &liar.victim, FeedRequest::default());
    let (mut feed, mut sent) = (open().await.expect("it is a member"), BTreeMap::new());
    loop {
        match feed.receive().await.expect("a frame") {
            FeedFrame::Object { key, version, .. } => sent.extend(version.map(|(_, value)| (key, value))),
            FeedFrame::Source(_) | FeedFrame::Nodes(_) => {}
            FeedFrame::End { .. } => break,
        }
    }
    is_its_own(&sent, &["own", "victim"]);
    a.shoal(&["leave", "b", "--force"]);
    let ends = async { while feed.receive::<FeedFrame>().await.is_ok() {} };
    tokio::time::timeout(ANSWER, ends).await.expect("the open stream ends");
    assert!(open().await.is_err() && liar.call::<AuthorityCalls>(AuthorityRequest::Renumber).await.is_err());
}

/// The same report puts the worker's address into an Ingress's status only while the worker has the label.
async fn claim_ingress_role(liar: &Liar, a: &Machine) {
    const ADDRESS: &str = "198.51.100.66";
    a.kubectl(&["create", "ingress", "web", "--default-backend=web:80"]);
    let ports = json!({ "metadata": { "annotations": { "shoal.dev/ingress-ports": "80,443" } } });
    let status = json!({ "status": {
        "addresses": [{ "type": "ExternalIP", "address": ADDRESS }],
        "conditions": [{ "type": "Ready", "status": "True" }],
    } });
    for (label, is_published) in [("shoal.dev/ingress=true", true), ("shoal.dev/ingress-", false)] {
        a.kubectl(&["label", "node", "b", label]);
        let deadline = tokio::time::Instant::now() + PATIENCE;
        loop {
            // The report is repeated, because the leader may still react to the killed node process.
            for (subresource, body) in [(None, ports.clone()), (Some("status"), status.clone())] {
                let key = ObjectKey::new(id::NODES, "", "b");
                let outcome = liar.command(Command::Patch { key, subresource, body }).await;
                assert!(outcome.starts_with("Ok(Ok("), "{outcome}");
            }
            let shown = a.kubectl(&["get", "ingress", "web", "-o=jsonpath={.status}"]);
            if shown.contains(ADDRESS) == is_published && a.sees_ready("b", true).is_ok() {
                break;
            }
            assert!(tokio::time::Instant::now() < deadline, "after {label}: {shown}");
        }
    }
}

/// All objects of a data directory, read with its keys.
async fn on_disk(data: &std::path::Path) -> BTreeMap<ObjectKey, bytes::Bytes> {
    let key_file = Some(data.join("pki/store.keys"));
    let options =
        StoreOptions { raft_id: WORKER, role: Role::Join, key_file, ..StoreOptions::new(data.join("store"), "b") };
    let all = Store::open(options, world()).await.expect("it opens").list(&Scope::ALL, None, None, 0).expect("a list");
    all.records.iter().map(|record| (record.key.clone(), record.value.clone())).collect()
}

fn is_its_own(objects: &BTreeMap<ObjectKey, bytes::Bytes>, pods: &[&str]) {
    let names = |resource| objects.keys().filter(|key| key.is(resource)).map(|key| &*key.name).collect::<Vec<_>>();
    assert_eq!((names(id::SECRETS), names(id::PODS)), (vec!["private-of-own"], pods.to_vec()));
    assert!(!format!("{objects:?}").contains("private-of-victim"));
}
