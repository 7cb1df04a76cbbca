//! The decisions about one certificate: when to order it, and how to continue after each response of the server.
//!
//! Every step is stored before the next one starts, so another node can continue an order. The one exception is a crash
//! between the creation of an order and the write of its URL. That order is never validated or finalized, and expires.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::protocol::{AcmeFailure, AcmeRequest, AcmeResponse, Action};
use super::stored::{
    CertificateState, ChallengeKind, ManagedCertificate, Order, RenewalAdvice, Validity, chain_digest, join_hosts,
};
use super::wanted::SecretUsers;
use crate::Command;
use crate::cluster::status::printable;
use crate::net::proxy_settings::AcmeChallenge;
use shoal_kube::object::Object;
use shoal_model::{Backoff, CollectTree as _, ObjectKey, Timestamp};

/// The reasons of events.
pub mod reason {
    pub const ORDER_CREATED: &str = "OrderCreated";
    pub const ORDER_FAILED: &str = "OrderFailed";
    pub const ORDER_DELAYED: &str = "OrderDelayed";
    pub const ISSUED: &str = "CertificateIssued";
    pub const HOST_SKIPPED: &str = "HostSkipped";
    pub const CHALLENGE_NOT_SERVED: &str = "ChallengeNotServed";
}

const HOUR: Duration = Duration::from_secs(3600);
/// Doubles twice for each failed order, which stays within Let's Encrypt's five failed validations per hour.
const ORDER_BACKOFF: Backoff = Backoff::new(Duration::from_secs(15), HOUR.saturating_mul(6));
const REQUEST_BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(900));
/// Limits the server's `Retry-After`. The longest rate limit of Let's Encrypt lasts a week.
const MAX_RETRY_AFTER: Duration = HOUR.saturating_mul(7 * 24);
/// An order fails if the server validates or signs for longer than this.
const PROGRESS_TIMEOUT: Duration = HOUR;
const MIN_POLL: Duration = Duration::from_millis(500);
const MAX_POLL: Duration = Duration::from_secs(60);
/// The minimum time between two certificates while the Secret keeps being deleted, for example by a GitOps tool.
const REISSUE_PAUSES: [Duration; 4] =
    [Duration::from_secs(10), Duration::from_secs(600), HOUR.saturating_mul(12), HOUR.saturating_mul(72)];
/// Let's Encrypt issues five certificates for the same hosts in this period.
const DUPLICATE_PERIOD: Duration = HOUR.saturating_mul(7 * 24);
/// The default interval of ARI requests, and its limits (RFC 9773, section 4.3).
const ARI_INTERVAL: Duration = HOUR.saturating_mul(6);
const MIN_ARI_INTERVAL: Duration = Duration::from_secs(60);
const MAX_ARI_INTERVAL: Duration = HOUR.saturating_mul(24);

/// One wanted certificate, with the versions of the objects that its writes are conditional on.
#[derive(Clone)]
pub struct CertificateJob {
    pub secret: ObjectKey,
    pub users: SecretUsers,
    /// The hosts that the certificate should have; never empty.
    pub hosts: BTreeSet<String>,
    pub directory: String,
    pub challenge: AcmeChallenge,
    /// `None` if the Secret does not exist.
    pub current: Option<(Arc<Object>, Arc<ManagedCertificate>)>,
    pub state: CertificateState,
    pub stored_state: Option<Arc<Object>>,
}

impl CertificateJob {
    /// The order to open now, if no order is open.
    pub fn due_order(&self, now: Timestamp) -> Option<Order> {
        if now < self.state.resume_at || self.reissue_at().is_some_and(|at| now < at) {
            return None;
        }
        let is_due = self.certificate().is_none_or(|current| now >= self.renew_at(current));
        let (hosts, alternates) = if now >= self.state.retry_at {
            let is_outdated = self.certificate().is_some_and(|current| current.hosts != self.hosts);
            ((is_due || is_outdated).then(|| self.hosts.clone())?, self.state.failed_orders > 0)
        } else {
            (self.remaining_hosts(is_due, now)?, false)
        };
        let kind = match (self.challenge, self.state.last_challenge) {
            (AcmeChallenge::Http01, _) => ChallengeKind::Http01,
            (AcmeChallenge::TlsAlpn01, _) => ChallengeKind::TlsAlpn01,
            (AcmeChallenge::Auto, last) if !alternates => last,
            (AcmeChallenge::Auto, ChallengeKind::Http01) => ChallengeKind::TlsAlpn01,
            (AcmeChallenge::Auto, ChallengeKind::TlsAlpn01) => ChallengeKind::Http01,
        };
        Some(Order { hosts, kind, advanced_at: now, ..Order::default() })
    }

