//! Sends a `kubectl get` through an API client, and prints the response as kubectl would.

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use kube::config::{KubeConfigOptions, Kubeconfig};
use serde_json::Value;

use super::template::Template;

const TIMEOUT: Duration = Duration::from_secs(20);
/// How often kubectl obeys `Retry-After`.
const MAX_RETRIES: usize = 10;

/// The API version, whether the resource has a namespace, and its names: plural, singular, then short.
type Resource = (&'static str, bool, &'static [&'static str]);

const RESOURCES: &[Resource] = &[
    ("v1", false, &["namespaces", "namespace", "ns"]),
    ("v1", false, &["nodes", "node"]),
    ("v1", false, &["persistentvolumes", "persistentvolume", "pv"]),
    ("v1", true, &["configmaps", "configmap", "cm"]),
    ("v1", true, &["endpoints", "endpoints"]),
    ("v1", true, &["events", "event"]),
    ("v1", true, &["persistentvolumeclaims", "persistentvolumeclaim", "pvc"]),
    ("v1", true, &["pods", "pod"]),
    ("v1", true, &["secrets", "secret"]),
    ("v1", true, &["serviceaccounts", "serviceaccount", "sa"]),
    ("v1", true, &["services", "service", "svc"]),
    ("apps/v1", true, &["daemonsets", "daemonset", "ds"]),
    ("apps/v1", true, &["deployments", "deployment", "deploy"]),
    ("apps/v1", true, &["replicasets", "replicaset", "rs"]),
    ("apps/v1", true, &["statefulsets", "statefulset", "sts"]),
    ("autoscaling/v2", true, &["horizontalpodautoscalers", "horizontalpodautoscaler", "hpa"]),
    ("batch/v1", true, &["jobs", "job"]),
    ("coordination.k8s.io/v1", true, &["leases", "lease"]),
    ("discovery.k8s.io/v1", true, &["endpointslices", "endpointslice"]),
    ("networking.k8s.io/v1", true, &["ingresses", "ingress"]),
];

/// One GET request, and how its response is printed.
pub struct Query {
    /// `NAMESPACE` stands for the kubeconfig's namespace.
    path: String,
    output: Output,
}

enum Output {
    Raw,
    /// `-o name`, with the text before each name.
    Names(String),
    Template(Template),
}

#[derive(Default)]
struct Arguments<'a> {
    words: Vec<&'a str>,
    namespace: Option<&'a str>,
    is_all_namespaces: bool,
    output: Option<&'a str>,
    selectors: Vec<String>,
}

impl Query {
    /// Returns `None` if only kubectl can run this command.
    pub fn parse(args: &[&str]) -> Option<Self> {
        if let ["get", "--raw", path] = args {
            return Some(Self { path: (*path).to_owned(), output: Output::Raw });
        }
        let arguments = Arguments::parse(args)?;
        let (kind, name) = match arguments.words[..] {
            ["get", kind] => kind.split_once('/').map_or((kind, None), |(kind, name)| (kind, Some(name))),
            ["get", kind, name] => (kind, Some(name)),
            _ => return None,
        };
        let (version, is_namespaced, names) = RESOURCES.iter().find(|(_, _, names)| names.contains(&kind))?;
        let [plural, singular, ..] = names else { return None };
        let group = version.split_once('/').map(|(group, _)| group);
        let mut path = format!("/{}/{version}", if group.is_some() { "apis" } else { "api" });
        if *is_namespaced && !arguments.is_all_namespaces {
            path += &format!("/namespaces/{}", arguments.namespace.unwrap_or("NAMESPACE"));
        }
        path += &match name {
            Some("") => return None,
            Some(name) => format!("/{plural}/{name}"),
            None => format!("/{plural}?{}", arguments.selectors.join("&")),
        };
        let output = match arguments.output? {
            "name" => {
                Output::Names(group.map_or_else(|| (*singular).to_owned(), |group| format!("{singular}.{group}")))
            }
            other => Output::Template(Template::parse(other.strip_prefix("jsonpath=")?)?),
        };
        Some(Self { path, output })
    }

    /// Connects from the network namespace of the calling thread. `server` replaces the kubeconfig's address.
    pub fn send(self, kubeconfig: &Path, server: Option<&str>) -> Result<String, String> {
        let fetch = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(async { tokio::time::timeout(TIMEOUT, self.fetch(kubeconfig, server)).await? })
        };
        // The thread of an async test already has a runtime, and cannot start another.
        let fetched = std::thread::scope(|scope| scope.spawn(|| fetch().map_err(|error| error.to_string())).join());
        let body = fetched.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        let object = || serde_json::from_str::<Value>(&body).map_err(|error| error.to_string());
        match self.output {
            Output::Raw => Ok(body),
            Output::Names(kind) => {
                let object = object()?;
                let items = object.get("items").and_then(Value::as_array);
                let items = items.map_or(std::slice::from_ref(&object), Vec::as_slice);
                let names = items.iter().filter_map(|item| item.pointer("/metadata/name")?.as_str());
                Ok(names.map(|name| format!("{kind}/{name}\n")).collect())
            }
            Output::Template(template) => template.render(&object()?),
        }
    }

    async fn fetch(&self, kubeconfig: &Path, server: Option<&str>) -> Result<String, Box<dyn Error>> {
        let options = KubeConfigOptions::default();
        let mut config = kube::Config::from_custom_kubeconfig(Kubeconfig::read_from(kubeconfig)?, &options).await?;
        config.default_retry = false;
        if let Some(server) = server {
            config.cluster_url = format!("https://{server}").parse()?;
            config.tls_server_name = Some("kubernetes".into());
        }
        let path = self.path.replace("NAMESPACE", &config.default_namespace);
        let client = kube::Client::try_from(config)?;
        let mut retries = 0..MAX_RETRIES;
        loop {
            let request = http::Request::get(&path).body(kube::client::Body::empty())?;
            let (head, body) = client.send(request).await?.into_parts();
            let body = String::from_utf8_lossy(&body.collect_bytes().await?).into_owned();
            if head.status.is_success() {
                return Ok(body);
            }
            let delay = head.headers.get("retry-after").and_then(|seconds| seconds.to_str().ok()?.parse().ok());
            let Some((seconds, _)) = delay.zip(retries.next()) else { return Err(server_error(&body).into()) };
            tokio::time::sleep(Duration::from_secs(seconds)).await;
        }
    }
}

