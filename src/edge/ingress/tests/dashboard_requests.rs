//! The limits on dashboard requests in flight.

use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use http_body_util::Empty;
use serde_json::json;
use tokio::net::TcpListener;

use super::{MAX_BODY, config, put};
use crate::ingress::IngressProxy;
use crate::ingress::dashboard_limit::{MAX_REQUESTS, MAX_REQUESTS_PER_CLIENT};
use crate::ingress::headers::{Client, TlsSession};
use shoal_kube::resource::id;
use shoal_plan::Snapshot;
use shoal_plan::net::ingress::{self, dashboard};
use shoal_plan::net::services::Services;
use shoal_route::table::RouteTable;

fn dashboard_routes() -> RouteTable {
    let mut snapshot = Snapshot::default();
    put(&mut snapshot, id::INGRESS_CLASSES, "", "own", json!({ "spec": { "controller": ingress::CONTROLLER } }));
    put(&mut snapshot, id::SERVICES, "default", "kubernetes", json!({ "spec": { "ports": [{ "port": 443 }] } }));
    let backend = json!({ "service": { "name": "kubernetes", "port": { "number": 443 } } });
    let paths = json!([{ "path": "/", "pathType": "Prefix", "backend": backend }]);
    let spec = json!({ "ingressClassName": "own", "rules": [{ "host": "ui.test", "http": { "paths": paths } }] });
    let metadata = json!({ "annotations": { dashboard::ANNOTATION: "true" } });
    put(&mut snapshot, id::INGRESSES, "default", "dashboard", json!({ "metadata": metadata, "spec": spec }));
    ingress::translate(&snapshot, &snapshot.projection::<Services>()).unwrap()
}

#[tokio::test]
async fn dashboard_requests_are_limited_per_client_and_in_total() {
    // The endpoint never responds, so every forwarded request stays in flight.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = silent.local_addr().unwrap();
    let proxy = IngressProxy::new(Arc::new(move |_| [endpoint].into()), MAX_BODY);
    proxy.configure(config(dashboard_routes()));
    proxy.set_cluster_ca("");
    // Returns the request in flight, or the status of an immediate response.
    let send = |client: usize| {
        let request =
            http::Request::get("https://ui.test/ui/").header("host", "ui.test").body(Empty::<Bytes>::new()).unwrap();
        let ip = IpAddr::from([127, 0, 1, u8::try_from(client).unwrap()]);
        let client = Arc::new(Client::new(ip, ([127, 0, 0, 1], 443).into(), Some(TlsSession::default())));
        let mut response = Box::pin(Arc::clone(&proxy).serve(request, client));
        let polled = response.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        match polled {
            Poll::Pending => Ok(response),
            Poll::Ready(outcome) => Err(outcome.unwrap().status().as_u16()),
        }
    };

    let clients = MAX_REQUESTS / MAX_REQUESTS_PER_CLIENT;
    let mut in_flight = Vec::new();
    for client in 0..clients {
        in_flight.extend((0..MAX_REQUESTS_PER_CLIENT).map(|_| send(client).unwrap()));
        assert_eq!(send(client).err(), Some(429), "client {client}");
    }
    assert_eq!(send(clients).err(), Some(429));
    in_flight.pop();
    assert_eq!(send(clients).err(), None);
}