    /// Stores the intent to order. A node that has lost the leadership fails here, before it contacts the server.
    pub fn open(&self, order: Order) -> Action {
        let last_challenge = order.kind;
        self.store(CertificateState { order: Some(order), last_challenge, ..self.state.clone() }, Vec::new())
    }

    /// The next request about the open order.
    pub fn resume(&self, order: &Order) -> AcmeRequest {
        if order.url.is_some() {
            return AcmeRequest::Fetch(order.clone());
        }
        let has_common_host = self.certificate().is_some_and(|current| !current.hosts.is_disjoint(&order.hosts));
        let has_ari = self.advice().is_some_and(|advice| advice.window.is_some());
        // The field `replaces` is optional, and may be the cause of a failure.
        let is_replacement = has_common_host && has_ari && self.state.failed_requests == 0;
        AcmeRequest::Place { hosts: order.hosts.clone(), is_replacement }
    }

    /// When to request the renewal window; `None` without a certificate of the configured server.
    pub fn renewal_check_at(&self) -> Option<Timestamp> {
        self.certificate().filter(|current| current.directory == self.directory)?;
        Some(self.advice().map_or(Timestamp(0), |advice| advice.check_at))
    }

    /// The earliest time of an order that replaces a deleted Secret; `None` if the Secret exists.
    pub fn reissue_at(&self) -> Option<Timestamp> {
        let pause = REISSUE_PAUSES.get(self.state.quick_reissues as usize).or(REISSUE_PAUSES.last())?;
        self.current.is_none().then_some(self.state.issued_at + *pause)
    }

    /// The times at which the decisions change without a change of objects.
    pub fn deadlines(&self) -> impl Iterator<Item = Timestamp> {
        let current = self.certificate().into_iter();
        let of_certificate = current.flat_map(|current| [self.renew_at(current), last_resort_at(current.validity)]);
        of_certificate
            .chain([self.state.retry_at, self.state.resume_at])
            .chain(self.renewal_check_at())
            .chain(self.reissue_at())
    }

    /// The action that follows the result of `request`.
    pub fn react(&self, request: &AcmeRequest, result: Result<AcmeResponse, AcmeFailure>, now: Timestamp) -> Action {
        let response = match (request, result) {
            (_, Ok(response)) => response,
            // Without renewal information, the certificate is renewed by the last window or by its lifetime.
            (AcmeRequest::RenewalInfo, Err(AcmeFailure { retry_after, .. })) => {
                AcmeResponse::RenewalWindow { window: None, retry_after }
            }
            // For example `alreadyReplaced`, after an order whose URL was lost.
            (AcmeRequest::Place { hosts, is_replacement: true }, Err(failure)) if failure.ends_order => {
                return Action::Call(AcmeRequest::Place { hosts: hosts.clone(), is_replacement: false });
            }
            (_, Err(failure)) => return self.fail(&failure, now),
        };
        match (response, self.state.order.clone()) {
            (AcmeResponse::RenewalWindow { window, retry_after }, _) => self.store_advice(window, retry_after, now),
            (response, Some(order)) => self.advance(order, response, now),
            (_, None) => {
                self.fail(&AcmeFailure::temporary("the server responded about an order that is not open"), now)
            }
        }
    }

