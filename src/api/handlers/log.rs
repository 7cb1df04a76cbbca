//! `GET .../log`: a container's output as plain text.

use http::Response;

use super::deleted_logs;
use super::pod::PodView;
use super::streams::OpenStreams;
use crate::codec::answer;
use crate::gateway::{LogOptions, NodeGateway};
use crate::request::body::{self, Body};
use crate::request::incoming::Incoming;
use crate::request::route::RequestTarget;
use shoal_kube::status::{Cause, Status};
use shoal_model::Timestamp;
use shoal_registry::Registry;
use shoal_registry::query::Query;

const PLAIN: &str = "text/plain";

/// Streams a container's log.
pub async fn serve(
    registry: &Registry,
    gateway: &dyn NodeGateway,
    streams: &OpenStreams,
    target: &RequestTarget,
    incoming: Incoming,
) -> Result<Response<Body>, Status> {
    let query = &incoming.query;
    if deleted_logs::is_requested(query) {
        let options = options(target.name.as_deref().unwrap_or_default(), query, registry.world().clock.now())?;
        return deleted_logs::serve(registry, gateway, streams.hold_finite(&incoming)?, target, query, options).await;
    }
    let pod = PodView::read(registry, target).await?;
    let mut options = options(pod.name(), query, registry.world().clock.now())?;
    let container = pod.container(query.get("container"))?;
    if pod.node().is_empty() {
        return Ok(answer::typed(PLAIN, body::empty()));
    }
    options.attempt = pod.attempt(&container.container, options.previous)?;
    let hold = if options.follow { streams.hold(&incoming) } else { streams.hold_finite(&incoming) }?;
    let lines = gateway.logs(&container, &options).await?;
    Ok(answer::typed(PLAIN, body::stream(hold.attach(lines))))
}

fn options(pod: &str, query: &Query, now: Timestamp) -> Result<LogOptions, Status> {
    let mut causes = Vec::new();
    let mut positive = |name: &str, least: i64, words: &str| {
        let text = query.get(name)?;
        match text.parse::<i64>() {
            Ok(number) if number >= least => u64::try_from(number).ok(),
            Ok(number) => {
                causes.push(Cause::invalid(name, &number.into(), words));
                None
            }
            Err(_) => {
                causes.push(Cause::invalid(name, &text.into(), "must be an integer"));
                None
            }
        }
    };
    let tail_lines = positive("tailLines", 0, "must be greater than or equal to 0");
    let limit_bytes = positive("limitBytes", 1, "must be greater than 0");
    let since_seconds = positive("sinceSeconds", 1, "must be greater than 0");
    let since_time = query.get("sinceTime").map(|text| (text, Timestamp::parse(text)));
    if let Some((text, None)) = since_time {
        causes.push(Cause::invalid("sinceTime", &text.into(), "must be an RFC 3339 timestamp"));
    }
    if since_time.is_some() && since_seconds.is_some() {
        causes.push(Cause::forbidden("sinceSeconds", "at most one of `sinceTime` or `sinceSeconds` may be specified"));
    }
    if !causes.is_empty() {
        return Err(Status::invalid("", "PodLogOptions", pod, causes));
    }
    let ago = since_seconds.map(|seconds| before(now, seconds));
    Ok(LogOptions {
        follow: query.flag("follow"),
        previous: query.flag("previous"),
        attempt: None,
        timestamps: query.flag("timestamps"),
        tail_lines,
        since: since_time.and_then(|(_, time)| time).or(ago),
        limit_bytes,
    })
}

fn before(now: Timestamp, seconds: u64) -> Timestamp {
    let micros = i64::try_from(seconds).unwrap_or(i64::MAX).saturating_mul(1_000_000);
    Timestamp(now.0.saturating_sub(micros))
}
