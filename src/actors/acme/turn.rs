//! Carries out the planner's actions for one certificate, up to the next write or wait.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::account::SharedAccount;
use super::metrics::OrderCounters;
use super::notices;
use super::session::Session;
use crate::autoscaling::host::HostTerm;
use shoal_kube::status::{Reason, Status};
use shoal_plan::Command;
use shoal_plan::net::acme::job::CertificateJob;
use shoal_plan::net::acme::planner::NAME;
use shoal_plan::net::acme::protocol::{AcmeFailure, Action};
use shoal_plan::net::proxy_settings::AcmeSettings;

/// Includes the calls of admission webhooks.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// A write is repeated while the store is unavailable, because the URL of a new order exists nowhere else.
const MAX_WRITE_ATTEMPTS: usize = 10;
const CONFLICT_PAUSE: Duration = Duration::from_secs(1);
/// The pause if a back-off cannot be stored.
const WRITE_FAILURE_PAUSE: Duration = Duration::from_secs(60);

/// What all turns share while the leader and the settings stay the same.
pub struct TurnRunner {
    term: Arc<HostTerm>,
    account: SharedAccount,
    counters: OrderCounters,
}

impl TurnRunner {
    pub fn new(term: &Arc<HostTerm>, settings: &AcmeSettings, counters: OrderCounters) -> Self {
        Self { term: Arc::clone(term), account: SharedAccount::new(Arc::clone(term), settings.clone()), counters }
    }

    /// Returns how long the certificate must pause. The cache has the turn's writes by then.
    pub async fn run(&self, job: &CertificateJob, mut action: Action) -> Duration {
        let mut session = Session::new(&self.account, &self.term.host.cache, job);
        let commands = loop {
            action = match action {
                Action::Wait(pause) => return pause,
                Action::Write(commands) => break commands,
                Action::Call(request) => {
                    let result = session.call(&request).await;
                    if let Err(AcmeFailure { message, .. }) = &result {
                        tracing::warn!(secret = %job.secret, error = message, "an ACME request failed");
                    }
                    job.react(&request, result, self.term.now())
                }
            };
        };
        match self.write_all(commands).await {
            Ok(()) => Duration::ZERO,
            Err(status) if status.reason == Reason::Conflict => CONFLICT_PAUSE,
            Err(status) => self.report_write_failure(job, &status).await,
        }
    }

    /// Executes writes that are independent of each other, and records events. Returns how long to pause.
    pub async fn run_shared(&self, writes: Vec<Command>, events: Vec<Command>) -> Duration {
        let mut pause = Duration::ZERO;
        for command in writes {
            if let Err(status) = self.write(command).await {
                if status.reason != Reason::Conflict {
                    tracing::warn!(error = status.message, "failed to publish ACME challenges or to delete old orders");
                }
                pause = if status.reason == Reason::Conflict { CONFLICT_PAUSE } else { WRITE_FAILURE_PAUSE / 6 };
            }
        }
        for event in events {
            notices::record(&self.term, event).await;
        }
        pause
    }

    /// A quota or a webhook can reject the Secret. The order stays open, so the certificate is not lost.
    async fn report_write_failure(&self, job: &CertificateJob, status: &Status) -> Duration {
        tracing::warn!(secret = %job.secret, error = status.message, "failed to write a Secret for ACME");
        let failure = AcmeFailure::temporary(format!("failed to write a Secret: {}", status.message));
        let Action::Write(commands) = job.fail(&failure, self.term.now()) else { return WRITE_FAILURE_PAUSE };
        if self.write_all(commands.clone()).await.is_ok() {
            return Duration::ZERO;
        }
        for event in commands.into_iter().filter(is_event) {
            notices::record(&self.term, event).await;
        }
        WRITE_FAILURE_PAUSE
    }

    async fn write_all(&self, commands: Vec<Command>) -> Result<(), Status> {
        let (events, writes): (Vec<_>, Vec<_>) = commands.into_iter().partition(is_event);
        for command in writes {
            self.write(command).await?;
        }
        if let Some(Command::Event { reason, .. }) = events.first() {
            self.counters.count(reason);
        }
        for event in events {
            notices::record(&self.term, event).await;
        }
        Ok(())
    }

    async fn write(&self, command: Command) -> Result<(), Status> {
        let is_unavailable = |status: &Status| matches!(status.reason, Reason::ServiceUnavailable | Reason::Timeout);
        for _ in 1..MAX_WRITE_ATTEMPTS {
            match self.write_once(command.clone()).await {
                Err(status) if is_unavailable(&status) => sleep(CONFLICT_PAUSE).await,
                result => return result,
            }
        }
        self.write_once(command).await
    }

    async fn write_once(&self, command: Command) -> Result<(), Status> {
        let is_create = matches!(command, Command::Create { .. });
        let write = async {
            match self.term.execute(NAME, command).await {
                Ok(Some(revision)) => {
                    self.term.host.cache.reached(revision).await;
                    Ok(())
                }
                // A creation or deletion since the plan makes it stale, as any other change does.
                Ok(None) if is_create => Err(Status::new(Reason::Conflict, "the object already exists")),
                Err(status) if !is_create && status.reason == Reason::NotFound => {
                    Err(Status::new(Reason::Conflict, "the object was deleted"))
                }
                other => other.map(drop),
            }
        };
        timeout(WRITE_TIMEOUT, write).await.map_err(|_| Status::new(Reason::Timeout, "the write timed out"))?
    }
}

fn is_event(command: &Command) -> bool {
    matches!(command, Command::Event { .. })
}
