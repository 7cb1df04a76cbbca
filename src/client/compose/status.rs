//! Shows the pods and the addresses of a project, for `shoal compose ps` and the end of `shoal compose up`.

use std::time::Duration;

use serde_json::Value;
use tokio::time::Instant;

use super::deployed::{DeployedProject, reference, service_of};
use super::flags::{ComposeFlags, ComposePsFlags};
use super::local;
use crate::client::{TABLE, escape, warnings};
use crate::diagnosis;
use crate::failure::Failure;
use crate::get::table::ObjectTable;
use shoal_compose::translate::object_name;
use shoal_document::pointer::{at, list, number, text};

/// How long a LoadBalancer Service may take to get an address after its pods are ready.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Addresses shown for each port. A LoadBalancer Service can have one for every node.
const MAX_HOSTS: usize = 3;
const COLUMNS: [&str; 8] = ["Name", "Service", "Ready", "Status", "Restarts", "Age", "Node", "Ports"];

pub async fn print_pods(flags: &ComposeFlags, options: &ComposePsFlags) -> Result<(), Failure> {
    let (name, project) = local::identify(flags, &options.services)?;
    let mut services = options.services.clone();
    if let Some(project) = project {
        services.extend(local::entries(&project.model, "/services").map(|(name, _)| name.clone()));
        services.extend(project.disabled_services);
    }
    let deployed = DeployedProject::open(&flags.client, &name).await?;
    let selector = deployed.selector(&options.services);
    let routes = list_routes(&deployed, &selector).await?;
    let namespace = escape(&deployed.session.namespace);
    let path = format!("/api/v1/namespaces/{namespace}/pods?includeObject=Object&labelSelector={}", escape(&selector));
    let table = deployed.session.get(&path, TABLE).await?;
    let rows = list(&table, "/rows")
        .iter()
        .filter(|row| options.all || text(row, "/object/status/phase") != "Succeeded")
        .map(|row| describe_pod(row, &routes, &services));
    if options.quiet {
        rows.filter_map(|row| row.into_iter().next()).for_each(|name| println!("{name}"));
    } else if options.format == "json" {
        rows.for_each(|row| std::println!("{}", COLUMNS.into_iter().zip(row).collect::<Value>()));
    } else {
        print!("{}", ObjectTable::plain(&COLUMNS, rows.collect()).render(false));
    }
    Ok(())
}

/// Prints the addresses of the services, and the diagnosis of each published port that gets none.
pub async fn print_addresses(deployed: &DeployedProject, services: &[String]) -> Result<(), Failure> {
    let selector = deployed.selector(services);
    let deadline = Instant::now() + ADDRESS_TIMEOUT;
    let mut objects = list_routes(deployed, &selector).await?;
    while objects.iter().any(is_pending) && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
        objects = list_routes(deployed, &selector).await?;
    }
    objects.extend(deployed.list("pods", &selector).await?);
    let mut rows = Vec::new();
    for object in objects.iter().filter(|object| at(object, "/metadata/deletionTimestamp").is_null()) {
        let service = written_name(object, services);
        rows.extend(addresses(object, MAX_HOSTS).into_iter().map(|address| vec![service.to_owned(), address]));
    }
    if !rows.is_empty() {
        print!("\n{}", ObjectTable::plain(&["Service", "Address"], rows).render(false));
    }
    for service in objects.iter().filter(|object| is_pending(object)) {
        let name = reference(service);
        warnings::print(&format!("{name} has no address yet, so its ports are not published; see `shoal why {name}`"));
        let request = diagnosis::request_for("Service", &deployed.session.namespace, text(service, "/metadata/name"));
        if let Ok(found) = diagnosis::fetch(&deployed.session, &request).await {
            let faults = found.applications.iter().flat_map(|application| &application.findings);
            faults.for_each(|fault| eprintln!("{}", diagnosis::describe_fault(fault)));
        }
    }
    Ok(())
}

async fn list_routes(deployed: &DeployedProject, selector: &str) -> Result<Vec<Value>, Failure> {
    let mut routes = deployed.list("ingresses.networking.k8s.io", selector).await?;
    routes.extend(deployed.list("services", selector).await?);
    Ok(routes)
}

