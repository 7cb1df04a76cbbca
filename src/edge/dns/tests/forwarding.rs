//! Forwarding to upstream servers that are healthy, slow, silent, outdated or misconfigured.

use hickory_proto::rr::Record;
use hickory_proto::rr::rdata::A;
use tokio::time::Instant;

use super::*;

/// An upstream server without TCP. `respond` gets the number of the datagram, the request and a response with one address.
async fn scripted(respond: fn(usize, &Message, Message) -> Option<Message>) -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        for index in 0..1000 {
            let (length, client) = socket.recv_from(&mut buffer).await.unwrap();
            let request = Message::from_vec(&buffer[..length]).unwrap();
            let mut response = answer::error(&request, ResponseCode::NoError);
            let name = request.queries[0].name.clone();
            response.add_answer(Record::from_rdata(name, 3600, RData::A(A::new(192, 0, 2, 1))));
            if let Some(response) = respond(index, &request, response) {
                socket.send_to(&response.to_vec().unwrap(), client).await.unwrap();
            }
        }
    });
    address
}

/// A server that forwards `corp.test` to `upstreams`.
async fn with_stub_domain(upstreams: &[SocketAddr]) -> TestServer {
    let server = TestServer::start("cluster.local").await;
    let upstreams: Vec<String> = upstreams.iter().map(ToString::to_string).collect();
    server.configure(&[("stubDomains", &format!("corp.test {}", upstreams.join(" ")))]);
    server
}

#[tokio::test]
async fn other_names_are_forwarded_and_served_stale_after_the_upstream_dies() {
    // The upstream server runs at the node's own address; nothing listens at the first one.
    let upstream = TestServer::start_at("127.0.77.1:53", "example.com", "").await;
    let resolv_conf = "# DHCP\nnameserver 127.0.77.9\nnameserver 127.0.77.1 # router\n";
    let server = TestServer::start_at("127.0.0.1:0", "cluster.local", resolv_conf).await;
    let db = "NoError, db.shop.svc.example.com. 10.96.0.9";
    assert_eq!(server.lookup("db.shop.svc.example.com.").await, db);
    assert_eq!(
        server.lookup("far.shop.svc.cluster.local.").await,
        "NoError, far.shop.svc.cluster.local. db.shop.svc.example.com., db.shop.svc.example.com. 10.96.0.9"
    );
    assert_eq!(
        server.lookup("gone.shop.svc.cluster.local.").await,
        "NoError, gone.shop.svc.cluster.local. no.shop.svc.example.com."
    );
    assert_eq!(server.lookup("no.shop.svc.example.com.").await, "NXDomain");
    let large = with_edns(query("set-100.shop.svc.example.com.", RecordType::A), 4096, 0);
    assert_eq!(server.exchange(&large).await.answers.len(), 100, "the upstream is queried again over TCP");
    upstream.task.abort();
    let _ = upstream.task.await;
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert_eq!(server.lookup("db.shop.svc.example.com.").await, db);
    assert_eq!(server.lookup("set-3.shop.svc.example.com.").await, "ServFail");
}

#[tokio::test]
async fn a_query_survives_faults_of_upstream_servers() {
    shoal_world::test_clock::exclude_stalls();
    let healthy = scripted(|_, _, response| Some(response)).await;
    let silent = scripted(|_, _, _| None).await;
    let refusing = scripted(|_, request, _| Some(answer::error(request, ResponseCode::Refused))).await;
    let lossy = scripted(|index, _, response| (index >= 2).then_some(response)).await;
    let without_edns = scripted(|_, request, response| {
        let mut error = answer::error(request, ResponseCode::FormErr);
        error.queries.clear();
        Some(if request.edns.is_some() { error } else { response })
    });
    let truncating = scripted(|_, _, mut response| {
        response.metadata.truncation = true;
        Some(response)
    });
    for upstreams in [vec![silent, refusing, healthy], vec![lossy], vec![without_edns.await], vec![truncating.await]] {
        let server = with_stub_domain(&upstreams).await;
        assert_eq!(server.lookup("a.corp.test.").await, "NoError, a.corp.test. 192.0.2.1", "{upstreams:?}");
    }
    assert_eq!(with_stub_domain(&[refusing]).await.lookup("a.corp.test.").await, "Refused");
}

#[tokio::test]
async fn responses_are_cached_for_at_most_30_seconds_and_in_any_case() {
    let server = with_stub_domain(&[scripted(|index, _, response| (index == 0).then_some(response)).await]).await;
    assert_eq!(server.exchange(&query("a.corp.test.", RecordType::A)).await.answers[0].ttl, 30);
    assert_eq!(server.lookup("A.Corp.test.").await, "NoError, A.Corp.test. 192.0.2.1");
}

