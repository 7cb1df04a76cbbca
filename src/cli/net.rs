//! `shoal net`: what the tables of nodes do, made from the same objects by the same code.

use std::net::{IpAddr, SocketAddr};
use std::process::ExitCode;
use std::sync::Arc;

use serde_json::json;

use super::arguments::net::NetTableFlags;
use super::client::{Session, snapshot};
use super::failure::Failure;
use super::get::table::ObjectTable;
use shoal_api::handlers::cluster_admin::explain::{TRACE_SOURCES as SOURCES, TraceRequest};
use shoal_client::explain::{Planners as _, ServerPlanners};
use shoal_kube::dns_config;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Revision};
use shoal_plan::net::Protocol;
use shoal_plan::net::dns_service;
use shoal_plan::net::services::table::{Backends, Clients, Frontend, ProxyRole};
use shoal_plan::net::trace::{TracedPacket, service_table, trace};

const COLUMNS: [&str; 4] = ["address", "clients", "service", "endpoints"];
/// Endpoints that a line names.
const SHOWN: usize = 4;

pub async fn print_table(flags: &NetTableFlags) -> Result<ExitCode, Failure> {
    let snapshot = snapshot::read(&Session::open(&flags.client).await?, SOURCES).await?;
    let first = || snapshot.list(id::NODES, None).next().map(|node| node.key.name.to_string());
    let node = flags.node.clone().or_else(first).unwrap_or_default();
    if snapshot.get(&ObjectKey::new(id::NODES, "", &node)).is_none() {
        return Err(Failure::new(format!("there is no node {node:?}")));
    }
    let table = service_table(&snapshot, &node);
    if flags.output.is_json() {
        let item = |(front, backends): (&Frontend, &Arc<Backends>)| {
            let endpoints: Vec<SocketAddr> = backends.targets.iter().copied().map(SocketAddr::from).collect();
            json!({
                "address": front.address, "port": front.port, "protocol": front.protocol.name(),
                "clients": clients(front), "endpoints": endpoints,
                "service": table.owner(front).map(|key| format!("{}/{}", key.namespace, key.name)),
            })
        };
        std::println!("{:#}", json!({ "node": node, "items": table.all().map(item).collect::<Vec<_>>() }));
        return Ok(ExitCode::SUCCESS);
    }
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
    if backends.proxy == ProxyRole::Serves {
        return "the built-in proxy".into();
    }
    if backends.is_delegated {
        return "another service proxy".into();
    }
    if backends.targets.is_empty() {
        return if backends.silent { "nowhere (dropped)".into() } else { "nowhere (refused)".into() };
    }
    let shown = backends.targets.iter().take(SHOWN).map(|target| SocketAddr::from(*target).to_string());
    let more = backends.targets.len().saturating_sub(SHOWN);
    let rest = (more > 0).then(|| format!("and {more} more"));
    shown.chain(rest).collect::<Vec<_>>().join(" ")
}

pub async fn trace_lines(session: &Session, request: &TraceRequest) -> Result<Vec<String>, Failure> {
    let Ok(mut snapshot) = snapshot::read_if_allowed(session, SOURCES).await? else {
        return ServerPlanners.trace(session, request).await;
    };
    // Only the server can ask a node for its WireGuard paths, and read the settings for every user.
    let is_from_address = request.pod.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    if is_from_address || snapshot.nodes().all().any(|(_, node)| node.tunnel.is_some()) {
        return ServerPlanners.trace(session, request).await;
    }
    // A user who may not read the DNS ConfigMap still gets a trace, without its entries.
    let path = format!("/api/v1/namespaces/{}/configmaps/{}", dns_config::NAMESPACE, dns_config::NAME);
    if let Ok(Some(body)) = session.find(&path).await {
        let key = ObjectKey::new(id::CONFIG_MAPS, dns_config::NAMESPACE, dns_config::NAME);
        snapshot.put(Arc::new(Object::read(key, Revision::default(), body.to_string().into())));
    }
    let protocol = Protocol::parse(&request.protocol).ok_or_else(|| Failure::usage("expected TCP, UDP or SCTP"))?;
    let pod = ObjectKey::new(id::PODS, &request.namespace, &request.pod);
    Ok(trace(&snapshot, &request.domain, &pod, TracedPacket { to: &request.to, port: request.port, protocol }))
}
