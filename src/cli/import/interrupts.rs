//! The signals that cancel the steps of an import.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::Instant;

use crate::failure::Failure;

/// Signals within this time count as one, so that a double Ctrl-C does not also cancel the restart of the source.
const DEBOUNCE: Duration = Duration::from_secs(2);

pub struct Interrupts {
    interrupt: Signal,
    terminate: Signal,
    last: Option<Instant>,
}

impl Interrupts {
    pub fn listen() -> Result<Self, Failure> {
        // The handler stays installed, so the import continues if an SSH connection is lost.
        drop(signal(SignalKind::hangup())?);
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            last: None,
        })
    }

    /// Runs `step` until a signal arrives. A panic is a failure too, so that it does not leave the source stopped.
    pub async fn cancel(&mut self, step: LocalBoxFuture<'_, Result<(), Failure>>) -> Result<(), Failure> {
        tokio::select! {
            biased;
            failure = self.wait() => Err(failure),
            result = AssertUnwindSafe(step).catch_unwind() => {
                result.unwrap_or_else(|_| Err(Failure::new("the import failed with an internal error")))
            }
        }
    }

    /// Waits for a signal. Cancel-safe.
    pub async fn wait(&mut self) -> Failure {
        loop {
            tokio::select! {
                _ = self.interrupt.recv() => {}
                _ = self.terminate.recv() => {}
            }
            if self.last.is_none_or(|last| last.elapsed() >= DEBOUNCE) {
                self.last = Some(Instant::now());
                return Failure::new("the import was interrupted");
            }
        }
    }
}
