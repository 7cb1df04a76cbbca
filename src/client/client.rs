//! A client of the API: where it is, who asks, and plain requests.
//!
//! `resources` knows what the API serves, `manifest` reads what the user wrote, `config_file` reads the kubeconfig, and
//! `warnings` prints the warnings of the server.

pub mod config_file;
pub mod manifest;
pub mod resources;
pub mod warnings;

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::{Method, Request, header};
use hyper_util::client::proxy::matcher::Matcher;
use kube::Client;
use kube::client::ClientBuilder;
use kube::config::{KubeConfigOptions, Kubeconfig};
use serde_json::Value;
use tower::util::MapResponseLayer;

use self::warnings::ServerWarnings;
use super::arguments::ClientFlags;
use super::failure::Failure;
use shoal_model::well_known::{ADMIN_KUBECONFIG, SYSTEM_DATA};

/// How long a write waits for a new cluster to create its system namespaces.
const FIRST_START_TIMEOUT: Duration = Duration::from_secs(15);
const FIRST_START_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Asks for tables, or for objects where a resource has none.
pub const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";
/// Asks for objects.
pub const JSON: &str = "application/json";

/// The start of the message for a failed connection.
pub const UNREACHABLE: &str = "cannot reach the API";

/// Returns the data directory that the settings of the local node name. Only the full binary sets it.
pub static FIND_NODE_DATA: OnceLock<fn() -> Option<PathBuf>> = OnceLock::new();

/// A connection to the API.
pub struct Session {
    /// The client.
    pub client: Client,
    /// The namespace that is meant where none is named.
    pub namespace: String,
    url: String,
}

impl Session {
    /// Connects as the kubeconfig says.
    ///
    /// # Errors
    /// Where there is no kubeconfig or it cannot be used.
    pub async fn open(flags: &ClientFlags) -> Result<Self, Failure> {
        let (config, path) = read_kubeconfig(flags)?;
        let session = Self::connect(config, flags.server.clone(), flags.namespace.clone()).await;
        session.map_err(|failure| failure.context(&format!("cannot use {}", path.display())))
    }

    /// Like [`Self::open`], but does not print the server's warnings.
    pub async fn open_without_warnings(flags: &ClientFlags) -> Result<Self, Failure> {
        let config = load_config(flags).await?;
        let namespace = config.default_namespace.clone();
        let url = config.cluster_url.to_string();
        Ok(Self { client: Client::try_from(config)?, namespace, url })
    }

    /// Connects to a server with the credentials of a kubeconfig's text.
    ///
    /// # Errors
    /// Where the kubeconfig or the address cannot be used.
    pub async fn from_text(kubeconfig: &str, server: &str) -> Result<Self, Failure> {
        Self::connect(config_file::parse(kubeconfig)?, Some(server.parse()?), None).await
    }

    async fn connect(
        config: Kubeconfig,
        server: Option<http::Uri>,
        namespace: Option<String>,
    ) -> Result<Self, Failure> {
        let config = resolve_config(config, server, namespace).await?;
        let namespace = config.default_namespace.clone();
        let url = config.cluster_url.to_string();
        let received = Arc::new(ServerWarnings::default());
        let print_warnings = MapResponseLayer::new(move |response: http::Response<_>| {
            received.take_new(response.headers()).iter().for_each(|text| warnings::print(text));
            response
        });
        let client = ClientBuilder::try_from(config)?.with_layer(&print_warnings).build();
        Ok(Self { client, namespace, url })
    }

    /// For tests that serve the API in their own process.
    pub fn in_process(client: Client) -> Self {
        Self { client, namespace: "default".to_owned(), url: String::new() }
    }

    /// Where the API is.
    pub fn url(&self) -> &str {
        self.url.trim_end_matches('/')
    }

    /// Reads a path.
    pub async fn get(&self, path: &str, accept: &str) -> Result<Value, Failure> {
        self.send(request(Method::GET, path, accept, None)?).await
    }

    /// Reads a path that may not be there.
    pub async fn find(&self, path: &str) -> Result<Option<Value>, Failure> {
        match self.client.request::<Value>(request(Method::GET, path, JSON, None)?).await {
            Ok(value) => Ok(Some(value)),
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
            Err(error) => Err(self.explain(error)),
        }
    }

    /// Reads a path as text.
    pub async fn text(&self, path: &str) -> Result<String, Failure> {
        let request = request(Method::GET, path, "*/*", None)?;
        self.client.request_text(request).await.map_err(|error| self.explain(error))
    }

    /// Sends a body.
    pub async fn write(&self, method: Method, path: &str, kind: &str, body: &Value) -> Result<Value, Failure> {
        let deadline = tokio::time::Instant::now() + FIRST_START_TIMEOUT;
        loop {
            match self.send(request(method.clone(), path, JSON, Some((kind, body)))?).await {
                Err(failure) if lacks_system_namespace(&failure) && tokio::time::Instant::now() < deadline => {
                    tokio::time::sleep(FIRST_START_POLL_INTERVAL).await;
                }
                result => return result,
            }
        }
    }