    /// Stores a failure and its back-off, and reports it.
    pub fn fail(&self, failure: &AcmeFailure, now: Timestamp) -> Action {
        let message = printable(&failure.message);
        let requested = failure.retry_after.unwrap_or_default().min(MAX_RETRY_AFTER);
        let mut state = CertificateState { last_error: Some(message.clone()), ..self.state.clone() };
        let (reason, retry_at) = match state.order.take_if(|_| failure.ends_order) {
            Some(order) => {
                let mut blamed: BTreeSet<String> = failure.hosts.intersection(&order.hosts).cloned().collect_tree();
                if order.hosts == self.hosts {
                    state.retry_at = now + ORDER_BACKOFF.delay(state.failed_orders.saturating_mul(2)).max(requested);
                    state.failed_orders = state.failed_orders.saturating_add(1);
                } else if !blamed.is_empty() {
                    // Each further order has fewer hosts. Without a host to blame, none follows before `retry_at`.
                    blamed.append(&mut state.failed_hosts);
                }
                state.failed_hosts = blamed;
                state.failed_requests = 0;
                state.resume_at = now + requested;
                (reason::ORDER_FAILED, state.retry_at)
            }
            None => {
                state.resume_at = now + REQUEST_BACKOFF.delay(state.failed_requests).max(requested);
                state.failed_requests = state.failed_requests.saturating_add(1);
                (reason::ORDER_DELAYED, state.resume_at)
            }
        };
        let (name, retry_at) = (&self.secret.name, retry_at.rfc3339());
        let message = format!("Failed to get a certificate for Secret {name}: {message}. Next attempt at {retry_at}");
        self.store(state, self.users.events(true, reason, &message))
    }

    fn advance(&self, order: Order, response: AcmeResponse, now: Timestamp) -> Action {
        let store = |order: Order, events| {
            let order = Some(Order { advanced_at: now, ..order });
            self.store(CertificateState { order, failed_requests: 0, ..self.state.clone() }, events)
        };
        match response {
            AcmeResponse::Placed { url, key } => {
                let message = format!("Ordered a certificate for {} by {}", describe(&order.hosts), order.kind);
                store(Order { url: Some(url), key, ..order }, self.users.events(false, reason::ORDER_CREATED, &message))
            }
            AcmeResponse::Challenges(challenges) if challenges.iter().all(|one| order.challenges.contains(one)) => {
                Action::Call(AcmeRequest::Accept(order))
            }
            AcmeResponse::Challenges(challenges) => store(Order { challenges, ..order }, Vec::new()),
            AcmeResponse::Accepted { silent_nodes } => {
                let nodes = printable(&silent_nodes.join(", "));
                let message = format!("These nodes did not answer the {} challenge in time: {nodes}", order.kind);
                let events = self.users.events(true, reason::CHALLENGE_NOT_SERVED, &message);
                store(Order { is_accepted: true, ..order }, if silent_nodes.is_empty() { Vec::new() } else { events })
            }
            AcmeResponse::Ready => Action::Call(AcmeRequest::Finalize(order)),
            AcmeResponse::InProgress { .. } if now.since(order.advanced_at) > PROGRESS_TIMEOUT => {
                self.fail(&AcmeFailure::terminal("the ACME server did not complete the order within an hour"), now)
            }
            AcmeResponse::InProgress { retry_after } => {
                let interval = (now.since(order.advanced_at) / 4).clamp(MIN_POLL, MAX_POLL);
                Action::Wait(interval.max(retry_after.unwrap_or_default().min(PROGRESS_TIMEOUT)))
            }
            AcmeResponse::Issued { validity, .. } if validity.not_after <= now => {
                self.fail(&AcmeFailure::terminal("the issued certificate has expired; check the leader's clock"), now)
            }
            AcmeResponse::Issued { chain, validity } => self.store_certificate(order, &chain, validity, now),
            AcmeResponse::RenewalWindow { window, retry_after } => self.store_advice(window, retry_after, now),
        }
    }

