//! Accounting for requests that outlive their response headers: watches, logs and upgraded connections.

use std::sync::Arc;

use futures::{Stream, StreamExt as _};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::filters::user_shares::{UserShare, UserShares};
use crate::metrics::{GaugeGuard, Metrics};
use crate::request::drain::ApiDrain;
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
    /// The graceful shutdown.
    pub drain: Arc<ApiDrain>,
    /// The tasks that serve upgraded connections.
    pub sessions: TaskTracker,
}

impl OpenStreams {
    /// Reserves one stream. Call it before any work for the stream starts. A graceful shutdown ends the stream.
    ///
    /// # Errors
    /// 429 if the user has too many streams.
    pub fn hold(&self, incoming: &Incoming) -> Result<StreamHold, Status> {
        Ok(StreamHold {
            share: self.shares.take(&incoming.caller.identity, 1)?,
            gauge: self.metrics.hold_stream(),
            stop: self.stop_token(incoming),
            closing: incoming.peer.closing.as_ref().map_or_default(CancellationToken::child_token),
            request: None,
            sessions: self.sessions.clone(),
            audit: incoming.audit.clone(),
            stop_guard: incoming.peer.until_guard.clone(),
        })
    }

    /// Like [`Self::hold`], for a stream that usually ends on its own. A graceful shutdown waits for it during one phase.
    pub fn hold_finite(&self, incoming: &Incoming) -> Result<StreamHold, Status> {
        let request = Some(self.drain.track_request());
        let closing = if self.drain.has_begun() { CancellationToken::new() } else { self.drain.closing() };
        Ok(StreamHold { closing, request, ..self.hold(incoming)? })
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
    /// Cancelled when a graceful shutdown ends the stream.
    pub closing: CancellationToken,
    request: Option<TaskTrackerToken>,
    sessions: TaskTracker,
    /// Keeps the audit record open during a session.
    audit: AuditRecord,
    /// See `Peer::until_guard`.
    stop_guard: Option<Arc<DropGuard>>,
}

impl StreamHold {
    /// Runs `work` in the background until it ends or the stream is stopped.
    pub fn run(self, work: impl Future<Output = ()> + Send + 'static) {
        let Self { share, gauge, stop, closing, request, sessions, audit, stop_guard } = self;
        sessions.spawn(async move {
            let _held = (share, gauge, request, audit, stop_guard);
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = closing.cancelled() => {}
                () = work => {}
            }
        });
    }

    /// Keeps the reservation as long as `body` exists, and ends `body` when the stream is stopped.
    pub fn attach<S: Stream>(self, body: S) -> impl Stream<Item = S::Item> + use<S> {
        let held = (self.share, self.gauge, self.request);
        let body = body.map(move |chunk| {
            let _held = &held;
            chunk
        });
        body.take_until(self.stop.cancelled_owned()).take_until(self.closing.cancelled_owned())
    }
}
