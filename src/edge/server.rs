//! DNS, Ingress and health check node ports, served from the tables that the node process sends.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use tokio::time::Instant;

use crate::dns::{DnsOptions, DnsServer, DnsSockets};
use crate::health::{self, HealthPorts};
use crate::ingress::traffic::DRAIN_WITHIN;
use crate::ingress::{IngressConfig, IngressProxy, is_permitted};
use crate::log_buffer::LogBuffer;
use crate::protocol::{EdgeOptions, EdgeStatus, Greeting, IngressUpdate, TableUpdate};
use crate::proxy_ports::ProxyPorts;
use crate::sockets::{NamedSockets, SocketName, SocketSet};
use crate::tables::ServiceTables;
use shoal_model::Revision;
use shoal_route::failure::FailureReport;
use shoal_world::World;
use shoal_world::task::{RestartPolicy, TaskHandle};

/// The shortest pause between two reports of failures. Updates can be milliseconds apart.
const REPORT_FAILURES_EVERY: Duration = Duration::from_millis(500);

/// The running servers. Dropping this ends them and their connections.
pub(crate) struct EdgeServer {
    options: EdgeOptions,
    world: World,
    sockets: SocketSet,
    logs: LogBuffer,
    revision: Revision,
    tables: Arc<RwLock<Arc<ServiceTables>>>,
    dns: Arc<DnsServer>,
    dns_task: Option<TaskHandle>,
    proxy: Arc<IngressProxy>,
    ports: ProxyPorts,
    health: HealthPorts,
    failures_reported_at: Option<Instant>,
}

impl EdgeServer {
    /// Servers that do not listen before the first update. `inherited` must have the DNS sockets.
    pub fn new(
        options: EdgeOptions,
        inherited: NamedSockets,
        http3_lock: PathBuf,
        logs: LogBuffer,
        world: World,
    ) -> io::Result<Self> {
        let sockets = SocketSet::default();
        sockets.extend(inherited);
        DnsSockets::from_set(&sockets)?;
        let tables = Arc::new(RwLock::new(Arc::new(ServiceTables::new(&options.node))));
        let for_proxy = Arc::clone(&tables);
        let dns_options = DnsOptions {
            domain: options.domain.clone(),
            clients: options
                .pods
                .parse()
                .map_err(|_| io::Error::other(format!("{:?} is not a valid pod CIDR", options.pods)))?,
            resolv_conf: options.resolv_conf.clone(),
            own: options.own.clone(),
            node_addresses: options.node_addresses.clone(),
        };
        let dns = DnsServer::new(dns_options, &world);
        dns.node.get_or_init(|| options.node.clone());
        let proxy = IngressProxy::new(Arc::new(move |backend| for_proxy.read().endpoints(backend)), options.max_body);
        proxy.buffers.disk.get_or_init(|| options.buffer_disk.clone());
        let for_holder = Arc::clone(&tables);
        let for_ports = Arc::clone(&tables);
        proxy.destinations.hold_with(
            Box::new(move |backend| for_holder.read().held_backend(backend)),
            Box::new(move |address| for_ports.read().held_port(address)),
        );
        let for_reach = Arc::clone(&tables);
        proxy.services.get_or_init(|| Box::new(move || Arc::clone(&for_reach.read().services)));
        let for_resolver = Arc::clone(&dns);
        proxy.resolver.get_or_init(|| {
            Box::new(move |host| {
                let (dns, host) = (Arc::clone(&for_resolver), host.clone());
                Box::pin(async move { dns.lookup(&host).await.into_iter().filter(|ip| is_permitted(*ip)).collect() })
            })
        });
        let ports = [options.http_port, options.https_port];
        Ok(Self {
            ports: ProxyPorts::new(Arc::clone(&proxy), sockets.clone(), world.clone(), ports, http3_lock),
            proxy,
            health: HealthPorts::new(sockets.clone(), world.clone()),
            options,
            world,
            sockets,
            logs,
            revision: Revision(0),
            tables,
            dns,
            dns_task: None,
            failures_reported_at: None,
        })
    }

    /// Gives the proxy one thread for each core. Call it before the first update.
    pub fn use_workers(&self) {
        self.proxy.use_workers();
    }

    /// What a node process that connects is told.
    pub fn greeting(&self) -> Greeting {
        Greeting {
            fingerprint: self.options.fingerprint(),
            revision: self.revision,
            serves_ingress: self.ports.is_serving(),
            ..crate::process::greeting()
        }
    }

