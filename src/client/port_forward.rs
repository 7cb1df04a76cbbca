//! `shoal port-forward`: forwards local TCP ports to one pod, with one API request for each connection.

mod ports;

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::process::ExitCode;
use std::time::Duration;

use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use http::{Request, StatusCode, header};
use http_body_util::{BodyExt as _, Limited};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

use crate::arguments::workloads::PortForwardFlags;
use crate::client::{self, JSON, Session, escape, resources, warnings};
use crate::failure::Failure;
use crate::{logs, workloads};
use shoal_document::pointer::{at, list, text};
use shoal_model::json_text;
use shoal_model::well_known::HOLD_ANNOTATION;
use shoal_model::well_known::SLEEP_AFTER;

/// Further connections wait in the listeners' backlogs.
const MAX_CONNECTIONS: usize = 128;
/// The limit for the body of a refused upgrade.
const MAX_STATUS_BYTES: usize = 64 << 10;
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Runs until it is interrupted, or until a connection finds that the pod is gone.
pub fn run(flags: &PortForwardFlags) -> Result<ExitCode, Failure> {
    client::run(async {
        let session = Session::open(&flags.client).await?;
        let (object, pod) = wait_for_pod(&session, flags).await?;
        let path = format!("/api/v1/namespaces/{}/pods/{}", escape(&session.namespace), text(&pod, "/metadata/name"));
        // A missing permission is reported now instead of at the first connection.
        upgrade(&session, &path).await?;
        let service = (text(&object, "/kind") == "Service").then_some(&object);
        let mut listeners = Vec::new();
        for argument in &flags.ports {
            let (local, remote) = ports::resolve(argument, service, &pod)?;
            listeners.extend(listen(&flags.address, local).await?.into_iter().map(|listener| (listener, remote)));
        }
        for (listener, remote) in &listeners {
            println!("Forwarding from {} -> {remote}", listener.local_addr()?);
        }
        if can_sleep(&object) {
            warnings::print(&format!("forwarded connections do not keep {} awake", flags.target));
        }
        let accepted = stream::select_all(listeners.into_iter().map(|(listener, remote)| {
            stream::poll_fn(move |context| listener.poll_accept(context).map(|result| Some((result, remote))))
        }));
        let connections = accepted.map(|(result, remote)| serve(&session, &path, result, remote));
        tokio::select! {
            result = connections.buffer_unordered(MAX_CONNECTIONS).try_collect::<()>() => result?,
            result = tokio::signal::ctrl_c() => result?,
        }
        Ok(ExitCode::SUCCESS)
    })
}

/// Returns the object that the user named, and a running pod of it. Ready pods come first, then newer ones.
async fn wait_for_pod(session: &Session, flags: &PortForwardFlags) -> Result<(Value, Value), Failure> {
    let target = flags.target.as_str();
    let (kind, name) = target.split_once('/').unwrap_or(("pod", target));
    let resource = resources::one(&resources::discover(session).await?, kind)?;
    let is_pod = resource.kind == "Pod";
    let started = Instant::now();
    loop {
        let object = session.get(&resource.path(Some(&session.namespace), Some(name)), JSON).await?;
        let mut pods = if is_pod { vec![object.clone()] } else { logs::pods_of(session, target, &object).await? };
        pods.retain(|pod| is_pod || at(pod, "/metadata/deletionTimestamp").is_null());
        let running = pods.iter().filter(|pod| is_running(pod));
        if let Some(pod) = running.max_by_key(|&pod| (is_ready(pod), text(pod, "/metadata/creationTimestamp"))) {
            return Ok((object, pod.clone()));
        }
        // A Service does not show the replicas, so its workload gets a moment to create a pod.
        let is_service_empty = resource.kind == "Service" && pods.is_empty() && started.elapsed() >= POLL_INTERVAL;
        let has_ended = matches!(text(&object, "/status/phase"), "Succeeded" | "Failed");
        let problem = if workloads::is_asleep(&object) || (is_service_empty && can_sleep(&object)) {
            "is asleep, and port-forward does not wake it; wake the workload with `shoal scale`"
        } else if at(&object, "/spec/replicas").as_i64() == Some(0) {
            "has 0 replicas; start it with `shoal scale`"
        } else if has_ended || started.elapsed() >= flags.pod_running_timeout {
            "has no running pod; `shoal why` shows the cause"
        } else {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        };
        return Err(Failure::new(format!("{target} {problem}")));
    }
}

