//! Holds Ingress requests for a workload that has no pod, until an endpoint accepts connections.
//!
//! The requests of one backend queue at a gate, and only the first polls. It wakes the workload as any client does, by
//! connecting to the Service's address, where the node process holds the connection.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use socket2::{Domain, Socket, Type};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use shoal_model::ObjectKey;
use shoal_node::net::hold::{HOLD_TIMEOUT, MAX_HELD, MAX_HELD_PER_SERVICE};
use shoal_route::backend::ServicePort;

const POLL_EVERY: Duration = Duration::from_millis(10);
/// A wake-up is repeated because the node process may be restarting.
const WAKE_EVERY: Duration = Duration::from_secs(1);
/// How long a successful probe lets the queued requests pass.
const PROBE_VALID_FOR: Duration = Duration::from_millis(200);
/// A probe that a NetworkPolicy drops delays the held traffic by this much.
const PROBE_TIMEOUT: Duration = Duration::from_millis(50);

/// The Service address and the current endpoints of a backend; `None` if its requests are not held.
pub type HeldBackendLookup = Box<dyn Fn(&ServicePort) -> Option<(SocketAddr, Vec<SocketAddr>)> + Send + Sync>;

type Gate = Arc<tokio::sync::Mutex<GateState>>;

/// The requests that wait for their workloads.
#[derive(Default)]
pub struct RequestHolder {
    /// Nothing is held until it is set.
    pub lookup: OnceLock<HeldBackendLookup>,
    /// By Service and port. Each held request has one reference to its gate.
    gates: Mutex<BTreeMap<(ObjectKey, Arc<str>), Gate>>,
}

/// One request's slot. Dropping it frees the slot.
pub struct HeldRequest<'a> {
    lookup: &'a HeldBackendLookup,
    backend: ServicePort,
    gate: Gate,
    deadline: Instant,
}

#[derive(Default)]
struct GateState {
    woken_at: Option<Instant>,
    accepted_at: Option<Instant>,
}

impl RequestHolder {
    /// `None` if the backend's requests are not held, or a limit is reached.
    pub fn hold(&self, backend: &ServicePort) -> Option<HeldRequest<'_>> {
        let lookup = self.lookup.get()?;
        lookup(backend)?;
        let held = |gate: &Gate| Arc::strong_count(gate) - 1;
        let mut gates = self.gates.lock();
        gates.retain(|_, gate| held(gate) > 0);
        let of_service = gates.iter().filter(|((service, _), _)| *service == backend.service);
        if of_service.map(|(_, gate)| held(gate)).sum::<usize>() >= MAX_HELD_PER_SERVICE
            || gates.values().map(held).sum::<usize>() >= MAX_HELD
        {
            return None;
        }
        let gate = Arc::clone(gates.entry((backend.service.clone(), Arc::clone(&backend.port))).or_default());
        Some(HeldRequest { lookup, backend: backend.clone(), gate, deadline: Instant::now() + HOLD_TIMEOUT })
    }
}

impl HeldRequest<'_> {
    /// Waits for endpoints to try. `None` after the timeout, or if the backend's requests are no longer held.
    pub async fn endpoints(&self) -> Option<Vec<SocketAddr>> {
        let waiting = async {
            let mut gate = self.gate.lock().await;
            loop {
                let (address, endpoints) = (self.lookup)(&self.backend)?;
                if endpoints.is_empty() && gate.woken_at.is_none_or(|at| at.elapsed() >= WAKE_EVERY) {
                    gate.woken_at = Some(Instant::now());
                    wake(address);
                }
                if !endpoints.is_empty() && gate.accepted_at.is_some_and(|at| at.elapsed() < PROBE_VALID_FOR) {
                    return Some(endpoints);
                }
                for endpoint in &endpoints {
                    if !is_refusing(*endpoint).await {
                        gate.accepted_at = Some(Instant::now());
                        return Some(endpoints);
                    }
                }
                sleep(POLL_EVERY).await;
            }
        };
        // Each attempt pauses first, so that endpoints that fail at once are not retried in a busy loop.
        sleep(Duration::from_millis(1)).await;
        timeout_at(self.deadline, waiting).await.ok()?.filter(|_| Instant::now() < self.deadline)
    }
}

/// Whether nothing listens at an endpoint. A pod without a readiness probe is Ready before its program listens.
pub async fn is_refusing(endpoint: SocketAddr) -> bool {
    let outcome = timeout(PROBE_TIMEOUT, super::dial::tcp(endpoint)).await;
    matches!(outcome, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}

/// Sends one SYN.
fn wake(service: SocketAddr) {
    if let Ok(socket) = Socket::new(Domain::for_address(service), Type::STREAM.nonblocking(), None) {
        // The usual result is EINPROGRESS.
        let _ = socket.connect(&service.into());
    }
}

#[cfg(test)]
mod tests {
    use shoal_kube::resource::id;
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    fn backend() -> ServicePort {
        ServicePort { service: ObjectKey::new(id::SERVICES, "shop", "web"), port: "".into(), is_h2c: false }
    }

    fn holder(service: SocketAddr, endpoints: Arc<Mutex<Vec<SocketAddr>>>) -> RequestHolder {
        let holder = RequestHolder::default();
        holder.lookup.get_or_init(|| Box::new(move |_| Some((service, endpoints.lock().clone()))));
        holder
    }

    #[tokio::test]
    async fn held_request_wakes_the_workload_and_waits_until_it_listens() {
        let service = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoints = Arc::<Mutex<Vec<SocketAddr>>>::default();
        let (holder, backend) = (holder(service.local_addr().unwrap(), Arc::clone(&endpoints)), backend());
        let request = holder.hold(&backend).unwrap();
        let mut waiting = std::pin::pin!(request.endpoints());
        tokio::select! {
            _ = &mut waiting => panic!("released without an endpoint"),
            woken = service.accept() => drop(woken),
        }
        let pod = TcpSocket::new_v4().unwrap();
        pod.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = pod.local_addr().unwrap();
        endpoints.lock().push(address);
        assert!(timeout(3 * POLL_EVERY, &mut waiting).await.is_err(), "released before the pod listens");
        let _listener = pod.listen(1).unwrap();
        assert_eq!(waiting.await, Some(vec![address]));
    }

    #[tokio::test]
    async fn held_requests_are_limited_in_number_and_time() {
        let service = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (holder, backend) = (holder(service.local_addr().unwrap(), Arc::default()), backend());
        let mut held: Vec<_> = (0..MAX_HELD_PER_SERVICE).map(|_| holder.hold(&backend).unwrap()).collect();
        assert!(holder.hold(&backend).is_none());
        held.pop();
        let request = HeldRequest { deadline: Instant::now(), ..holder.hold(&backend).unwrap() };
        assert_eq!(request.endpoints().await, None);
    }
}