/// The [`COLUMNS`] for a row of the server's table of pods, which starts with name, ready, status, restarts and age.
fn describe_pod(row: &Value, routes: &[Value], services: &[String]) -> Vec<String> {
    let pod = at(row, "/object");
    let sources = routes.iter().filter(|route| service_of(route) == service_of(pod)).chain([pod]);
    let ports: Vec<_> = sources.flat_map(|object| addresses(object, 1)).collect();
    let states = list(row, "/cells").iter().skip(1).take(4);
    let mut cells = vec![text(pod, "/metadata/name").to_owned(), written_name(pod, services).to_owned()];
    cells.extend(states.map(|cell| cell.as_str().map_or_else(|| cell.to_string(), str::to_owned)));
    cells.extend([text(pod, "/spec/nodeName").to_owned(), ports.join(", ")]);
    cells
}

/// The object's service as the file names it. The label differs for a name such as `my_app`.
fn written_name<'a>(object: &'a Value, services: &'a [String]) -> &'a str {
    let label = service_of(object).unwrap_or_default();
    services.iter().find(|name| object_name(name) == label).map_or(label, String::as_str)
}

/// The addresses at which an Ingress, a Service or a pod accepts clients from outside the cluster.
fn addresses(object: &Value, max_hosts: usize) -> Vec<String> {
    let scheme = if list(object, "/spec/tls").is_empty() { "http" } else { "https" };
    let mut found: Vec<_> =
        list(object, "/spec/rules").iter().map(|rule| format!("{scheme}://{}", text(rule, "/host"))).collect();
    for port in list(object, "/spec/ports") {
        for ingress in list(object, "/status/loadBalancer/ingress").iter().take(max_hosts) {
            let host = at(ingress, "/ip").as_str().unwrap_or(text(ingress, "/hostname"));
            found.push(describe_port(host, port, "/port", "/targetPort"));
        }
        if text(object, "/spec/type") == "NodePort" {
            found.push(format!("{} on every node", describe_port("0.0.0.0", port, "/nodePort", "/targetPort")));
        }
    }
    let ports = list(object, "/spec/containers").iter().flat_map(|container| list(container, "/ports"));
    for port in ports.filter(|port| number(port, "/hostPort") != 0) {
        let host = at(port, "/hostIP").as_str().unwrap_or("0.0.0.0");
        let node = text(object, "/spec/nodeName");
        found.push(format!("{} on node {node}", describe_port(host, port, "/hostPort", "/containerPort")));
    }
    found
}

/// For example `10.0.0.1:8080->80/tcp`. `published` and `target` point into `port`.
fn describe_port(host: &str, port: &Value, published: &str, target: &str) -> String {
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    format!("{host}:{}->{}/{}", at(port, published), at(port, target), text(port, "/protocol").to_lowercase())
}

fn is_pending(service: &Value) -> bool {
    text(service, "/spec/type") == "LoadBalancer" && list(service, "/status/loadBalancer/ingress").is_empty()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn compose_shows_a_service_by_its_name_in_the_file() {
        let pod = json!({ "metadata": { "labels": { "compose.shoal.dev/service": object_name("my_app") } } });
        assert_eq!(written_name(&pod, &["my-app", "my_app"].map(str::to_owned)), "my_app");
    }

    #[test]
    fn compose_shows_each_kind_of_address() {
        let ports = json!([{ "port": 8080, "targetPort": 80, "nodePort": 30000, "protocol": "TCP" }]);
        let local = json!([{ "hostIP": "127.0.0.1", "hostPort": 54, "containerPort": 53, "protocol": "UDP" }]);
        let status = json!({ "loadBalancer": { "ingress": [{ "ip": "fd00::1" }, { "ip": "fd00::2" }] } });
        for (object, expected) in [
            (json!({ "spec": { "rules": [{ "host": "shop.test" }], "tls": [{}] } }), "https://shop.test"),
            (json!({ "spec": { "ports": ports }, "status": status }), "[fd00::1]:8080->80/tcp"),
            (json!({ "spec": { "type": "NodePort", "ports": ports } }), "0.0.0.0:30000->80/tcp on every node"),
            (json!({ "spec": { "type": "ClusterIP", "ports": ports } }), ""),
            (
                json!({ "spec": { "nodeName": "a", "containers": [{ "ports": local }] } }),
                "127.0.0.1:54->53/udp on node a",
            ),
        ] {
            assert_eq!(addresses(&object, 1).concat(), expected);
        }
    }
}