    async fn send(&self, request: Request<Vec<u8>>) -> Result<Value, Failure> {
        self.client.request(request).await.map_err(|error| self.explain(error))
    }

    /// A client's error as a person reads it.
    pub fn explain(&self, error: kube::Error) -> Failure {
        match error {
            kube::Error::Api(status) if status.reason.is_empty() => {
                Failure::new(format!("server error: {}", status.message))
            }
            kube::Error::Api(status) if status.message == "Unauthorized" => Failure::new(
                "server error (Unauthorized): Unauthorized; the kubeconfig's credentials have expired, were revoked or \
                 belong to another cluster",
            ),
            kube::Error::Api(status) => Failure::new(format!("server error ({}): {}", status.reason, status.message)),
            kube::Error::HyperError(_) | kube::Error::Service(_) => {
                connection_failure(Failure::from(error), &self.url())
            }
            other => Failure::from(other),
        }
    }
}

/// Returns the connection settings that the flags select, for a command that creates its own clients.
pub async fn load_config(flags: &ClientFlags) -> Result<kube::Config, Failure> {
    let (config, path) = read_kubeconfig(flags)?;
    let config = resolve_config(config, flags.server.clone(), flags.namespace.clone()).await;
    config.map_err(|failure| failure.context(&format!("cannot use {}", path.display())))
}

/// Reads the kubeconfig that the flags select. Also returns the file to name in errors.
fn read_kubeconfig(flags: &ClientFlags) -> Result<(Kubeconfig, PathBuf), Failure> {
    let path = find_kubeconfig(flags)?;
    if let Some(data) = flags.data.as_ref().filter(|_| flags.kubeconfig.is_none() && !path.exists()) {
        return Err(Failure::new(format!(
            "{} has no {ADMIN_KUBECONFIG}, which only the first node of a cluster writes; create a kubeconfig with \
             `sudo shoal kubeconfig` on a voter and pass it with --kubeconfig",
            data.display()
        )));
    }
    config_file::load(flags, path)
}

async fn resolve_config(
    config: Kubeconfig,
    server: Option<http::Uri>,
    namespace: Option<String>,
) -> Result<kube::Config, Failure> {
    let clusters = config.clusters.iter().filter_map(|named| named.cluster.as_ref());
    let named_proxies: Vec<http::Uri> =
        clusters.filter_map(|cluster| cluster.proxy_url.as_ref()?.parse().ok()).collect();
    let mut config = kube::Config::from_custom_kubeconfig(config, &KubeConfigOptions::default()).await?;
    // A retry could create an object twice, and would delay the error message.
    config.default_retry = false;
    if let Some(server) = server {
        config.cluster_url = server;
    }
    if let Some(namespace) = namespace {
        config.default_namespace = namespace;
    }
    // kube reads HTTPS_PROXY, but not NO_PROXY.
    if let Some(proxy) = config.proxy_url.take() {
        if named_proxies.contains(&proxy) {
            return Err(Failure::new("proxy-url is not supported; the API must be reachable directly"));
        }
        let exceptions = ["NO_PROXY", "no_proxy"].map(|name| std::env::var(name).unwrap_or_default());
        if !is_exempt_from_proxy(&config.cluster_url, &exceptions.join(",")) {
            let host = config.cluster_url.host().unwrap_or_default();
            return Err(Failure::new(format!("HTTPS_PROXY is not supported for the API; add {host} to NO_PROXY")));
        }
    }
    Ok(config)
}

/// As in kubectl, a loopback address is always exempt.
fn is_exempt_from_proxy(server: &http::Uri, no_proxy: &str) -> bool {
    is_loopback(&server.to_string())
        || no_proxy.split(',').any(|entry| entry.trim() == "*")
        || Matcher::builder().all("http://proxy.invalid").no(no_proxy).build_lossy().intercept(server).is_none()
}

/// Whether a write was rejected because a new cluster serves its API just before it creates these namespaces.
fn lacks_system_namespace(failure: &Failure) -> bool {
    ["default", "kube-system"].iter().any(|name| failure.message().ends_with(&format!("namespaces {name:?} not found")))
}

/// Adds the likely cause and its cure to a failed connection.
pub fn connection_failure(failure: Failure, url: &str) -> Failure {
    let hint = if failure.message().contains("UnknownIssuer") {
        "the kubeconfig is for another cluster or predates a CA rotation; create a new one with `sudo shoal kubeconfig` \
         on a voter, or ask an administrator"
    } else if failure.message().contains("dns error") {
        "the host name does not resolve; correct it in the kubeconfig, or pass an address with --server"
    } else if is_loopback(url) {
        "is the node running? Start it with `sudo shoal up`"
    } else {
        "check that this node is running and reachable, or connect to another node with --server"
    };
    failure.context(&format!("{UNREACHABLE} at {url} ({hint})"))
}

