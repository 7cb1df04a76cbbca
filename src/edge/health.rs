//! Ports at which load balancers ask a node whether it has endpoints of a service (`healthCheckNodePort`).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::drain::Drain;
use crate::sockets::{SocketName, SocketSet};
use shoal_model::CollectTree as _;
use shoal_node::net::services::{NodeLocation, Services};
use shoal_world::World;
use shoal_world::task::{RestartPolicy, TaskHandle};

/// How long somebody who asks may take.
const PATIENCE: Duration = Duration::from_secs(5);
/// How often a port that is taken is tried again.
const AGAIN: Duration = Duration::from_secs(10);
/// Concurrent connections per port. At the limit, a new connection closes the oldest.
const MAX_CONNECTIONS: usize = 256;

/// A service as a balancer asks about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalEndpoints {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// The number of its ready endpoints on this node.
    pub count: usize,
}

/// The health check node ports of all Services, with their endpoints on the node at `location`.
pub fn local_endpoints(services: &Services, location: &NodeLocation) -> BTreeMap<u16, LocalEndpoints> {
    let checked = services.all().filter_map(|(key, facts)| {
        let port = facts.health_port.filter(|_| !facts.is_delegated)?;
        let count = services.ready_on_node(key, &location.node);
        Some((port, LocalEndpoints { namespace: key.namespace.to_string(), name: key.name.to_string(), count }))
    });
    checked.collect_tree()
}

/// The ports that are listened at. Dropped, none is.
pub struct HealthPorts {
    ports: BTreeMap<u16, (TaskHandle, Arc<Mutex<LocalEndpoints>>)>,
    sockets: SocketSet,
    world: World,
    pub(crate) drain: Drain,
}

impl HealthPorts {
    /// No ports yet. Listeners are taken from `sockets`, or added to it.
    pub fn new(sockets: SocketSet, world: World) -> Self {
        Self { ports: BTreeMap::new(), sockets, world, drain: Drain::default() }
    }

    /// Answers at exactly these ports from now on.
    pub fn set(&mut self, wanted: &BTreeMap<u16, LocalEndpoints>) {
        for (port, _) in self.ports.extract_if(.., |port, _| !wanted.contains_key(port)) {
            self.sockets.retain(|name| name != SocketName::Tcp(port));
        }
        for (&port, service) in wanted {
            if let Some((_, current)) = self.ports.get(&port) {
                current.lock().clone_from(service);
                continue;
            }
            let current = Arc::new(Mutex::new(service.clone()));
            let (service, sockets, drain) = (Arc::clone(&current), self.sockets.clone(), self.drain.clone());
            let task = self.world.tasks.spawn("edge/health-port", RestartPolicy::OnFailure, move || {
                let listening = drain.track(listen(port, Arc::clone(&service), sockets.clone(), drain.clone()));
                async move {
                    listening.await;
                    Ok(())
                }
            });
            self.ports.insert(port, (task, current));
        }
    }

    /// Whether a Service has this port.
    pub(crate) fn has(&self, port: u16) -> bool {
        self.ports.contains_key(&port)
    }
}

async fn listen(port: u16, service: Arc<Mutex<LocalEndpoints>>, sockets: SocketSet, drain: Drain) {
    while !drain.has_started() {
        if let Ok(listener) = sockets.tcp(port) {
            let mut open = JoinSet::new();
            let mut recent = VecDeque::new();
            while let Some(Ok((stream, _))) = drain.unless_started(listener.accept()).await {
                let service = service.lock().clone();
                while open.try_join_next().is_some() {}
                recent.push_back(open.spawn(timeout(PATIENCE, async move { answer(stream, &service).await })));
                recent.retain(|connection| !connection.is_finished());
                if recent.len() > MAX_CONNECTIONS
                    && let Some(oldest) = recent.pop_front()
                {
                    oldest.abort();
                }
            }
            while open.join_next().await.is_some() {}
        } else {
            tracing::warn!(port, "cannot listen on the healthCheckNodePort of a Service");
        }
        drain.unless_started(tokio::time::sleep(AGAIN)).await;
    }
}

async fn answer(mut stream: TcpStream, service: &LocalEndpoints) -> std::io::Result<()> {
    let _ = stream.read(&mut [0; 4096]).await?;
    let LocalEndpoints { namespace, name, count } = service;
    let status = if *count > 0 { "200 OK" } else { "503 Service Unavailable" };
    let body = format!(
        r#"{{"service":{{"namespace":"{namespace}","name":"{name}"}},"localEndpoints":{count},"serviceProxyHealthy":true}}"#
    );
    let length = body.len();
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Type: application/json\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n"
    );
    stream.write_all((head + &body).as_bytes()).await?;
    stream.shutdown().await
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::net::TcpListener;

    use super::*;

    async fn ask(port: u16) -> Option<String> {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.ok()?;
        stream.write_all(b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n").await.ok()?;
        let mut text = String::new();
        stream.read_to_string(&mut text).await.ok()?;
        Some(text)
    }

    #[tokio::test]
    async fn a_balancer_learns_whether_the_node_has_endpoints() {
        let free = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().port();
        let mut ports = HealthPorts::new(SocketSet::default(), crate::process::system_world());
        for (count, status) in [(2, "HTTP/1.1 200 OK"), (0, "HTTP/1.1 503 Service Unavailable")] {
            let service = LocalEndpoints { namespace: "shop".into(), name: "web".into(), count };
            ports.set(&BTreeMap::from([(free, service)]));
            let mut said = None;
            while said.is_none() {
                tokio::task::yield_now().await;
                said = ask(free).await;
            }
            let said = said.unwrap();
            assert!(said.starts_with(status) && said.contains(&format!("\"localEndpoints\":{count}")), "{said}");
        }
        // A silent client does not delay the next one: its connection is still open afterwards.
        let mut silent = TcpStream::connect((Ipv4Addr::LOCALHOST, free)).await.unwrap();
        assert!(ask(free).await.unwrap().starts_with("HTTP/1.1 503"));
        silent.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
        assert_eq!(silent.read_u8().await.unwrap(), b'H');

        ports.set(&BTreeMap::new());
        while ask(free).await.is_some() {
            tokio::task::yield_now().await;
        }
    }
}
