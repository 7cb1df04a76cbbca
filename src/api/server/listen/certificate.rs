//! The client certificate of a connection, which can stop being valid while the connection is open.
//!
//! A certificate ends when it expires, when its user or node is revoked, or when its CA is no longer trusted. From then on
//! requests count as having no certificate, watches end, and the connection is closed. TLS terminates at the node that
//! serves the request, so this also covers connections that a worker proxies.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use tokio_util::sync::CancellationToken;

use super::route::Routes;
use crate::credentials::authn::{expiry_of, identity_of};
use crate::request::peer::{ConnectionOrigin, Peer};
use shoal_registry::identity::NODES;
use shoal_world::clock::Clock;

/// How long a user's connection stays open after its certificate has ended, so that running requests get their responses.
/// One of them may be the request that revoked the certificate.
const CLOSE_GRACE: Duration = Duration::from_secs(1);
/// The wall clock can jump, so the wait for the expiry reads it again at this interval.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// The client of one connection.
pub struct ConnectedClient {
    certificate: Option<CertificateDer<'static>>,
    with_certificate: Peer,
    without_certificate: Peer,
    has_ended: AtomicBool,
    routes: Arc<dyn Routes>,
    clock: Arc<dyn Clock>,
}

impl ConnectedClient {
    /// `certificate` has passed the TLS handshake. Cancelling `until` or `closing` ends the connection's watches.
    pub fn new(
        certificate: Option<&CertificateDer<'static>>,
        origin: ConnectionOrigin,
        until: CancellationToken,
        closing: CancellationToken,
        routes: Arc<dyn Routes>,
        clock: Arc<dyn Clock>,
    ) -> Arc<Self> {
        let certificate = certificate.filter(|certificate| !routes.is_revoked(certificate)).cloned();
        let without_certificate =
            Peer { client: Some(origin), until: Some(until), closing: Some(closing), ..Peer::default() };
        let with_certificate = Peer {
            certified: certificate.as_deref().and_then(identity_of),
            expires: certificate.as_deref().and_then(expiry_of),
            ..without_certificate.clone()
        };
        let has_ended = AtomicBool::new(false);
        Arc::new(Self { certificate, with_certificate, without_certificate, has_ended, routes, clock })
    }

    /// The sender of a request that arrives now.
    pub fn peer(&self) -> &Peer {
        if self.has_ended.load(Ordering::Relaxed) || self.time_left().is_zero() {
            &self.without_certificate
        } else {
            &self.with_certificate
        }
    }

    /// Completes when the connection must be closed because its certificate has ended; never without a certificate.
    pub async fn closed(self: Arc<Self>) {
        let (Some(certificate), Some(identity)) = (&self.certificate, &self.with_certificate.certified) else {
            return std::future::pending().await;
        };
        tokio::select! {
            biased;
            () = self.routes.refused(certificate) => {}
            () = self.expired() => {}
        }
        self.has_ended.store(true, Ordering::Relaxed);
        tracing::info!(user = &*identity.user, "closing a connection whose client certificate is no longer valid");
        if let Some(until) = &self.with_certificate.until {
            until.cancel();
        }
        if !identity.is_in(NODES) {
            tokio::time::sleep(CLOSE_GRACE).await;
        }
    }

    async fn expired(&self) {
        while !self.time_left().is_zero() {
            tokio::time::sleep(self.time_left().min(CLOCK_POLL_INTERVAL)).await;
        }
    }

    fn time_left(&self) -> Duration {
        self.with_certificate.expires.map_or(Duration::MAX, |expires| expires.since(self.clock.now()))
    }
}