impl<'a> Arguments<'a> {
    fn parse(args: &[&'a str]) -> Option<Self> {
        let mut parsed = Self::default();
        let mut args = args.iter().copied();
        while let Some(arg) = args.next() {
            let (flag, attached) = arg.split_once('=').map_or((arg, None), |(flag, value)| (flag, Some(value)));
            let mut value = || attached.or_else(|| args.next());
            match flag {
                "-A" | "--all-namespaces" => parsed.is_all_namespaces = true,
                "-n" | "--namespace" => parsed.namespace = Some(value()?),
                "-o" => parsed.output = Some(value()?),
                "-l" => parsed.selectors.push(format!("labelSelector={}", escape(value()?))),
                "--field-selector" => parsed.selectors.push(format!("fieldSelector={}", escape(value()?))),
                _ if flag.starts_with('-') => return None,
                _ => parsed.words.push(arg),
            }
        }
        Some(parsed)
    }
}

fn escape(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

fn server_error(body: &str) -> String {
    let status: Value = serde_json::from_str(body).unwrap_or_default();
    let field = |name: &str| status.get(name).and_then(Value::as_str);
    format!("Error from server ({}): {}\n", field("reason").unwrap_or_default(), field("message").unwrap_or(body))
}

#[cfg(test)]
mod tests {
    use super::Query;
    use crate::cluster::node::{Node, web};

    #[test]
    fn queries_print_what_kubectl_prints() {
        let node = Node::start("hollow");
        node.apply(&web("web", 2, "hello"));
        node.eventually(&["get", "deploy/web", "-o=jsonpath={.status.readyReplicas}"], |ready| ready == "2");
        for command in [
            "get --raw /version",
            "get pods -o name",
            "get deploy/web -o=name",
            "get sa -A --field-selector metadata.namespace=default -o name",
            "get pods -l app!=web -o=jsonpath={.items[*].metadata.name}",
            "get pods -l=app=web -o=jsonpath=<{.items[*].spec.nodeName}>{.items[1].metadata.labels}{.missing[0]}",
            "get node node-a -o jsonpath={.status.conditions[?(@.type=='Ready')].status}",
            r"get -n kube-system ns default -o=jsonpath={.metadata.labels.kubernetes\.io/metadata\.name}",
            "get pods -o=jsonpath={.items[2].metadata.name}",
            "get pod absent -o name",
        ] {
            let args: Vec<&str> = command.split(' ').collect();
            let sent = Query::parse(&args).expect(command).send(&node.kubeconfig(), None);
            assert_eq!(sent.ok(), node.try_kubectl(&args).ok(), "{command}");
        }
        for command in ["get pods", "get widgets -o name", "get pods -o=jsonpath={..name}", "get pods -o name -w"] {
            assert!(Query::parse(&command.split(' ').collect::<Vec<_>>()).is_none(), "{command}");
        }
    }
}
