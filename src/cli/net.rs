//! `shoal net`: what the tables of nodes do, made from the same objects by the same code.

use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;

use super::arguments::net::{NetCommand, NetFlags, NetTableFlags, NetTraceFlags};
use super::client::resources::{items, text};
use super::client::{self, JSON, Session};
use super::failure::Failure;
use super::get::table::ObjectTable;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId, Revision};
use shoal_plan::Snapshot;
use shoal_plan::controllers::core::dns_service;
use shoal_plan::net::Protocol;
use shoal_plan::net::services::table::{Backends, Clients, Frontend};
use shoal_plan::net::trace::{TracedPacket, service_table, trace};

/// What the tables are made from, and where it is listed.
const SOURCES: [(ResourceId, &str); 6] = [
    (id::NODES, "/api/v1/nodes"),
    (id::NAMESPACES, "/api/v1/namespaces"),
    (id::PODS, "/api/v1/pods"),
    (id::SERVICES, "/api/v1/services"),
    (id::ENDPOINT_SLICES, "/apis/discovery.k8s.io/v1/endpointslices"),
    (id::NETWORK_POLICIES, "/apis/networking.k8s.io/v1/networkpolicies"),
];
const COLUMNS: [&str; 4] = ["address", "clients", "service", "leads to"];
/// Endpoints that a line names.
const SHOWN: usize = 4;

/// Runs the command.
pub fn run(flags: &NetFlags) -> Result<ExitCode, Failure> {
    match &flags.command {
        NetCommand::Table(flags) => client::run(print_table(flags)),
        NetCommand::Trace(flags) => client::run(print_trace(flags)),
    }
}

async fn read(session: &Session) -> Result<Snapshot, Failure> {
    let mut snapshot = Snapshot::default();
    for (resource, path) in SOURCES {
        let list = session.get(path, JSON).await?;
        for item in items(&list, "items") {
            let (namespace, name) = (text(item, "/metadata/namespace"), text(item, "/metadata/name"));
            let revision = text(item, "/metadata/resourceVersion").parse().unwrap_or_default();
            let key = ObjectKey::new(resource, &namespace, &name);
            snapshot.put(Arc::new(Object::read(key, Revision(revision), item.to_string().into())));
        }
    }
    Ok(snapshot)
}

async fn print_table(flags: &NetTableFlags) -> Result<ExitCode, Failure> {
    let snapshot = read(&Session::open(&flags.client).await?).await?;
    let first = || snapshot.list(id::NODES, None).next().map(|node| node.key.name.to_string());
    let node = flags.node.clone().or_else(first).unwrap_or_default();
    if snapshot.get(&ObjectKey::new(id::NODES, "", &node)).is_none() {
        return Err(Failure::new(format!("there is no node {node:?}")));
    }
    let table = service_table(&snapshot, &node);
    let row = |(front, backends): (&Frontend, &Arc<Backends>)| {
        let owner = table.owner(front).map(|key| format!("{}/{}", key.namespace, key.name)).unwrap_or_default();
        let is_dns = table.owner(front) == Some(&dns_service::key());
        let targets = if is_dns { "the node itself".to_owned() } else { targets(backends) };
        vec![place(front), clients(front).to_owned(), owner, targets]
    };
    let rows = table.all().map(row).collect();
    print!("{}", ObjectTable::plain(&COLUMNS, rows).render(flags.no_headers));
    Ok(ExitCode::SUCCESS)
}

fn place(front: &Frontend) -> String {
    let Frontend { address, protocol, port, .. } = front;
    let every = address.is_unspecified() && address.is_ipv4();
    let address = if every { format!("*:{port}") } else { SocketAddr::new(*address, *port).to_string() };
    format!("{address}/{}", protocol.name())
}

fn clients(front: &Frontend) -> &'static str {
    if front.clients == Clients::Cluster { "cluster" } else { "any" }
}

fn targets(backends: &Backends) -> String {
    if backends.targets.is_empty() {
        return if backends.silent { "nowhere (dropped)".into() } else { "nowhere (refused)".into() };
    }
    let shown = backends.targets.iter().take(SHOWN).map(|target| SocketAddr::from(*target).to_string());
    let more = backends.targets.len().saturating_sub(SHOWN);
    let rest = (more > 0).then(|| format!("and {more} more"));
    shown.chain(rest).collect::<Vec<_>>().join(" ")
}

async fn print_trace(flags: &NetTraceFlags) -> Result<ExitCode, Failure> {
    let wrong = || Failure::new(format!("{:?} is no destination with a port, such as db:5432", flags.destination));
    let (to, port) = flags.destination.rsplit_once(':').ok_or_else(wrong)?;
    let port = port.parse().map_err(|_| wrong())?;
    let protocol = Protocol::parse(&flags.protocol.to_uppercase()).ok_or_else(wrong)?;
    let session = Session::open(&flags.client).await?;
    let snapshot = read(&session).await?;
    let pod = ObjectKey::new(id::PODS, &session.namespace, &flags.pod);
    let lines = trace(&snapshot, &flags.domain, &pod, TracedPacket { to, port, protocol });
    lines.iter().for_each(|line| println!("{line}"));
    Ok(ExitCode::SUCCESS)
}
