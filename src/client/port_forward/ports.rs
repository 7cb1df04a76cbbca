//! Resolves the port arguments of `shoal port-forward`.

use serde_json::Value;

use crate::failure::Failure;
use shoal_document::pointer::{at, list, number, text};

/// Returns the local port (0 for any) and the pod's port. With a `service`, REMOTE is one of its ports.
pub fn resolve(argument: &str, service: Option<&Value>, pod: &Value) -> Result<(u16, u16), Failure> {
    let invalid =
        || Failure::usage(format!("invalid port {argument:?}; use [LOCAL:]REMOTE with ports from 1 to 65535"));
    let (local, remote) = match argument.split_once(':') {
        Some(("", remote)) => (Some(0), remote),
        Some((local, remote)) => (Some(local.parse::<u16>().map_err(|_| invalid())?), remote),
        None => (None, argument),
    };
    if remote.is_empty() {
        return Err(invalid());
    }
    let (named, target) = match service {
        Some(service) => service_port(remote, service, pod)?,
        None => pod_port(remote, pod).map(|port| (port, port))?,
    };
    let check = |port: i64| u16::try_from(port).ok().filter(|port| *port > 0).ok_or_else(invalid);
    Ok((local.unwrap_or(check(named)?), check(target)?))
}

/// Returns the number of a Service port, and its target in the pod.
fn service_port(remote: &str, service: &Value, pod: &Value) -> Result<(i64, i64), Failure> {
    let ports = || list(service, "/spec/ports").iter().filter(|port| is_tcp(port));
    let is_meant = |port: &&Value| text(port, "/name") == remote || remote.parse::<i64>() == Ok(number(port, "/port"));
    let Some(port) = ports().find(is_meant) else {
        let available: Vec<_> = ports().map(|port| number(port, "/port")).collect();
        return Err(Failure::new(format!("the Service has no TCP port {remote}; its TCP ports are {available:?}")));
    };
    let own = number(port, "/port");
    let target = match at(port, "/targetPort") {
        // As in kubectl: nothing translates the port for the clients of a headless Service.
        _ if text(service, "/spec/clusterIP") == "None" => own,
        Value::String(name) => pod_port(name, pod)?,
        other => other.as_i64().unwrap_or(own),
    };
    Ok((own, target))
}

fn pod_port(remote: &str, pod: &Value) -> Result<i64, Failure> {
    let containers = list(pod, "/spec/containers").iter().chain(list(pod, "/spec/initContainers"));
    let mut ports = containers.flat_map(|container| list(container, "/ports"));
    match ports.find(|port| is_tcp(port) && text(port, "/name") == remote) {
        Some(port) => Ok(number(port, "/containerPort")),
        None => remote.parse().map_err(|_| Failure::new(format!("the pod has no TCP port named {remote:?}"))),
    }
}

fn is_tcp(port: &Value) -> bool {
    matches!(text(port, "/protocol"), "" | "TCP")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn port_forward_resolves_numbers_names_and_service_ports() {
        let pod = json!({ "spec": { "containers": [{ "ports": [{ "name": "http", "containerPort": 8080 }] }] } });
        let ports = json!([
            { "name": "web", "port": 80, "targetPort": "http" },
            { "port": 443, "targetPort": 8443 },
            { "port": 53, "protocol": "UDP" },
        ]);
        let service = json!({ "spec": { "ports": ports } });
        let headless = json!({ "spec": { "ports": ports, "clusterIP": "None" } });
        for (argument, service, expected) in [
            ("5432", None, "Ok((5432, 5432))"),
            (":http", None, "Ok((0, 8080))"),
            ("web", Some(&service), "Ok((80, 8080))"),
            ("9000:443", Some(&service), "Ok((9000, 8443))"),
            ("443", Some(&headless), "Ok((443, 443))"),
            ("53", Some(&service), "its TCP ports are [80, 443]"),
            ("80:", Some(&service), "invalid port"),
            ("web", None, "no TCP port named"),
            ("0", None, "invalid port"),
            ("80:65536", None, "invalid port"),
            ("x:80", None, "invalid port"),
        ] {
            let result = format!("{:?}", resolve(argument, service, &pod));
            assert!(result.contains(expected), "{argument}: {result}");
        }
    }
}