#[tokio::test]
async fn a_forwarding_loop_fails_only_its_own_query() {
    let first = TestServer::start("cluster.local").await;
    let second = with_stub_domain(&[first.address]).await;
    first.configure(&[("stubDomains", &format!("corp.test {}", second.address))]);
    assert_eq!(first.lookup("a.corp.test.").await, "ServFail");
    let [_, forwarded, _] = first.server.counts();
    assert!(forwarded < 20, "{forwarded} queries went round");
    assert!(first.lookup("db.shop.svc.cluster.local.").await.ends_with("10.96.0.9"));
}

#[tokio::test]
async fn rewritten_names_are_answered_under_the_name_of_the_query() {
    let upstream = TestServer::start("example.com").await;
    let server = TestServer::start("cluster.local").await;
    let stub_domains = format!("example.com 127.0.77.10 {}", upstream.address);
    let rewrites = "sql.test db.shop.svc.cluster.local\n*.shop.test *.shop.svc.example.com";
    server.configure(&[("stubDomains", &stub_domains), ("rewrites", rewrites)]);
    assert_eq!(server.lookup("SQL.test.").await, "NoError, SQL.test. 10.96.0.9");
    assert_eq!(server.lookup("db.shop.test.").await, "NoError, db.shop.test. 10.96.0.9");
    assert_eq!(server.lookup("no.shop.test.").await, "NXDomain");
    server.configure(&[]);
    assert_eq!(server.lookup("db.shop.svc.example.com.").await, "ServFail", "the cache ends with its stub domain");
}

#[test]
fn a_failed_server_is_tried_last_until_one_query_finds_it_healthy() {
    let [first, second]: [SocketAddr; 2] = ["192.0.2.1:53", "192.0.2.2:53"].map(|server| server.parse().unwrap());
    let mut upstreams = Upstreams::fixed(vec![first, second]);
    let now = Instant::now();
    for _ in 0..8 {
        upstreams.record(first, false, now);
    }
    assert_eq!((upstreams.select(now), upstreams.dead()), (vec![second, first], vec![first.ip()]));
    let later = now + Duration::from_secs(5);
    assert_eq!([upstreams.select(later), upstreams.select(later)], [[first, second], [second, first]]);
    upstreams.record(first, true, later);
    assert_eq!((upstreams.select(later), upstreams.dead()), (vec![first, second], vec![]));
}

#[test]
fn resolv_conf_is_read_again_and_never_names_this_server() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut upstreams = Upstreams::from_file(file.path().into(), vec!["10.96.0.10".parse().unwrap()]);
    let mut now = Instant::now();
    for (text, expected) in [
        ("nameserver 10.96.0.10\nnameserver\t192.0.2.1;first\n#nameserver 192.0.2.9", "192.0.2.1:53"),
        ("", "192.0.2.1:53"),
        ("nameserver fe80::1%lo", "[fe80::1%1]:53"),
    ] {
        std::fs::write(&file, text).unwrap();
        now += Duration::from_secs(5);
        assert_eq!(upstreams.select(now), [expected.parse().unwrap()], "{text}");
    }
}

#[tokio::test]
async fn proxy_lookups_use_search_domains_only_for_relative_names() {
    let resolv_conf = "search shop.svc.cluster.local corp.test\n";
    let server = TestServer::start_at("127.0.0.1:0", "cluster.local", resolv_conf).await;
    server.configure(&[("hosts", "192.0.2.1 nas.corp.test www.test.corp.test\n192.0.2.2 www.test")]);
    for (name, is_relative, expected) in [
        ("db.shop", true, "[10.96.0.9]"),
        ("near.shop", true, "[10.96.0.9]"),
        ("db.shop", false, "[]"),
        ("DB.shop.SVC", false, "[10.96.0.9]"),
        ("db.shop.svc.cluster.local.", false, "[10.96.0.9]"),
        ("db", true, "[]"),
        ("nas", true, "[192.0.2.1]"),
        ("nas", false, "[]"),
        ("www.test", true, "[192.0.2.2]"),
        ("192.0.2.3.", false, "[192.0.2.3]"),
    ] {
        let host = shoal_route::backend::ExternalHost { is_relative, name: name.into(), port: 80, is_h2c: false };
        assert_eq!(format!("{:?}", server.server.lookup(&host).await), expected, "{name}");
    }
}

#[tokio::test]
async fn node_name_with_a_dot_is_used_only_if_the_upstream_does_not_resolve_it() {
    let resolving = scripted(|_, _, response| Some(response)).await;
    let denying = scripted(|_, request, _| Some(answer::error(request, ResponseCode::NXDomain))).await;
    for (upstream, address) in [(resolving, "192.0.2.1"), (denying, "10.0.0.7")] {
        let server = TestServer::start("cluster.local").await;
        server.configure(&[("stubDomains", &format!("corp.test {upstream}")), ("rewrites", "git.test a.corp.test")]);
        let mut zone = server.server.zone();
        zone.set_nodes(BTreeMap::from([(Arc::from("a.corp.test"), vec![IpAddr::from([10, 0, 0, 7])])]));
        server.server.set_zone(zone);
        for name in ["a.corp.test.", "git.test."] {
            assert_eq!(server.lookup(name).await, format!("NoError, {name} {address}"));
        }
    }
}
