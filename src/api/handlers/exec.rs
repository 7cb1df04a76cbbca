//! `exec` and `attach`: a connection's channels to the streams of one process.

mod channels;
mod session;
mod streams;

use std::sync::Arc;

use http::Response;

use self::session::Wants;
use super::pod::PodView;
use super::streaming::websocket::{Coding, Subprotocol};
use super::streaming::{Upgrade, upgrade};
use super::streams::OpenStreams;
use crate::gateway::NodeGateway;
use crate::request::body::Body;
use crate::request::incoming::Incoming;
use crate::request::route::RequestTarget;
use shoal_kube::status::{Cause, Reason, Status};
use shoal_registry::Registry;
use shoal_registry::query::Query;
use shoal_world::exec::ExecSpec;

/// Subprotocols of WebSocket. Only the fifth can close standard input; those without a version tell errors as text.
const WEB_SOCKETS: [Subprotocol; 6] = [
    Subprotocol { name: "v5.channel.k8s.io", coding: Coding::Binary },
    Subprotocol { name: "v4.channel.k8s.io", coding: Coding::Binary },
    Subprotocol { name: "v4.base64.channel.k8s.io", coding: Coding::Base64 },
    Subprotocol { name: "channel.k8s.io", coding: Coding::Binary },
    Subprotocol { name: "base64.channel.k8s.io", coding: Coding::Base64 },
    Subprotocol { name: "", coding: Coding::Binary },
];
/// Protocols of SPDY.
const SPDY: [&str; 2] = ["v4.channel.k8s.io", "v3.channel.k8s.io"];
/// Bound on arguments of a command.
const MAX_ARGUMENTS: usize = 4096;

/// Starts a process in a container, or finds its first one, and hands the connection over to it.
pub async fn serve(
    registry: &Registry,
    gateway: &Arc<dyn NodeGateway>,
    streams: &OpenStreams,
    target: &RequestTarget,
    mut incoming: Incoming,
) -> Result<Response<Body>, Status> {
    let pod = PodView::read(registry, target).await?;
    let attaches = target.subresource.is_some_and(|sub| sub.name == "attach");
    let (mut spec, mut wants) = options(&incoming.query, pod.name(), attaches)?;
    let container = pod.container(incoming.query.get("container"))?;
    check_running(&pod, if attaches { "attach to" } else { "exec into" })?;
    if attaches {
        // The terminal is the container's own, whatever the client says.
        spec.tty = pod.has_terminal(&container.container);
        wants.stderr &= !spec.tty;
    }
    let (upgrade, response) = upgrade(&mut incoming, &WEB_SOCKETS, &SPDY)?;
    let hold = if attaches || spec.tty { streams.hold(&incoming) } else { streams.hold_finite(&incoming) }?;
    // A command that cannot be started is told on the session's own channel: clients take a refused upgrade for a
    // server without WebSocket, and would ask again in another way.
    let gateway = Arc::clone(gateway);
    let session = async move {
        if attaches { gateway.attach(&container, &spec).await } else { gateway.exec(&container, &spec).await }
    };
    hold.run(async move {
        match upgrade {
            Upgrade::WebSocket(handshake) => channels::serve(handshake, session, wants).await,
            Upgrade::Spdy(upgrade, protocol) => self::streams::serve(upgrade, protocol, session, wants).await,
        }
    });
    Ok(response)
}

fn options(query: &Query, pod: &str, attaches: bool) -> Result<(ExecSpec, Wants), Status> {
    let command: Vec<String> = query.all("command").take(MAX_ARGUMENTS).map(str::to_owned).collect();
    let has = |name: &str| query.has(name) && query.flag(name);
    let (stdin, tty) = (has("stdin"), has("tty"));
    let wants = Wants { stdin, stdout: has("stdout"), stderr: has("stderr") && !tty, tty };
    let mut causes = Vec::new();
    if command.is_empty() && !attaches {
        causes.push(Cause::required("command", ""));
    }
    if !stdin && !wants.stdout && !wants.stderr {
        causes.push(Cause::required("stdin", "you must specify at least 1 of stdin, stdout, stderr"));
    }
    if !causes.is_empty() {
        let kind = if attaches { "PodAttachOptions" } else { "PodExecOptions" };
        return Err(Status::invalid("", kind, pod, causes));
    }
    Ok((ExecSpec { command, tty, stdin }, wants))
}

/// Refuses pods that have ended, or have no node yet.
pub(crate) fn check_running(pod: &PodView, what: &str) -> Result<(), Status> {
    if matches!(pod.phase(), "Succeeded" | "Failed") {
        let phase = pod.phase();
        let why = format!("cannot {what} a container in a completed pod; current phase is {phase}");
        return Err(Status::new(Reason::InternalError, why));
    }
    if pod.node().is_empty() {
        return Err(Status::bad_request(format!("pod {} does not have a host assigned", pod.name())));
    }
    Ok(())
}
