//! The files that every container finds in `/etc`: hosts, hostname, resolv.conf, as text.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Pod;

use shoal_node::resolv_conf::Conf;
pub use shoal_node::resolv_conf::asks_loopback_only;

/// Longest hostname (one label of a name, RFC 1123).
const MAX_HOSTNAME: usize = 63;
/// Longest name that the kernel keeps.
const MAX_KERNEL_NAME: usize = 64;

/// How the cluster and the node resolve names.
#[derive(Debug, Clone, Copy)]
pub struct Dns<'a> {
    /// The cluster's server, where there is one.
    pub server: Option<IpAddr>,
    /// `cluster.local`.
    pub domain: &'a str,
    /// The node's own `/etc/resolv.conf`.
    pub node: &'a str,
}

/// The hostname inside the pod.
pub fn hostname(pod: &Pod) -> String {
    let spec = pod.spec.as_ref();
    let own = spec.and_then(|spec| spec.hostname_override.as_deref().or(spec.hostname.as_deref()));
    let name = own.filter(|name| !name.is_empty()).or(pod.metadata.name.as_deref()).unwrap_or_default();
    let cut: String = name.chars().take(MAX_HOSTNAME).collect();
    cut.trim_end_matches(['-', '.']).to_owned()
}

/// What `hostname` prints in the pod: the hostname, or with `setHostnameAsFQDN` the full name, where there is one.
///
/// # Errors
/// Where that is longer than the kernel allows.
pub fn kernel_hostname(pod: &Pod, domain: &str) -> Result<String, String> {
    let asked = pod.spec.as_ref().and_then(|spec| spec.set_hostname_as_fqdn) == Some(true);
    let Some(full) = full_name(pod, domain).filter(|_| asked) else { return Ok(hostname(pod)) };
    if full.len() > MAX_KERNEL_NAME {
        return Err(format!(
            "the pod's full name {full} is too long for a hostname: it has {} characters, {MAX_KERNEL_NAME} are allowed",
            full.len()
        ));
    }
    Ok(full)
}

/// The name that the cluster's DNS has of a pod below its subdomain. A pod with `hostnameOverride` does not call itself so.
fn full_name(pod: &Pod, domain: &str) -> Option<String> {
    let spec = pod.spec.as_ref().filter(|spec| spec.hostname_override.is_none())?;
    let subdomain = spec.subdomain.as_deref().filter(|subdomain| !subdomain.is_empty())?;
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    Some(format!("{}.{subdomain}.{namespace}.svc.{domain}", hostname(pod)))
}

/// `/etc/hosts` of a pod with its own network.
pub fn hosts(pod: &Pod, ips: &[IpAddr], domain: &str) -> String {
    let mut out = String::from(
        "# Kubernetes-managed hosts file.\n127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n\
         fe00::0\tip6-localnet\nfe00::0\tip6-mcastprefix\nfe00::1\tip6-allnodes\nfe00::2\tip6-allrouters\n",
    );
    let name = hostname(pod);
    let names = full_name(pod, domain).map_or_else(|| name.clone(), |full| format!("{full}\t{name}"));
    for ip in ips {
        out.push_str(&format!("{ip}\t{names}\n"));
    }
    out + &aliases(pod)
}

/// `/etc/hosts` of a pod that has the node's network, given the node's own.
pub fn hosts_of_node(pod: &Pod, node: &str) -> String {
    format!("# Kubernetes-managed hosts file (host network).\n{node}{}", aliases(pod))
}

/// What `hostAliases` add.
fn aliases(pod: &Pod) -> String {
    let aliases = pod.spec.as_ref().and_then(|spec| spec.host_aliases.as_deref()).unwrap_or_default();
    if aliases.is_empty() {
        return String::new();
    }
    let mut out = String::from("\n# Entries added by HostAliases.\n");
    for alias in aliases {
        out.push_str(&format!(
            "{}\t{}\n",
            alias.ip,
            alias.hostnames.iter().flatten().cloned().collect::<Vec<_>>().join("\t")
        ));
    }
    out
}

/// `/etc/resolv.conf`, as `dnsPolicy` and `dnsConfig` say, and in words for the pod's owner what did not fit into it.
pub fn resolv_conf(pod: &Pod, dns: &Dns<'_>) -> (String, Vec<String>) {
    let spec = pod.spec.as_ref();
    let host_network = spec.and_then(|spec| spec.host_network) == Some(true);
    let policy = spec.and_then(|spec| spec.dns_policy.as_deref()).unwrap_or("ClusterFirst");
    let mut conf = match (policy, dns.server) {
        ("None", _) => Conf::default(),
        ("ClusterFirst", Some(server)) if !host_network => cluster_conf(pod, server, dns),
        ("ClusterFirstWithHostNet", Some(server)) => cluster_conf(pod, server, dns),
        _ => Conf::parse(dns.node),
    };
    if let Some(own) = spec.and_then(|spec| spec.dns_config.as_ref()) {
        conf.servers.extend(own.nameservers.iter().flatten().cloned());
        conf.searches.extend(own.searches.iter().flatten().cloned());
        for option in own.options.iter().flatten() {
            let name = option.name.clone().unwrap_or_default();
            conf.set_option(option.value.as_ref().map_or(name.clone(), |value| format!("{name}:{value}")));
        }
    }
    let omitted = conf.cut();
    (conf.print(), omitted)
}