fn is_loopback(url: &str) -> bool {
    let Ok(url) = url.parse::<http::Uri>() else { return false };
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// A request without a body, or with one of a content type.
pub fn request(
    method: Method,
    path: &str,
    accept: &str,
    body: Option<(&str, &Value)>,
) -> Result<Request<Vec<u8>>, Failure> {
    let mut builder = Request::builder().method(method).uri(path).header(header::ACCEPT, accept);
    let bytes = match body {
        Some((kind, value)) => {
            builder = builder.header(header::CONTENT_TYPE, kind);
            serde_json::to_vec(value)?
        }
        None => Vec::new(),
    };
    Ok(builder.body(bytes)?)
}

/// Text as it may stand in a query.
pub fn escape(text: &str) -> String {
    let mut out = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte) {
            out.push(char::from(byte));
        } else {
            out.push_str(&format!("%{byte:02X}"));
        }
    }
    out
}

/// The kubeconfig that flags and the environment name.
///
/// # Errors
/// Where there is none.
pub fn find_kubeconfig(flags: &ClientFlags) -> Result<PathBuf, Failure> {
    if let Some(path) = &flags.kubeconfig {
        return Ok(path.clone());
    }
    if let Some(data) = &flags.data {
        return Ok(data.join(ADMIN_KUBECONFIG));
    }
    if let Some(path) = std::env::var_os("KUBECONFIG").filter(|path| !path.is_empty()) {
        // Of a list, as kubectl allows, the first file that is there.
        let paths: Vec<PathBuf> = std::env::split_paths(&path).collect();
        let found = paths.iter().find(|path| path.exists()).or(paths.first());
        return found.cloned().ok_or_else(|| Failure::new("KUBECONFIG names no file"));
    }
    let home = crate::system::home_kubeconfig();
    // The configuration file or the environment may name another data directory.
    let configured = FIND_NODE_DATA.get().and_then(|find| find()).map(|data| data.join(ADMIN_KUBECONFIG));
    let node = configured.filter(|path| path.exists()).unwrap_or_else(|| Path::new(SYSTEM_DATA).join(ADMIN_KUBECONFIG));
    match node.try_exists() {
        Ok(true) => return Ok(node),
        Err(_) if !home.as_ref().is_some_and(|home| home.exists()) => {
            return Err(Failure::new(format!(
                "{} is readable only by root: use sudo, or copy it to ~/.kube/config",
                node.display()
            )));
        }
        _ => {}
    }
    home.filter(|home| home.exists()).ok_or_else(|| {
        Failure::new(format!(
            "no kubeconfig found; pass --kubeconfig or --data. The first node of a cluster writes {}, and `sudo shoal \
             kubeconfig` on a voter creates others",
            node.display()
        ))
    })
}

/// Runs a client's command on a small runtime.
///
/// # Errors
/// The command's own.
pub fn run<T>(job: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    // Without the type of the job, tokio's scheduler is compiled once per result type instead of once per command.
    run_boxed(Box::pin(job))
}

fn run_boxed<T>(job: futures::future::LocalBoxFuture<'_, Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let outcome = runtime.block_on(job);
    // Standard input may still be waited for.
    runtime.shutdown_background();
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_and_no_proxy_exempt_the_api_from_the_proxy() {
        for (host, no_proxy, expected) in [
            ("127.0.0.2", ",", true),
            ("10.0.0.1", ",", false),
            ("10.0.0.1", "*,", true),
            ("10.0.0.1", "a,10.0.0.0/8", true),
            ("n1.example", ".example,", true),
            ("n1.example", "other,", false),
        ] {
            let server = format!("https://{host}:6443").parse().unwrap();
            assert_eq!(is_exempt_from_proxy(&server, no_proxy), expected, "{host} {no_proxy}");
        }
    }

    #[test]
    fn only_a_missing_system_namespace_is_waited_for() {
        let missing = |what: &str| Failure::new(format!("server error (NotFound): {what} not found"));
        assert!(lacks_system_namespace(&missing(r#"namespaces "kube-system""#)));
        assert!(lacks_system_namespace(&missing(r#"namespaces "default""#)));
        assert!(!lacks_system_namespace(&missing(r#"namespaces "shop""#)));
        assert!(!lacks_system_namespace(&missing(r#"serviceaccounts "default""#)));
    }

    #[test]
    fn an_unknown_ca_is_not_blamed_on_a_stopped_node() {
        let message =
            |cause: &str| connection_failure(Failure::new(cause), "https://127.0.0.1:6443").message().to_owned();
        assert!(message("invalid peer certificate: UnknownIssuer").contains("predates a CA rotation"));
        assert!(message("Connection refused").contains("is the node running?"));
    }

    #[test]
    fn an_unknown_host_name_is_not_blamed_on_a_stopped_node() {
        let cause = Failure::new("client error (Connect): dns error: failed to lookup address information");
        assert!(connection_failure(cause, "https://n1:6443").message().contains("the host name does not resolve"));
    }

    #[test]
    fn an_unreachable_remote_server_suggests_another_node() {
        for (host, advice) in [("10.0.0.1", "--server"), ("n1", "--server"), ("[::1]", "shoal up")] {
            let failure = connection_failure(Failure::new("Connection refused"), &format!("https://{host}:6443"));
            assert!(failure.message().contains(advice), "{failure:?}");
        }
    }
}
