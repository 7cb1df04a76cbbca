//! Opens and closes the ports of the proxy to match its route table.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use crate::ingress::IngressProxy;
use crate::sockets::{SocketName, SocketSet, mark_as_proxy};
use shoal_model::CollectTree as _;
use shoal_route::table::{PortMode, RouteTable};
use shoal_world::World;
use shoal_world::task::{RestartPolicy, TaskHandle};

/// The name of the router of all Ingresses.
const INGRESS_ROUTER: &str = "ingress";

/// The state of the Ingress ports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum IngressState {
    /// There is nothing to serve.
    #[default]
    Closed,
    /// Ports are open, including those for HTTP and HTTPS if there is an Ingress.
    Listening {
        /// Why the UDP port could not be bound at first.
        http3_error: Option<String>,
    },
    /// A TCP port cannot be bound; each update tries again.
    Failed(String),
}

/// The ports of the route table, named like `tcp/80`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortReport {
    /// Those that are served at the node's own addresses.
    pub shared: Vec<String>,
    /// Those that cannot be bound, with the error.
    pub errors: BTreeMap<String, String>,
}

/// The tasks that serve the ports. Dropping this ends them and their connections.
pub(crate) struct ProxyPorts {
    proxy: Arc<IngressProxy>,
    sockets: SocketSet,
    world: World,
    /// For HTTP and HTTPS.
    ingress_ports: [u16; 2],
    http3_lock: PathBuf,
    wanted: Wanted,
    open: BTreeMap<SocketName, OpenPort>,
    http3: Option<(TaskHandle, Option<String>)>,
}

#[derive(Default)]
struct Wanted {
    /// Each port, and whether it is served at the node's own addresses.
    ports: BTreeMap<SocketName, bool>,
    has_ingress: bool,
    has_http3: bool,
}

struct OpenPort {
    task: TaskHandle,
    stop: CancellationToken,
}

impl ProxyPorts {
    pub fn new(proxy: Arc<IngressProxy>, sockets: SocketSet, world: World, ports: [u16; 2], lock: PathBuf) -> Self {
        let (wanted, open) = (Wanted::default(), BTreeMap::new());
        Self { proxy, sockets, world, ingress_ports: ports, http3_lock: lock, wanted, open, http3: None }
    }

    /// Sets the ports that [`Self::reconcile`] opens.
    pub fn want(&mut self, routes: &RouteTable) {
        let mut wanted = Wanted { has_ingress: routes.routers.contains_key(INGRESS_ROUTER), ..Wanted::default() };
        let [_, https] = self.ingress_ports;
        for (key, mode) in &routes.ports {
            let name = if key.is_udp { SocketName::Udp(key.number) } else { SocketName::Tcp(key.number) };
            *wanted.ports.entry(name).or_default() |= key.address.is_none();
            wanted.has_http3 |= key.number == https && key.address.is_none() && matches!(mode, PortMode::Tls(_));
        }
        wanted.has_http3 &= !wanted.ports.contains_key(&SocketName::Udp(https));
        self.wanted = wanted;
    }

    /// Whether a port is open.
    pub fn is_serving(&self) -> bool {
        !self.open.is_empty()
    }

    pub fn uses(&self, name: SocketName) -> bool {
        let [_, https] = self.ingress_ports;
        self.open.contains_key(&name) || self.http3.is_some() && name == SocketName::Udp(https)
    }