    /// Writes the Secret first: after a crash between the two writes, the order yields the same certificate again.
    fn store_certificate(&self, order: Order, chain: &str, validity: Validity, now: Timestamp) -> Action {
        let Order { hosts, key, .. } = order;
        let mut state = CertificateState { order: None, failed_requests: 0, issued_at: now, ..self.state.clone() };
        let is_quick = now.since(self.state.issued_at) < DUPLICATE_PERIOD;
        state.quick_reissues =
            if is_quick { state.quick_reissues.saturating_add(self.current.is_none().into()) } else { 0 };
        if hosts == self.hosts {
            state.failed_orders = 0;
            state.retry_at = Timestamp(0);
            state.failed_hosts.clear();
            state.last_error = None;
        }
        let (name, expiry) = (&self.secret.name, validity.not_after.rfc3339());
        let message = format!("Stored a certificate for {} in Secret {name}; it expires at {expiry}", describe(&hosts));
        let digest = chain_digest(&self.secret, chain.as_bytes());
        let issued = ManagedCertificate { digest, directory: self.directory.clone(), hosts, validity };
        let mut commands = Vec::new();
        if self.certificate() != Some(&issued) {
            commands.push(issued.write(&self.secret, self.current.as_ref().map(|(secret, _)| &**secret), chain, &key));
        }
        commands.push(state.write(&self.secret, self.stored_state.as_deref()));
        commands.extend(self.users.events(false, reason::ISSUED, &message));
        Action::Write(commands)
    }

    fn store_advice(
        &self,
        window: Option<(Timestamp, Timestamp)>,
        retry_after: Option<Duration>,
        now: Timestamp,
    ) -> Action {
        let renewal = self.certificate().map(|current| RenewalAdvice {
            certificate: current.digest.clone(),
            window: window.filter(|(start, end)| start < end).or_else(|| self.advice()?.window),
            check_at: now + retry_after.unwrap_or(ARI_INTERVAL).clamp(MIN_ARI_INTERVAL, MAX_ARI_INTERVAL),
        });
        self.store(CertificateState { renewal, ..self.state.clone() }, Vec::new())
    }

    fn store(&self, state: CertificateState, events: Vec<Command>) -> Action {
        Action::Write([state.write(&self.secret, self.stored_state.as_deref())].into_iter().chain(events).collect())
    }

    /// The hosts of an order without the failed hosts, if such a certificate is better than the current one.
    fn remaining_hosts(&self, is_due: bool, now: Timestamp) -> Option<BTreeSet<String>> {
        let failed = &self.state.failed_hosts;
        let remaining = &self.hosts - failed;
        let is_better = self.certificate().is_none_or(|current| {
            // A failed validation can be temporary, so a host keeps its certificate until that is about to expire.
            let is_harmless = current.hosts.is_disjoint(failed) || now >= last_resort_at(current.validity);
            is_harmless && (is_due || !remaining.is_subset(&current.hosts))
        });
        (is_better && !failed.is_empty() && !remaining.is_empty()).then_some(remaining)
    }

    /// A point in the server's window, but no later than four fifths of the lifetime; without a window, two thirds.
    fn renew_at(&self, current: &ManagedCertificate) -> Timestamp {
        if current.directory != self.directory {
            return Timestamp(0);
        }
        let at = match self.advice().and_then(|advice| advice.window) {
            Some((start, end)) => {
                let not_after = end.min(current.validity.at_fraction(4, 5));
                // RFC 9773 asks for a random point. The digest gives the same one on every node.
                let point = current.digest.get(..2).and_then(|hex| u32::from_str_radix(hex, 16).ok()).unwrap_or(0);
                Validity { not_before: start.min(not_after), not_after }.at_fraction(point, 256)
            }
            None => current.validity.at_fraction(2, 3),
        };
        // A server that always suggests a window in the past must not cause a loop of orders.
        at.max(self.state.issued_at + (current.validity.lifetime() / 10).min(HOUR))
    }

    fn advice(&self) -> Option<&RenewalAdvice> {
        let current = self.certificate().filter(|current| current.directory == self.directory)?;
        self.state.renewal.as_ref().filter(|advice| advice.certificate == current.digest)
    }

    fn certificate(&self) -> Option<&ManagedCertificate> {
        self.current.as_ref().map(|(_, certificate)| &**certificate)
    }
}

/// From this time on, a renewal omits the hosts that fail, so that the other hosts keep a valid certificate.
fn last_resort_at(validity: Validity) -> Timestamp {
    validity.at_fraction(9, 10)
}

fn describe(hosts: &BTreeSet<String>) -> String {
    printable(&join_hosts(hosts, ", "))
}
