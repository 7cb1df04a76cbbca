//! The graceful shutdown of a node's API, in two phases. `docs/internals/shutdown.md` has the reasons.
//!
//! 1. [`ApiDrain::finish_requests`] waits for the requests in flight, while the API still serves new ones.
//! 2. [`ApiDrain::close`] holds back new connections, and closes each open one after its last response.

use std::io;
use std::os::fd::AsFd as _;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use socket2::{SockFilter, Socket};
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

/// The limit of the first phase. It equals the default timeout of an admission webhook.
const FINISH_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit of the second phase. A client that is held back repeats its SYN after 7 s, and then perhaps only after 15 s.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(6);
/// How long connections without a request may delay the second phase. A suspended client never acknowledges a GOAWAY.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// The time in which the TCP handshakes that have begun reach the accept queue.
const BACKLOG_DELAY: Duration = Duration::from_millis(50);

/// A classic BPF program that drops TCP segments with the SYN flag.
const DROP_SYN: [SockFilter; 4] = [
    SockFilter::new(0x30, 0, 0, 13),       // ldb [13]: the flags
    SockFilter::new(0x45, 0, 1, 0x02),     // jset SYN
    SockFilter::new(0x06, 0, 0, 0),        // ret: drop
    SockFilter::new(0x06, 0, 0, u32::MAX), // ret: accept
];

/// The work that a graceful shutdown waits for.
#[derive(Default)]
pub struct ApiDrain {
    /// Work from before the shutdown. It is closed when the shutdown begins.
    first_phase: TaskTracker,
    second_phase: TaskTracker,
    connections: TaskTracker,
    closing: CancellationToken,
    listeners: Mutex<Vec<Weak<Socket>>>,
}

impl ApiDrain {
    /// Whether the first phase has begun.
    pub fn has_begun(&self) -> bool {
        self.first_phase.is_closed()
    }

    /// Returns a new token that is cancelled when the second phase begins.
    pub fn closing(&self) -> CancellationToken {
        self.closing.child_token()
    }

    /// Counts work that ends on its own, until the token is dropped.
    pub fn track_request(&self) -> TaskTrackerToken {
        if self.has_begun() { self.second_phase.token() } else { self.first_phase.token() }
    }

    /// Counts work that may last until the second phase ends it, such as the body of a watch.
    pub fn track_stream(&self) -> TaskTrackerToken {
        self.second_phase.token()
    }

    /// Counts an open connection.
    pub fn track_connection(&self) -> TaskTrackerToken {
        self.connections.token()
    }

    /// Makes the second phase hold back the new connections of `listener`. Drop the result together with the listener.
    ///
    /// # Errors
    /// If the process has no free file descriptor.
    pub fn register_listener(&self, listener: &TcpListener) -> io::Result<Arc<Socket>> {
        let socket = Arc::new(Socket::from(listener.as_fd().try_clone_to_owned()?));
        let mut listeners = self.listeners.lock();
        listeners.retain(|known| known.strong_count() > 0);
        listeners.push(Arc::downgrade(&socket));
        if self.closing.is_cancelled() {
            hold_back_connections(&socket);
        }
        Ok(socket)
    }

    /// Runs the first phase. Returns the number of requests that have not finished in time.
    pub async fn finish_requests(&self) -> usize {
        self.first_phase.close();
        let _ = timeout(FINISH_TIMEOUT, self.first_phase.wait()).await;
        self.first_phase.len()
    }

    /// Begins the second phase.
    pub fn close(&self) {
        for tracker in [&self.first_phase, &self.second_phase, &self.connections] {
            tracker.close();
        }
        let listeners = self.listeners.lock();
        for socket in listeners.iter().filter_map(Weak::upgrade) {
            hold_back_connections(&socket);
        }
        self.closing.cancel();
    }

    /// Waits for the end of the second phase. Returns the number of requests that have not finished in time.
    pub async fn until_closed(&self) -> usize {
        let closed = async {
            sleep(BACKLOG_DELAY).await;
            loop {
                self.second_phase.wait().await;
                let _ = timeout(IDLE_TIMEOUT, self.connections.wait()).await;
                if self.second_phase.is_empty() {
                    return;
                }
            }
        };
        let _ = timeout(CLOSE_TIMEOUT, closed).await;
        self.second_phase.len()
    }
}

/// A closed listener would refuse clients, and reset those in its accept queue. A dropped SYN is retransmitted.
fn hold_back_connections(listener: &Socket) {
    if let Err(error) = listener.attach_filter(&DROP_SYN) {
        tracing::warn!(%error, "failed to hold back new API connections; the shutdown may reset them");
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn drain_waits_only_for_open_work_and_within_its_limits() {
        let cases: [(Option<fn(&ApiDrain) -> TaskTrackerToken>, u64, usize); 4] = [
            (None, 0, 0),
            (Some(ApiDrain::track_request), 10, 1),
            (Some(ApiDrain::track_stream), 6, 1),
            (Some(ApiDrain::track_connection), 2, 0),
        ];
        for (track, seconds, unfinished) in cases {
            let drain = ApiDrain::default();
            let _stuck = track.map(|track| track(&drain));
            let began = Instant::now();
            let mut count = drain.finish_requests().await;
            drain.close();
            count += drain.until_closed().await;
            assert_eq!((began.elapsed().as_secs(), count), (seconds, unfinished));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn drain_leaves_new_requests_to_the_second_phase() {
        let drain = ApiDrain::default();
        drain.finish_requests().await;
        let _request = drain.track_request();
        assert_eq!(drain.finish_requests().await, 0);
        drain.close();
        assert_eq!(drain.until_closed().await, 1);
    }
}