/// Binds the same port on all addresses, also if `port` is 0.
async fn listen(addresses: &[String], mut port: u16) -> Result<Vec<TcpListener>, Failure> {
    let mut listeners = Vec::new();
    for name in addresses {
        let is_localhost = name == "localhost";
        let ip = if is_localhost { Ok(IpAddr::V4(Ipv4Addr::LOCALHOST)) } else { name.parse::<IpAddr>() };
        let ip =
            ip.map_err(|_| Failure::usage(format!("--address {name:?} is neither an IP address nor localhost")))?;
        let address = SocketAddr::new(ip, port);
        let listener = TcpListener::bind(address).await.map_err(|error| {
            Failure::new(format!("failed to listen on {address}: {error}; choose the local port with LOCAL:REMOTE"))
        })?;
        port = listener.local_addr()?.port();
        listeners.push(listener);
        if is_localhost {
            // The host may have no IPv6.
            listeners.extend(TcpListener::bind(SocketAddr::new(Ipv6Addr::LOCALHOST.into(), port)).await.ok());
        }
    }
    Ok(listeners)
}

/// Forwards one connection. A failure is only printed, unless the pod no longer runs.
async fn serve(
    session: &Session,
    pod_path: &str,
    accepted: std::io::Result<(TcpStream, SocketAddr)>,
    remote: u16,
) -> Result<(), Failure> {
    let forward = async {
        let (local, _) = accepted?;
        local.set_nodelay(true)?;
        println!("Handling connection for {}", local.local_addr()?.port());
        let server = TokioIo::new(upgrade(session, pod_path).await?);
        match shoal_spdy::client::forward_port(server, local, remote).await {
            // Browsers abort connections all the time.
            Err(error) if matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset) => Ok(()),
            result => result.map_err(Failure::from),
        }
    };
    let result: Result<(), Failure> = forward.await;
    let Err(failure) = result else { return Ok(()) };
    if session.find(pod_path).await.is_ok_and(|pod| !pod.as_ref().is_some_and(is_running)) {
        return Err(failure.context("lost connection to the pod"));
    }
    warnings::print(&format!("failed to forward a connection to port {remote}: {}", failure.message()));
    Ok(())
}

async fn upgrade(session: &Session, pod_path: &str) -> Result<hyper::upgrade::Upgraded, Failure> {
    let request = Request::post(format!("{pod_path}/portforward"))
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, "SPDY/3.1")
        .header("x-stream-protocol-version", "portforward.k8s.io")
        .body(kube::client::Body::empty())?;
    let sent = tokio::time::timeout(UPGRADE_TIMEOUT, session.client.send(request)).await;
    let sent = sent.map_err(|_| Failure::new("the API server does not respond"))?;
    let response = sent.map_err(|error| session.explain(error))?;
    let code = response.status();
    if code == StatusCode::SWITCHING_PROTOCOLS {
        return Ok(hyper::upgrade::on(response).await?);
    }
    let body = Limited::new(response.into_body(), MAX_STATUS_BYTES).collect().await.ok();
    let status = body.and_then(|body| json_text::read::<Value>(&body.to_bytes()).ok());
    let message = status.as_ref().map_or("the upgrade to SPDY was refused", |status| text(status, "/message"));
    Err(Failure::new(format!("server error ({code}): {message}")))
}

/// Whether a workload, or the workload of a Service, scales to zero when it is idle.
fn can_sleep(object: &Value) -> bool {
    [SLEEP_AFTER, HOLD_ANNOTATION].into_iter().any(|name| at(object, "/metadata/annotations").get(name).is_some())
}

fn is_running(pod: &Value) -> bool {
    text(pod, "/status/phase") == "Running"
}

fn is_ready(pod: &Value) -> bool {
    list(pod, "/status/conditions").iter().any(|one| text(one, "/type") == "Ready" && text(one, "/status") == "True")
}
