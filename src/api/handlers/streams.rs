//! Accounting for requests that outlive their response headers: watches, logs and upgraded connections.

use std::sync::Arc;

use futures::{Stream, StreamExt as _};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use crate::filters::user_shares::{UserShare, UserShares};
use crate::metrics::{GaugeGuard, Metrics};
use crate::request::incoming::Incoming;
use shoal_kube::status::Status;
use shoal_registry::audit::AuditRecord;

/// The limit on open streams, and the means to end them.
pub struct OpenStreams {
    /// Open streams by user.
    pub shares: UserShares,
    /// Has the gauge of open streams.
    pub metrics: Metrics,
    /// Cancelled when the server stops.
    pub stop: CancellationToken,
    /// The tasks that serve upgraded connections.
    pub sessions: TaskTracker,
}

impl OpenStreams {
    /// Reserves one stream. Call it before any work for the stream starts.
    ///
    /// # Errors
    /// 429 if the user has too many streams.
    pub fn hold(&self, incoming: &Incoming) -> Result<StreamHold, Status> {
        Ok(StreamHold {
            share: self.shares.take(&incoming.caller.identity, 1)?,
            gauge: self.metrics.hold_stream(),
            stop: self.stop_token(incoming),
            sessions: self.sessions.clone(),
            audit: incoming.audit.clone(),
            stop_guard: incoming.peer.until_guard.clone(),
        })
    }

    /// Returns a token that is cancelled when the client's credentials become invalid or the server stops.
    pub fn stop_token(&self, incoming: &Incoming) -> CancellationToken {
        incoming.peer.until.clone().unwrap_or_else(|| self.stop.clone())
    }
}

/// One reserved stream.
pub struct StreamHold {
    /// Counts against the user's limit until it is dropped.
    pub share: UserShare,
    /// Counts in the metrics until it is dropped.
    pub gauge: GaugeGuard,
    /// See [`OpenStreams::stop_token`].
    pub stop: CancellationToken,
    sessions: TaskTracker,
    /// Keeps the audit record open during a session.
    audit: AuditRecord,
    /// See `Peer::until_guard`.
    stop_guard: Option<Arc<DropGuard>>,
}

impl StreamHold {
    /// Runs `work` in the background until it ends or the stream is stopped.
    pub fn run(self, work: impl Future<Output = ()> + Send + 'static) {
        let Self { share, gauge, stop, sessions, audit, stop_guard } = self;
        sessions.spawn(async move {
            let _held = (share, gauge, audit, stop_guard);
            stop.run_until_cancelled(work).await;
        });
    }

    /// Keeps the reservation as long as `body` exists, and ends `body` when the stream is stopped.
    pub fn attach<S: Stream>(self, body: S) -> impl Stream<Item = S::Item> + use<S> {
        let held = (self.share, self.gauge);
        let body = body.map(move |chunk| {
            let _held = &held;
            chunk
        });
        body.take_until(self.stop.cancelled_owned())
    }
}