    /// Duplicates of the sockets, for a successor.
    pub fn sockets(&self) -> io::Result<NamedSockets> {
        self.sockets.duplicate_all()
    }

    /// Serves the updated tables from the next request on, and opens or closes ports to match.
    pub fn update(&mut self, update: TableUpdate) -> EdgeStatus {
        let current = Arc::clone(&self.tables.read());
        if let Some(tables) = current.updated(&update) {
            self.health.set(&health::local_endpoints(&tables.services, &tables.location));
            *self.tables.write() = Arc::new(tables);
        }
        self.update_dns(&update);
        if let Some(pem) = &update.cluster_ca {
            self.proxy.set_cluster_ca(pem);
        }
        self.revision = update.revision;
        if self.dns_task.is_none() {
            self.dns_task = Some(self.spawn_dns());
        }
        match update.ingress {
            IngressUpdate::Keep => {}
            IngressUpdate::Close => self.configure(IngressConfig::default()),
            IngressUpdate::Serve(config) => self.configure(*config),
            IngressUpdate::Change(change) => self.configure(self.proxy.changed(*change)),
        }
        let (ingress, ports) =
            self.ports.reconcile(|name| matches!(name, SocketName::Tcp(port) if self.health.has(port)));
        self.sockets.retain(|name| self.uses(name));
        let (log, dropped_log_lines) = self.logs.take();
        EdgeStatus {
            ingress,
            ports,
            dead_upstreams: self.dns.dead_upstreams(),
            dns_counts: self.dns.counts(),
            ingress_counts: self.proxy.counts(),
            traffic: self.proxy.take_traffic(),
            failures: self.report_failures(),
            refused_certificates: self.proxy.take_refused_certificates(),
            log,
            dropped_log_lines,
        }
    }

    fn report_failures(&mut self) -> Option<FailureReport> {
        if self.failures_reported_at.is_some_and(|at| at.elapsed() < REPORT_FAILURES_EVERY) {
            return None;
        }
        self.failures_reported_at = Some(Instant::now());
        Some(FailureReport { backends: self.proxy.failures(), lookups: self.dns.failures() })
    }

    /// Stops accepting, which leaves the sockets to a successor, and waits for open connections within a bound.
    pub fn drain(&self) -> impl Future<Output = ()> + use<> {
        let (dns, proxy, health) = (self.dns.drain.clone(), self.proxy.drain.clone(), self.health.drain.clone());
        self.sockets.retain(|_| false);
        async move {
            let _ =
                tokio::time::timeout(DRAIN_WITHIN, async { tokio::join!(dns.run(), proxy.run(), health.run()) }).await;
        }
    }

    /// Brings the DNS zone up to date with `update`, which `self.tables` already includes.
    fn update_dns(&self, update: &TableUpdate) {
        let mut zone = self.dns.zone();
        let services = Arc::clone(&self.tables.read().services);
        if update.is_full {
            zone.replace_services(services);
        } else {
            zone.update_services(services, &update.services);
        }
        if let Some(namespaces) = &update.namespaces {
            zone.set_namespaces(namespaces.clone());
        }
        if let Some(nodes) = &update.nodes {
            zone.set_nodes(nodes.clone());
        }
        if let Some(config) = &update.dns_config {
            zone.set_config(config.clone());
        }
        self.dns.set_zone(zone);
    }

    fn uses(&self, name: SocketName) -> bool {
        match name {
            SocketName::DnsUdp | SocketName::DnsTcp => true,
            SocketName::Tcp(port) if self.health.has(port) => true,
            SocketName::Tcp(_) | SocketName::Udp(_) => self.ports.uses(name),
        }
    }

    fn configure(&mut self, config: IngressConfig) {
        self.ports.want(&config.routes);
        self.proxy.configure(config);
    }

    fn spawn_dns(&self) -> TaskHandle {
        let (dns, sockets) = (Arc::clone(&self.dns), self.sockets.clone());
        self.world.tasks.spawn("edge/dns", RestartPolicy::OnFailure, move || {
            let (server, sockets) = (Arc::clone(&dns), sockets.clone());
            dns.drain.track(async move { Ok(server.serve(DnsSockets::from_set(&sockets)?).await?) })
        })
    }
}
