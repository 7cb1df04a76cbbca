//! `exec` and `attach`: a connection's channels to the streams of one process.

mod channels;
mod streams;

use std::sync::Arc;

use http::Response;
use serde_json::{Value, json};

use super::pod::PodView;
use super::streaming::websocket::{Coding, Subprotocol};
use super::streaming::{StreamHold, Upgrade, upgrade};
use crate::request::body::Body;
use crate::request::route::RequestTarget;
use crate::server::service::{Incoming, Service};
use shoal_kube::status::{Cause, Reason, Status};
use shoal_registry::query::Query;
use shoal_runtime::ExecSpec;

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
/// Terminal sizes are small; more is not read at once.
const SIZE_BYTES: usize = 256;
/// How much output is read at a time.
const READ_BYTES: usize = 16 << 10;
/// Bound on arguments of a command.
const MAX_ARGUMENTS: usize = 4096;

/// Starts a process in a container, or finds its first one, and hands the connection over to it.
pub async fn serve(
    service: &Service,
    target: &RequestTarget,
    mut incoming: Incoming,
) -> Result<Response<Body>, Status> {
    let pod = PodView::read(service, target).await?;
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
    let hold = StreamHold::take(service, &incoming)?;
    // A command that cannot be started is told on the session's own channel: clients take a refused upgrade for a
    // server without WebSocket, and would ask again in another way.
    let gateway = Arc::clone(&service.gateway);
    let session = async move {
        if attaches { gateway.attach(&container, &spec).await } else { gateway.exec(&container, &spec).await }
    };
    hold.run(service, async move {
        match upgrade {
            Upgrade::WebSocket(handshake) => channels::serve(handshake, session, wants).await,
            Upgrade::Spdy(upgrade, protocol) => streams::serve(upgrade, protocol, session, wants).await,
        }
    });
    Ok(response)
}

/// What the client wants of the streams.
#[derive(Debug, Clone, Copy)]
struct Wants {
    stdin: bool,
    stdout: bool,
    stderr: bool,
    tty: bool,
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

/// A terminal's size as clients write it.
fn size(data: &[u8]) -> Option<(u16, u16)> {
    let asked: Value = serde_json::from_slice(data).ok()?;
    let side = |name: &str| asked.get(name).and_then(Value::as_u64).and_then(|side| u16::try_from(side).ok());
    Some((side("Width")?, side("Height")?))
}

/// How a session's end is written: as a `Status` since the fourth version, as text on failure before.
fn written(end: &Value, protocol: &str) -> Vec<u8> {
    if protocol.starts_with("v4.") || protocol.starts_with("v5.") {
        return end.to_string().into_bytes();
    }
    let failed = end.get("status").is_some_and(|status| status != "Success");
    let message = end.get("message").and_then(Value::as_str).filter(|_| failed);
    message.unwrap_or_default().as_bytes().to_owned()
}

/// The `Status` that ends a session.
fn ended(code: Option<i32>) -> Value {
    let failure = |message: String, reason: &str, cause: Value| {
        json!({
            "metadata": {}, "status": "Failure", "message": message, "reason": reason,
            "details": { "causes": [cause] },
        })
    };
    match code {
        Some(0) => json!({ "metadata": {}, "status": "Success" }),
        Some(code) => failure(
            format!("command terminated with non-zero exit code: exit status {code}"),
            "NonZeroExitCode",
            json!({ "reason": "ExitCode", "message": code.to_string() }),
        ),
        None => failure(
            "failed to get the exit code of the command".into(),
            "InternalError",
            json!({ "message": "the session was lost" }),
        ),
    }
}
