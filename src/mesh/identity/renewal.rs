//! Keeps the node's certificate fresh while it is in use: asks for another in time, keeps it, shows it.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use rand::RngExt as _;

use super::{Credential, Error, Identity, Lifetimes, LiveIdentity, NodeRequest, request, request_for};
use shoal_model::{Backoff, Timestamp};
use shoal_world::World;
use shoal_world::wall_timer::WallTimer;

/// How long to wait after a failure: this at first, twice as long each time, up to [`RETRY_MAX`].
const RETRY_FIRST: Duration = Duration::from_secs(5);
/// Longest wait after a failure.
const RETRY_MAX: Duration = Duration::from_mins(10);
/// Shortest time between two renewals, whatever seems due: a signer and a bundle may disagree for a while.
const PAUSE: Duration = Duration::from_secs(10);
/// Longest wait before the certificate is checked again, and saved if an earlier write failed.
const LOOK_AGAIN: Duration = Duration::from_mins(10);

/// Signs a node's request: the authority at hand, or the cluster through the mesh.
#[async_trait]
pub trait Signer: Send + Sync + 'static {
    /// The chain for the request (see [`super::Authority::sign_node`]); the reason where there is none.
    async fn sign(&self, request: NodeRequest) -> Result<String, String>;

    /// The same for a node whose certificate has ended, so that nobody in the mesh talks to it: the request is for the key that
    /// it had.
    async fn take_back(&self, request: NodeRequest) -> Result<String, String> {
        self.sign(request).await
    }
}

/// The signer of a node that votes: the authority's key, which it has itself.
pub struct OwnAuthority {
    /// With the authority.
    pub identity: Arc<Mutex<Identity>>,
    /// How long certificates live.
    pub lifetimes: Lifetimes,
    /// Clock.
    pub world: World,
}

impl OwnAuthority {
    /// Whether the key is on this node.
    pub fn is_here(&self) -> bool {
        self.identity.lock().authority().is_some()
    }
}

#[async_trait]
impl Signer for OwnAuthority {
    async fn sign(&self, request: NodeRequest) -> Result<String, String> {
        let identity = self.identity.lock();
        let authority = identity.authority().ok_or_else(|| Error::NoAuthority.to_string())?;
        let now = identity.signing_time(self.world.clock.now());
        let signed = authority.sign_voter(&request.csr_pem, identity.name(), self.lifetimes.node, now);
        signed.map_err(|error| error.to_string())
    }
}

/// What renewal works with. Clones share it.
#[derive(Clone)]
pub struct Renewal {
    /// On disk.
    pub identity: Arc<Mutex<Identity>>,
    /// At run time.
    pub live: LiveIdentity,
    /// When it is renewed.
    pub lifetimes: Lifetimes,
    /// Who signs.
    pub signer: Arc<dyn Signer>,
    /// Clock and randomness.
    pub world: World,
}

impl Renewal {
    /// Renews for ever. A failure is logged and tried again; the certificate that is there stays in use until its end.
    /// Cancel-safe.
    pub async fn run(self) -> std::convert::Infallible {
        let mut rng = self.world.entropy.fork();
        let mut changes = self.live.changes();
        let (mut jitter, mut failures) = (rng.random::<f64>(), 0);
        // A node that returns keeps its key. A regular renewal follows, because the time limit for the next return counts
        // from the last new key.
        let mut has_returned = false;
        loop {
            let now = self.world.clock.now();
            let due = self.due(now, jitter);
            let is_invalid = self.is_invalid(now);
            if due > now && !is_invalid && !has_returned {
                let timer = WallTimer::after(due.since(now).min(LOOK_AGAIN), now);
                tokio::select! {
                    biased;
                    _ = changes.changed() => {}
                    () = timer.wait(&*self.world.clock) => {}
                }
                self.identity.lock().save_node();
                continue;
            }
            match self.renew().await {
                Ok(()) if self.is_invalid(self.world.clock.now()) => {
                    tracing::warn!("the node's new certificate is not valid by this node's clock; check the clock");
                    tokio::time::sleep(backoff(failures).max(PAUSE)).await;
                    failures += 1;
                }
                Ok(()) => {
                    (jitter, failures) = (rng.random(), 0);
                    has_returned = is_invalid;
                    tokio::time::sleep(PAUSE).await;
                }
                Err(error) => {
                    tracing::warn!(error, failures, "failed to renew the node's certificate");
                    tokio::time::sleep(backoff(failures)).await;
                    failures += 1;
                }
            }
        }
    }

    /// Renews now.
    ///
    /// # Errors
    /// The reason, where the certificate that is there stays.
    pub async fn renew(&self) -> Result<(), String> {
        let name = self.live.name().to_string();
        let (key_pem, certificate_pem) = if self.is_invalid(self.world.clock.now()) {
            let key_pem = self.identity.lock().node().key_pem.clone();
            let csr_pem = request_for(&key_pem).map_err(|error| error.to_string())?;
            (key_pem, self.signer.take_back(NodeRequest { name, csr_pem }).await?)
        } else {
            let (key_pem, csr_pem) = request().map_err(|error| error.to_string())?;
            (key_pem, self.signer.sign(NodeRequest { name, csr_pem }).await?)
        };
        let credential = Credential { certificate_pem, key_pem };
        self.identity.lock().renew(credential.clone()).map_err(|error| error.to_string())?;
        self.live.renew(&credential).map_err(|error| error.to_string())
    }

    /// Whether the certificate has expired, or was issued while the clock was ahead.
    fn is_invalid(&self, now: Timestamp) -> bool {
        let certificate = self.live.certificate();
        // If the clock is behind instead, a new certificate must not fall under an earlier removal of this name.
        certificate.not_after <= now
            || (certificate.is_postdated(now) && !self.live.revocations().refuse(self.live.name(), now))
    }

    fn due(&self, now: Timestamp, jitter: f64) -> Timestamp {
        if self.identity.lock().stale(&self.lifetimes, now).is_some() {
            return now;
        }
        self.live.renewal_due(self.lifetimes.renew_fraction, now, jitter)
    }
}

fn backoff(failures: u32) -> Duration {
    Backoff::new(RETRY_FIRST, RETRY_MAX).delay(failures)
}

#[cfg(test)]
mod tests;