fn cluster_conf(pod: &Pod, server: IpAddr, dns: &Dns<'_>) -> Conf {
    let (namespace, domain) = (pod.metadata.namespace.as_deref().unwrap_or_default(), dns.domain);
    let mut searches = vec![format!("{namespace}.svc.{domain}"), format!("svc.{domain}"), domain.to_owned()];
    searches.extend(Conf::parse(dns.node).searches);
    Conf { servers: vec![server.to_string()], searches, options: vec!["ndots:5".to_owned()] }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn named(name: &str, spec: Value) -> Result<String, String> {
        let pod = json!({ "metadata": { "name": name, "namespace": "n" }, "spec": spec });
        kernel_hostname(&serde_json::from_value(pod).unwrap(), "cluster.local")
    }

    #[test]
    fn the_hostname_is_the_full_name_where_that_is_asked_for_and_there_is_one() {
        let full = |subdomain: &str| json!({ "containers": [], "subdomain": subdomain, "setHostnameAsFQDN": true });
        assert_eq!(named("a", full("grp")).unwrap(), "a.grp.n.svc.cluster.local");
        assert_eq!(named("a", full("")).unwrap(), "a");
        assert_eq!(named("a", json!({ "containers": [], "subdomain": "grp" })).unwrap(), "a");
        assert!(named(&"a".repeat(50), full("grp")).unwrap_err().contains("it has 74 characters"));
    }

    #[test]
    fn a_hostname_that_is_overridden_is_not_below_the_subdomain() {
        let spec = json!({ "containers": [], "hostname": "own", "subdomain": "grp", "hostnameOverride": "x.example" });
        assert_eq!(named("a", spec.clone()).unwrap(), "x.example");
        let pod = serde_json::from_value(json!({ "metadata": { "name": "a" }, "spec": spec })).unwrap();
        let hosts = hosts(&pod, &["10.0.0.1".parse().unwrap()], "cluster.local");
        assert!(hosts.ends_with("\n10.0.0.1\tx.example\n"), "{hosts}");
    }

    #[test]
    fn a_resolver_gets_no_more_than_it_looks_at_and_the_owner_hears_of_the_rest() {
        let conf = |servers: &[&str], searches: usize| {
            let searches: Vec<String> = (0..searches).map(|n| format!("s{n}.example")).collect();
            let spec = json!({ "containers": [], "dnsPolicy": "None",
                "dnsConfig": { "nameservers": servers, "searches": searches } });
            let pod = serde_json::from_value(json!({ "metadata": {}, "spec": spec })).unwrap();
            resolv_conf(&pod, &Dns { server: None, domain: "cluster.local", node: "" })
        };
        assert_eq!(conf(&["192.0.2.1"], 1), ("search s0.example\nnameserver 192.0.2.1\n".into(), vec![]));
        let (text, omitted) = conf(&["192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4"], 40);
        assert_eq!((text.matches("nameserver ").count(), text.matches(".example").count()), (3, 32));
        assert!(omitted[0].ends_with("line is: 192.0.2.1 192.0.2.2 192.0.2.3"), "{omitted:?}");
        assert!(omitted[1].starts_with("Search Line limits") && omitted[1].ends_with("s31.example"), "{omitted:?}");
    }

    #[test]
    fn the_resolv_conf_of_the_node_is_normalized_as_the_kubelet_does() {
        let conf = |policy: &str, node: &str| {
            let pod = json!({ "metadata": { "namespace": "n" }, "spec": { "containers": [], "dnsPolicy": policy } });
            let dns = Dns { server: "10.96.0.10".parse().ok(), domain: "c.local", node };
            resolv_conf(&serde_json::from_value(pod).unwrap(), &dns).0
        };
        let cluster = |more: &str| {
            format!("search n.svc.c.local svc.c.local c.local{more}\nnameserver 10.96.0.10\noptions ndots:5\n")
        };
        assert_eq!(conf("ClusterFirst", "search .\n"), cluster(""));
        assert_eq!(conf("ClusterFirst", "search old\nsearch lan. . c.local. # DHCP\n"), cluster(" lan"));
        let node = "nameserver 192.0.2.1\nnameserver 192.0.2.1\nsearch .\noptions ndots:2 edns0\noptions ndots:3\n";
        assert_eq!(conf("Default", node), "nameserver 192.0.2.1\noptions edns0 ndots:3\n");
    }

    #[test]
    fn a_stub_resolver_of_the_machine_is_known_by_its_address() {
        assert!(asks_loopback_only("nameserver 127.0.0.53\noptions edns0\nsearch lan\n"));
        assert!(asks_loopback_only("nameserver ::1\nnameserver 127.0.0.1\n"));
        assert!(!asks_loopback_only("nameserver 127.0.0.1\nnameserver 192.0.2.1\n"));
        assert!(!asks_loopback_only("search lan\n"));
    }
}