    /// Closes the ports that are not wanted, and tries to open the missing ones. `is_reserved` tells the ports of the
    /// process's other servers, whose sockets are in the same set.
    pub fn reconcile(&mut self, is_reserved: impl Fn(SocketName) -> bool) -> (IngressState, PortReport) {
        for (_, port) in self.open.extract_if(.., |name, _| !self.wanted.ports.contains_key(name)) {
            port.stop.cancel();
            port.task.detach();
        }
        let missing: BTreeSet<_> =
            self.wanted.ports.keys().filter(|name| !self.open.contains_key(name)).copied().collect_tree();
        let bind = |name: SocketName| match name {
            _ if is_reserved(name) => {
                Err(io::Error::other(format!("port {} is a health check node port", label(name))))
            }
            SocketName::Tcp(number) => self.sockets.tcp(number).map(|socket| mark_as_proxy(&socket)),
            SocketName::Udp(number) => self.sockets.udp(number).map(|socket| mark_as_proxy(&socket)),
            SocketName::DnsUdp | SocketName::DnsTcp => Ok(()),
        };
        let mut errors: BTreeMap<_, _> =
            missing.iter().filter_map(|name| Some((*name, bind(*name).err()?.to_string()))).collect_tree();
        // A host whose own web server has one of the two ports is likely to need the other too.
        let pair = self.ingress_ports.map(SocketName::Tcp);
        let pair_error = pair.iter().find_map(|name| errors.get(name)).filter(|_| self.wanted.has_ingress).cloned();
        for name in pair.into_iter().filter(|name| missing.contains(name)) {
            errors.extend(pair_error.clone().map(|error| (name, error)));
        }
        self.reconcile_http3(!errors.contains_key(&pair[1]));
        for name in missing.into_iter().filter(|name| !errors.contains_key(name)) {
            self.open.insert(name, self.spawn(name));
        }
        let state = match pair_error.or_else(|| errors.values().next().filter(|_| self.open.is_empty()).cloned()) {
            Some(error) => IngressState::Failed(error),
            None if self.open.is_empty() => IngressState::Closed,
            None => IngressState::Listening { http3_error: self.http3.as_ref().and_then(|(_, error)| error.clone()) },
        };
        let shared = self.wanted.ports.iter().filter(|(name, is_shared)| **is_shared && self.open.contains_key(name));
        let http3 = self.http3.as_ref().map(|_| SocketName::Udp(self.ingress_ports[1]));
        let shared = shared.map(|(name, _)| *name).chain(http3).map(label).collect();
        (
            state,
            PortReport { shared, errors: errors.into_iter().map(|(name, error)| (label(name), error)).collect_tree() },
        )
    }

    fn reconcile_http3(&mut self, has_https: bool) {
        if !(self.wanted.has_http3 && has_https) {
            self.http3 = None;
            self.proxy.withdraw_http3();
        } else if self.http3.is_none() {
            let [_, port] = self.ingress_ports;
            let error =
                self.sockets.udp(port).map(|socket| mark_as_proxy(&socket)).err().map(|error| error.to_string());
            let (proxy, sockets, lock) = (Arc::clone(&self.proxy), self.sockets.clone(), self.http3_lock.clone());
            let task = self.world.tasks.spawn("edge/ingress", RestartPolicy::OnFailure, move || {
                let served = Arc::clone(&proxy).accept_quic(sockets.udp(port).ok(), Some(lock.clone()), port);
                proxy.drain.track(async move { Ok(served.await?) })
            });
            self.http3 = Some((task, error));
        }
    }

    fn spawn(&self, name: SocketName) -> OpenPort {
        let stop = CancellationToken::new();
        let (proxy, sockets, token) = (Arc::clone(&self.proxy), self.sockets.clone(), stop.clone());
        let task =
            self.world.tasks.spawn(format!("edge/ingress/{}", label(name)), RestartPolicy::OnFailure, move || {
                let (server, sockets, stop) = (Arc::clone(&proxy), sockets.clone(), token.clone());
                proxy.drain.track(async move {
                    match name {
                        _ if stop.is_cancelled() => {}
                        SocketName::Tcp(number) => server.accept(sockets.tcp(number)?, number, stop).await,
                        SocketName::Udp(number) => server.relay_datagrams(sockets.udp(number)?, number, stop).await?,
                        SocketName::DnsUdp | SocketName::DnsTcp => {}
                    }
                    Ok(())
                })
            });
        OpenPort { task, stop }
    }
}

fn label(name: SocketName) -> String {
    match name {
        SocketName::Tcp(number) => format!("tcp/{number}"),
        SocketName::Udp(number) => format!("udp/{number}"),
        SocketName::DnsUdp | SocketName::DnsTcp => "dns".to_owned(),
    }
}
