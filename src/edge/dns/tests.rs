//! Two servers, one of which asks the other, over real sockets.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::Query;
use hickory_proto::rr::{Name, RData, RecordType};
use serde_json::{Value, json};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId, Revision};
use shoal_plan::Projection as _;
use shoal_world::clock::SystemClock;
use shoal_world::disk::real::RealDisk;
use shoal_world::entropy::SystemEntropy;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::task::JoinHandle;

use super::*;

const PATIENCE: Duration = Duration::from_secs(10);

fn put(services: &mut Services, kind: ResourceId, name: &str, labels: Value, mut body: Value) {
    body["metadata"] = json!({ "name": name, "namespace": "shop", "labels": labels });
    let object = Object::read(ObjectKey::new(kind, "shop", name), Revision(1), body.to_string().into());
    services.put(&Arc::new(object));
}

/// A service `db`, a set of forty, and names that lead elsewhere.
fn shop() -> Services {
    let mut services = Services::default();
    let mut service =
        |name: &str, spec: Value| put(&mut services, id::SERVICES, name, json!({}), json!({ "spec": spec }));
    service("db", json!({ "clusterIP": "10.96.0.9", "ports": [{ "port": 5432 }] }));
    service("set", json!({ "clusterIP": "None", "ports": [{ "port": 80 }] }));
    for (name, target) in [
        ("far", "db.shop.svc.example.com"),
        ("one", "two.shop.svc.cluster.local"),
        ("two", "one.shop.svc.cluster.local"),
    ] {
        service(name, json!({ "type": "ExternalName", "externalName": target }));
    }
    let endpoints: Vec<Value> = (1..=40).map(|nth| json!({ "addresses": [format!("10.244.0.{nth}")] })).collect();
    let slice = json!({ "addressType": "IPv4", "endpoints": endpoints, "ports": [{ "port": 80 }] });
    put(&mut services, id::ENDPOINT_SLICES, "set-x", json!({ "kubernetes.io/service-name": "set" }), slice);
    services
}

/// A server at an address; it asks those that the file names.
async fn start(at: SocketAddr, domain: &str, servers: &str, dir: &tempfile::TempDir) -> (SocketAddr, JoinHandle<()>) {
    let resolv_conf = dir.path().join(format!("{domain}.conf"));
    std::fs::write(&resolv_conf, servers).unwrap();
    let world = World {
        clock: Arc::new(SystemClock),
        entropy: Arc::new(SystemEntropy::new()),
        disk: Arc::new(RealDisk),
        tasks: Default::default(),
    };
    let options =
        DnsOptions { domain: domain.into(), clients: "10.244.0.0/16".parse().unwrap(), resolv_conf, own: Vec::new() };
    let services = Arc::new(shop());
    let server = DnsServer::new(options, Arc::new(move || Arc::clone(&services)), &world);
    let sockets = DnsSockets::at(at).await.unwrap();
    (sockets.address, tokio::spawn(async move { server.serve(sockets).await.unwrap() }))
}

fn question(name: &str, kind: RecordType) -> Message {
    let mut message = Message::query();
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    message
}

async fn ask(server: SocketAddr, name: &str) -> Message {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let message = question(name, RecordType::A);
    socket.send_to(&message.to_vec().unwrap(), server).await.unwrap();
    let mut buffer = [0; 4096];
    let length = tokio::time::timeout(PATIENCE, socket.recv(&mut buffer)).await.unwrap().unwrap();
    let answer = Message::from_vec(&buffer[..length]).unwrap();
    assert_eq!((answer.metadata.id, &answer.queries), (message.metadata.id, &message.queries));
    answer
}

fn addresses(message: &Message) -> Vec<IpAddr> {
    let address = |data: &RData| match data {
        RData::A(address) => Some(IpAddr::V4(address.0)),
        _ => None,
    };
    message.answers.iter().filter_map(|record| address(&record.data)).collect()
}

#[tokio::test]
async fn names_are_answered_here_or_by_others_who_may_die() {
    let dir = tempfile::tempdir().unwrap();
    let (_, others) = start("127.0.77.1:53".parse().unwrap(), "example.com", "", &dir).await;
    let servers = "# none listens at the first\nnameserver 127.0.77.9\nnameserver 127.0.77.1\n";
    let (server, _) = start("127.0.0.1:0".parse().unwrap(), "cluster.local", servers, &dir).await;
    let db = ["10.96.0.9".parse::<IpAddr>().unwrap()];
    assert_eq!(addresses(&ask(server, "DB.shop.svc.cluster.local.").await), db);
    let far = ask(server, "far.shop.svc.cluster.local.").await;
    assert_eq!((addresses(&far), far.answers.len()), (db.to_vec(), 2), "{far}");
    assert_eq!(addresses(&ask(server, "db.shop.svc.example.com.").await), db);
    let absent = ask(server, "no.shop.svc.cluster.local.").await;
    assert_eq!((absent.metadata.response_code, absent.authorities.len()), (ResponseCode::NXDomain, 1));
    assert_eq!(ask(server, "one.shop.svc.cluster.local.").await.metadata.response_code, ResponseCode::ServFail);
    others.abort();
    let _ = others.await;
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert_eq!(addresses(&ask(server, "db.shop.svc.example.com.").await), db, "an old answer is better than none");
    assert_eq!(ask(server, "set.shop.svc.example.com.").await.metadata.response_code, ResponseCode::ServFail);
}

#[tokio::test]
async fn what_does_not_fit_a_datagram_comes_over_a_connection() {
    let dir = tempfile::tempdir().unwrap();
    let (server, _) = start("127.0.0.1:0".parse().unwrap(), "cluster.local", "", &dir).await;
    let cut = ask(server, "set.shop.svc.cluster.local.").await;
    assert_eq!((cut.metadata.truncation, cut.answers.len()), (true, 0));
    let mut stream = TcpStream::connect(server).await.unwrap();
    for _ in 0..2 {
        let bytes = question("set.shop.svc.cluster.local.", RecordType::A).to_vec().unwrap();
        stream.write_u16(bytes.len().try_into().unwrap()).await.unwrap();
        stream.write_all(&bytes).await.unwrap();
        let mut answer = vec![0; stream.read_u16().await.unwrap().into()];
        stream.read_exact(&mut answer).await.unwrap();
        assert_eq!(addresses(&Message::from_vec(&answer).unwrap()).len(), 40);
    }
    stream.write_all(&[0, 3, 1, 2, 3]).await.unwrap();
    assert_eq!(stream.read(&mut [0; 8]).await.unwrap(), 0, "who sends no message is hung up on");
}
