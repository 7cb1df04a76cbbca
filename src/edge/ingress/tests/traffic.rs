//! The counters of routes, with real connections.

use super::*;

#[tokio::test]
async fn traffic_is_counted_by_configured_route() {
    shoal_world::test_clock::exclude_stalls();
    let endpoint = endpoint().await;
    let proxy = IngressProxy::new(Arc::new(move |_| [endpoint].into()), MAX_BODY);
    proxy.configure(config(routes()));
    let ports = IngressPorts::bind(0, 0).unwrap();
    let address = SocketAddr::from(([127, 0, 0, 1], ports.http.local_addr().unwrap().port()));
    tokio::spawn(Arc::clone(&proxy).listen(ports));

    let close = "Connection: close\r\n";
    let post = format!("POST / HTTP/1.1\r\nHost: SHOP.test:80\r\n{close}Content-Length: 5\r\n\r\nhello");
    let sent = ask(address, &post).await.split_once("\r\n\r\n").unwrap().1.len() as u64;
    ask(address, &format!("GET /admin HTTP/1.1\r\nHost: shop.test\r\n{close}\r\n")).await;
    ask(address, &format!("GET / HTTP/1.1\r\nHost: unknown.test\r\n{close}\r\n")).await;

    let report = proxy.take_traffic();
    assert_eq!(report.services, [ObjectKey::new(id::SERVICES, "shop", "web")]);
    let routes = report.routes.iter().map(|(owner, counts)| {
        let route = format!("{}/{} {} {}", owner.namespace, owner.ingress, owner.host, owner.service);
        (route, counts.codes.clone(), [counts.requests, counts.in_flight, counts.received_bytes, counts.sent_bytes])
    });
    let expected = [
        ("shop/admin shop.test web".to_owned(), BTreeMap::from([(503, 1)]), [1, 0, 0, 0]),
        ("shop/web shop.test web".to_owned(), BTreeMap::from([(200, 1)]), [1, 0, 5, sent]),
    ];
    assert_eq!(routes.collect::<Vec<_>>(), expected);
}
