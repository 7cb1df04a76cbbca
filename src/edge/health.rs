//! Ports at which load balancers ask a node whether it has endpoints of a service (`healthCheckNodePort`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// How long somebody who asks may take.
const PATIENCE: Duration = Duration::from_secs(5);
/// How often a port that is taken is tried again.
const AGAIN: Duration = Duration::from_secs(10);

/// A service as a balancer asks about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalEndpoints {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// How many endpoints of this node serve.
    pub count: usize,
}

/// The ports that are listened at. Dropped, none is.
#[derive(Default)]
pub struct HealthPorts(BTreeMap<u16, (JoinHandle<()>, Arc<AtomicUsize>)>);

impl HealthPorts {
    /// Answers at exactly these ports from now on.
    pub fn set(&mut self, wanted: &BTreeMap<u16, LocalEndpoints>) {
        self.0.retain(|port, (task, _)| {
            let stays = wanted.contains_key(port);
            if !stays {
                task.abort();
            }
            stays
        });
        for (port, service) in wanted {
            let (_, count) = self.0.entry(*port).or_insert_with(|| {
                let count = Arc::new(AtomicUsize::new(0));
                (tokio::spawn(listen(*port, service.clone(), Arc::clone(&count))), count)
            });
            count.store(service.count, Ordering::Relaxed);
        }
    }
}

impl Drop for HealthPorts {
    fn drop(&mut self) {
        self.0.values().for_each(|(task, _)| task.abort());
    }
}

async fn listen(port: u16, service: LocalEndpoints, count: Arc<AtomicUsize>) {
    loop {
        if let Ok(listener) = crate::sockets::listen(port) {
            // One after the other: a balancer asks every few seconds.
            while let Ok((stream, _)) = listener.accept().await {
                let _ = timeout(PATIENCE, answer(stream, &service, count.load(Ordering::Relaxed))).await;
            }
        }
        tracing::warn!(port, "the port for health checks of a service is taken");
        tokio::time::sleep(AGAIN).await;
    }
}

async fn answer(mut stream: TcpStream, service: &LocalEndpoints, count: usize) -> std::io::Result<()> {
    let _ = stream.read(&mut [0; 4096]).await?;
    let LocalEndpoints { namespace, name, .. } = service;
    let status = if count > 0 { "200 OK" } else { "503 Service Unavailable" };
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
        let mut ports = HealthPorts::default();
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
        ports.set(&BTreeMap::new());
        while ask(free).await.is_some() {
            tokio::task::yield_now().await;
        }
    }
}
