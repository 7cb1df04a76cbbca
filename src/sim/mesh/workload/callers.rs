//! Who calls: everybody everybody, with deadlines, and writes down what came of it.

use std::time::Duration;

use bytes::Bytes;
use rand::RngExt as _;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::actors::{COUNTER, Counting, Dawdling, ECHO, EchoReply, EchoRequest, Echoing, FICKLE, PIPE, SLOW, Visiting};
use super::{WorkloadContext, pause};
use crate::mesh::history::{Call, CallKind, CallOutcome, Who};
use shoal_mesh::address::{Address, CallError, Class};
use shoal_mesh::fabric::Duplex;
use shoal_mesh::router::Protocol;
use shoal_model::NodeId;
use shoal_world::entropy::Rng;

/// Most bytes that a call carries for nothing.
const BALLAST_BYTES: usize = 6_000;
/// Most bytes that go through a stream.
const STREAM_BYTES: usize = 400_000;
/// How long a stream may take in all; there is no deadline once it is open.
const STREAM_TAKES: Duration = Duration::from_secs(20);

/// Calls without end.
pub async fn call_for_ever(context: WorkloadContext, mut rng: Rng) {
    loop {
        pause(&mut rng, 5, 400).await;
        let kind = draw(&mut rng);
        let to = if kind == CallKind::Local { context.who.node.clone() } else { context.somebody(&mut rng) };
        let deadline = Duration::from_millis(rng.random_range(30..=4_000));
        let id = context.shared.next_call();
        let asked = context.clock.global();
        let call = Call { kind, from: context.who.clone(), to: to.clone(), asked, deadline, ended: None };
        context
            .shared
            .trace
            .note(format!("{} sends call {id} to {to}: {kind:?} within {deadline:?}", context.who.node));
        context.write(|history| history.calls.insert(id, call));
        let outcome = perform(&context, kind, id, &to, deadline, &mut rng).await;
        let at = context.clock.global();
        context.shared.trace.note(format!("{} gets the result of {id}: {outcome:?}", context.who.node));
        context.write(|history| {
            if let Some(call) = history.calls.get_mut(&id) {
                call.ended = Some((at, outcome));
            }
        });
    }
}

fn draw(rng: &mut Rng) -> CallKind {
    match rng.random_range(0..100) {
        0..40 => CallKind::Increment,
        40..60 => CallKind::Echo,
        60..70 => CallKind::Slow,
        70..80 => CallKind::Fickle,
        80..85 => CallKind::Local,
        85..95 => CallKind::Cast,
        _ => CallKind::Stream,
    }
}

async fn perform(
    context: &WorkloadContext,
    kind: CallKind,
    call: u64,
    to: &NodeId,
    deadline: Duration,
    rng: &mut Rng,
) -> CallOutcome {
    let small = EchoRequest { call, takes_ms: 0, ballast: Vec::new() };
    match kind {
        CallKind::Increment | CallKind::Local => ask::<Counting>(context, to, COUNTER, small, deadline).await,
        CallKind::Echo => {
            let ballast = (0..rng.random_range(0..BALLAST_BYTES)).map(|_| rng.random()).collect();
            ask::<Echoing>(context, to, ECHO, EchoRequest { ballast, ..small }, deadline).await
        }
        CallKind::Slow => {
            let takes_ms = rng.random_range(0..3_000);
            ask::<Dawdling>(context, to, SLOW, EchoRequest { takes_ms, ..small }, deadline).await
        }
        CallKind::Fickle => ask::<Visiting>(context, to, FICKLE, small, deadline).await,
        CallKind::Cast => match context.mesh.cast::<Counting>(&Address::new(to, COUNTER), small).await {
            Ok(()) => CallOutcome::Lost,
            Err(failure) => failed(failure),
        },
        CallKind::Stream => stream(context, to, call, deadline, rng.random_range(0..STREAM_BYTES)).await,
    }
}

async fn ask<P>(
    context: &WorkloadContext,
    to: &NodeId,
    actor: &str,
    request: EchoRequest,
    deadline: Duration,
) -> CallOutcome
where
    P: Protocol<Request = EchoRequest, Answer = EchoReply>,
{
    let sent = request.ballast.clone();
    match context.mesh.call::<P>(&Address::new(to, actor), request, deadline).await {
        Ok(reply) if reply.ballast != sent => CallOutcome::Answered(0, Who { node: reply.node, generation: 0 }),
        Ok(EchoReply { call, node, generation, .. }) => CallOutcome::Answered(call, Who { node, generation }),
        Err(failure) => failed(failure),
    }
}

fn failed(failure: CallError) -> CallOutcome {
    match failure {
        CallError::Unreachable(_) => CallOutcome::Unreachable,
        CallError::Timeout => CallOutcome::Timeout,
        CallError::Lost(_) => CallOutcome::Lost,
        CallError::Shed(_) => CallOutcome::Shed,
        CallError::Refused(refusal) => CallOutcome::Refused(refusal.to_string()),
    }
}

async fn stream(context: &WorkloadContext, to: &NodeId, call: u64, deadline: Duration, length: usize) -> CallOutcome {
    let header = Bytes::copy_from_slice(&call.to_le_bytes());
    match context.mesh.open(&Address::new(to, PIPE), Class::Bulk, 1, header, deadline).await {
        Err(failure) => failed(failure),
        Ok((grant, duplex)) => {
            let granted = grant.as_ref().try_into().map_or(0, u64::from_le_bytes);
            let echo = tokio::time::timeout(STREAM_TAKES, echo(duplex, length)).await;
            match echo {
                Ok(Ok(true)) => CallOutcome::Answered(granted, Who { node: to.clone(), generation: 0 }),
                Ok(Ok(false)) => CallOutcome::Answered(0, Who { node: to.clone(), generation: 0 }),
                Ok(Err(_)) | Err(_) => CallOutcome::Lost,
            }
        }
    }
}

/// Sends `length` bytes and says whether the same came back.
async fn echo(duplex: Duplex, length: usize) -> std::io::Result<bool> {
    let sent: Vec<u8> = (0..length).map(|index| (index % 251) as u8).collect();
    let Duplex { mut send, mut receive } = duplex;
    let write = async {
        send.write_all(&sent).await?;
        send.shutdown().await
    };
    let mut got = Vec::with_capacity(length);
    let read = receive.read_to_end(&mut got);
    let (wrote, read) = futures::join!(write, read);
    wrote?;
    read?;
    Ok(got == sent)
}
