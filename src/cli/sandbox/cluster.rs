//! The supervisor of a sandbox: starts the nodes, waits until the cluster is usable, and removes everything afterwards.

use std::path::{Path, PathBuf};
use std::time::Duration;

use http::Method;
use kube::config::{KubeConfigOptions, Kubeconfig};
use nix::sys::signal::{SigHandler, SigSet, Signal};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::net::unix::OwnedWriteHalf;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

use super::directory::SandboxDirectory;
use super::network;
use super::node::{POLL_INTERVAL, START_TIMEOUT, SandboxNode};
use super::program::warn;
use crate::actors::QUORUM;
use crate::arguments::sandbox::SandboxFlags;
use crate::client::{self, JSON};
use crate::failure::Failure;
use shoal_actors::node::boot::ADMIN_KUBECONFIG;
use shoal_kube::json::{list, text};

/// How often the node processes of a ready cluster are checked.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The supervisor's message that the cluster is ready.
#[derive(Serialize, Deserialize)]
pub struct SandboxAccess {
    /// The data directory of the first node.
    pub data: PathBuf,
    /// The IP address of each node.
    pub addresses: Vec<String>,
}

/// Runs the cluster until the other end of `socket` closes.
pub fn supervise(flags: &SandboxFlags, socket: std::os::unix::net::UnixStream) -> Result<(), Failure> {
    nix::unistd::setsid()?;
    // SAFETY: no handler is installed.
    unsafe { nix::sys::signal::signal(Signal::SIGPIPE, SigHandler::SigIgn) }?;
    socket.set_nonblocking(true)?;
    client::run(async {
        // A signal for all processes of a job must not interrupt the removal. Unlike ignored signals, handlers are
        // not inherited by the nodes.
        let _handlers = [signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?];
        SigSet::all().thread_unblock()?;
        let (mut reader, writer) = UnixStream::from_std(socket)?.into_split();
        let directory = SandboxDirectory::create(flags.runs_containers())?;
        let mut nodes = Vec::new();
        // This step is not cancelled, because a firewall command could otherwise finish after the removal.
        let outcome = match create_network(flags, &directory).await {
            Ok(subnet) => tokio::select! {
                outcome = serve(flags, &directory, subnet, &mut nodes, writer) => outcome,
                _ = reader.read_u8() => Ok(()),
            },
            Err(failure) => Err(failure),
        };
        nodes.iter_mut().for_each(SandboxNode::kill);
        for node in &mut nodes {
            node.wait_for_exit().await;
        }
        let removal = directory.remove().await;
        directory.remove_abandoned().await;
        outcome.and(removal)
    })
}

async fn create_network(
    flags: &SandboxFlags,
    directory: &SandboxDirectory,
) -> Result<Option<network::SandboxSubnet>, Failure> {
    if !flags.runs_containers() {
        return Ok(None);
    }
    network::write_resolv_conf(&directory.resolv_conf())?;
    let subnet = network::create(&directory.bridge()).await;
    subnet.map(Some).map_err(|failure| failure.context("failed to create the network (--hollow needs none)"))
}

/// Returns only if the cluster fails.
async fn serve(
    flags: &SandboxFlags,
    directory: &SandboxDirectory,
    subnet: Option<network::SandboxSubnet>,
    nodes: &mut Vec<SandboxNode>,
    mut parent: OwnedWriteHalf,
) -> Result<(), Failure> {
    let data = directory.data(1);
    let first = SandboxNode::spawn(flags, directory, subnet, 1, None)?;
    let seed = first.address;
    add_node(nodes, first).await?;
    let api = connect(&data.join(ADMIN_KUBECONFIG)).await?;
    wait_for_defaults(&api).await?;
    for number in 2..=flags.nodes {
        let body = json!({ "ttl_seconds": 600 });
        let request = client::request(Method::POST, "/shoal/v1/tokens", JSON, Some((JSON, &body)))?;
        let created = timeout(START_TIMEOUT, api.request::<Value>(request)).await??;
        let join = Some((seed, text(&created, "/token")));
        add_node(nodes, SandboxNode::spawn(flags, directory, subnet, number, join)?).await?;
    }
    if !flags.no_controllers {
        wait_for(&api, "/api/v1/namespaces/default/serviceaccounts/default", Value::is_object).await?;
        wait_for(&api, "/api/v1/nodes", |all| !list(all, "/items").iter().any(has_not_ready_taint)).await?;
    }
    let addresses = nodes.iter().map(|node| node.address.ip().to_string()).collect();
    parent.write_all(&serde_json::to_vec(&SandboxAccess { data, addresses })?).await?;
    parent.shutdown().await?;
    // A test may stop some nodes on purpose.
    while !nodes.is_empty() {
        sleep(EXIT_CHECK_INTERVAL).await;
        nodes.retain_mut(|node| node.check_running().inspect_err(|failure| warn(failure.message())).is_ok());
    }
    Err(Failure::new("all nodes have exited"))
}

/// Records the node before waiting for it, so that it is stopped even if the wait is cancelled.
async fn add_node(nodes: &mut Vec<SandboxNode>, node: SandboxNode) -> Result<(), Failure> {
    nodes.push(node);
    let Some(node) = nodes.last_mut() else { return Ok(()) };
    node.wait_until_ready().await
}

async fn connect(kubeconfig: &Path) -> Result<kube::Client, Failure> {
    let file = Kubeconfig::read_from(kubeconfig)?;
    let mut config = kube::Config::from_custom_kubeconfig(file, &KubeConfigOptions::default()).await?;
    config.proxy_url = None;
    config.default_retry = false;
    Ok(kube::Client::try_from(config)?)
}

/// Waits for the feature level and the built-in objects, which a test may use in its first request.
async fn wait_for_defaults(api: &kube::Client) -> Result<(), Failure> {
    for path in ["default/services/kubernetes", "kube-public", "kube-node-lease"] {
        wait_for(api, &format!("/api/v1/namespaces/{path}"), Value::is_object).await?;
    }
    // Aggregation reaches this role last, through `view` and `edit`.
    let admin = "/apis/rbac.authorization.k8s.io/v1/clusterroles/admin";
    wait_for(api, admin, |role| ["pods/log", "secrets"].iter().all(|name| has_rule_for(role, name))).await?;
    wait_for(api, QUORUM, |quorum| quorum.pointer("/featureLevel/cluster") == quorum.pointer("/featureLevel/release"))
        .await
}

async fn wait_for(api: &kube::Client, path: &str, is_ready: fn(&Value) -> bool) -> Result<(), Failure> {
    let polling = async {
        loop {
            let response = api.request::<Value>(client::request(Method::GET, path, JSON, None)?).await;
            if response.as_ref().is_ok_and(is_ready) {
                return Ok::<(), Failure>(());
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let outcome = timeout(START_TIMEOUT, polling).await;
    outcome.map_err(|_| Failure::new(format!("failed to start the sandbox: timed out waiting for {path}")))?
}

fn has_rule_for(role: &Value, resource: &str) -> bool {
    list(role, "/rules").iter().flat_map(|rule| list(rule, "/resources")).any(|name| name.as_str() == Some(resource))
}

fn has_not_ready_taint(node: &Value) -> bool {
    list(node, "/spec/taints").iter().any(|taint| text(taint, "/key") == "node.kubernetes.io/not-ready")
}
