//! Plans all certificates: their next actions, the published challenges, and the removal of orphaned states.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::job::{CertificateJob, reason};
use super::needed::retain_needed;
use super::protocol::{AcmeRequest, Action};
use super::published;
use super::stored::{CertificateState, ChallengeKind, ManagedCertificate, NAMESPACE, Order, hex_digest, join_hosts};
use super::wanted::{SecretUsers, TlsUse, has_other_client};
use crate::net::proxy_settings::AcmeSettings;
use crate::{Command, Snapshot, write};
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, Timestamp};
use shoal_route::table::AcmeChallenges;

/// The name of the client's role, `system:controller:acme`.
pub const NAME: &str = "acme";

/// Maximum number of hosts in all open orders. It keeps the ConfigMap of the challenges below 1 MiB.
const MAX_OPEN_HOSTS: usize = 1000;
/// Maximum number of omitted hosts that are reported for one Secret.
const MAX_REPORTED_HOSTS: usize = 8;
/// Challenges that are unpublished for longer than this are reported.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(30);

/// The result of [`plan`].
#[derive(Default)]
pub struct AcmePlan {
    /// At most one action for each certificate. They are independent of each other.
    pub actions: Vec<(CertificateJob, Action)>,
    /// The update of the published challenges, and deletions of orphaned states.
    pub writes: Vec<Command>,
    /// Events about lasting conditions. Every plan repeats them.
    pub notices: Vec<Command>,
    /// When to plan again if nothing changes.
    pub again_at: Option<Timestamp>,
}

/// Plans the certificates for `uses`. The snapshot must have all Secrets and the ConfigMap of the challenges.
pub fn plan(snapshot: &Snapshot, settings: &AcmeSettings, uses: Vec<TlsUse>, now: Timestamp) -> AcmePlan {
    let mut plan = AcmePlan::default();
    if settings.email.is_none() {
        return plan;
    }
    let jobs = jobs(snapshot, settings, uses, &mut plan.notices);
    let mut open = OpenOrders::default();
    jobs.iter().filter_map(|job| job.state.order.as_ref()).for_each(|order| open.add(order));
    plan.writes.extend(published::update(snapshot, &open.challenges));
    plan.writes.extend(delete_orphans(snapshot, &jobs));
    plan.again_at = jobs.iter().flat_map(CertificateJob::deadlines).filter(|at| *at > now).min();
    let served = published::challenges(snapshot);
    for job in jobs {
        plan.notices.extend(report_deletions(&job, now));
        let action = match &job.state.order {
            Some(_) if now < job.state.resume_at => None,
            Some(order) if published::contains(&served, order) => Some(Action::Call(job.resume(order))),
            Some(order) => {
                plan.notices.extend(report_unpublished(&job, order, now));
                None
            }
            None => match job.due_order(now).filter(|order| open.admits(order)) {
                Some(order) => {
                    open.add(&order);
                    Some(job.open(order))
                }
                None => job.renewal_check_at().filter(|at| *at <= now).map(|_| Action::Call(AcmeRequest::RenewalInfo)),
            },
        };
        plan.actions.extend(action.map(|action| (job, action)));
    }
    plan
}

/// The certificates that the client orders or renews if it is turned on.
pub fn jobs(
    snapshot: &Snapshot,
    settings: &AcmeSettings,
    mut uses: Vec<TlsUse>,
    notices: &mut Vec<Command>,
) -> Vec<CertificateJob> {
    let default = snapshot.ingress_settings().default_certificate.as_ref();
    notices.extend(retain_needed(&mut uses, default, &|key| snapshot.get(key).cloned()));
    let wanted = SecretUsers::group(uses).into_iter();
    wanted.filter_map(|(secret, users)| job(snapshot, settings, secret, users, notices)).collect()
}

/// The totals of the open orders.
#[derive(Default)]
struct OpenOrders {
    host_count: usize,
    tls_alpn_hosts: BTreeSet<String>,
    challenges: AcmeChallenges,
}

impl OpenOrders {
    fn add(&mut self, order: &Order) {
        self.host_count += order.hosts.len();
        if order.kind == ChallengeKind::TlsAlpn01 {
            self.tls_alpn_hosts.extend(order.hosts.iter().cloned());
        }
        published::add(&mut self.challenges, order);
    }

    /// A proxy can answer only one TLS-ALPN-01 challenge for a host at a time.
    fn admits(&self, order: &Order) -> bool {
        let collides = order.kind == ChallengeKind::TlsAlpn01 && !self.tls_alpn_hosts.is_disjoint(&order.hosts);
        !collides && self.host_count + order.hosts.len() <= MAX_OPEN_HOSTS
    }
}

/// `None` if the client is not responsible for `secret`, or if no host can get a certificate.
fn job(
    snapshot: &Snapshot,
    settings: &AcmeSettings,
    secret: ObjectKey,
    users: SecretUsers,
    notices: &mut Vec<Command>,
) -> Option<CertificateJob> {
    let stored_state = snapshot.get(&CertificateState::key(&secret)).cloned();
    if !users.may_order(&secret) || stored_state.as_ref().is_some_and(|state| !CertificateState::is_state(state)) {
        return None;
    }
    let current = match snapshot.get(&secret) {
        Some(object) if object.is_terminating() || has_other_client(object) => return None,
        Some(object) => Some((Arc::clone(object), ManagedCertificate::read(object)?)),
        None => None,
    };
    let (hosts, omitted) = users.orderable_hosts();
    let omitted = omitted.iter().take(MAX_REPORTED_HOSTS);
    notices.extend(omitted.flat_map(|message| users.events(true, reason::HOST_SKIPPED, message)));
    if hosts.is_empty() {
        return None;
    }
    let AcmeSettings { directory, challenge, ca_file, .. } = settings;
    let ca_file = ca_file.as_ref().map_or_default(|path| path.to_string_lossy());
    let inputs = hex_digest(format!("{directory} {challenge:?} {ca_file} {}", join_hosts(&hosts, ",")).as_bytes());
    let state = match stored_state.as_deref().and_then(CertificateState::read) {
        Some(state) if state.inputs == inputs => CertificateState::clone(&state),
        _ => CertificateState { inputs, ..CertificateState::default() },
    };
    let directory = directory.clone();
    Some(CertificateJob { secret, users, hosts, directory, challenge: *challenge, current, state, stored_state })
}

fn delete_orphans(snapshot: &Snapshot, jobs: &[CertificateJob]) -> Vec<Command> {
    let used: BTreeSet<&ObjectKey> = jobs.iter().filter_map(|job| Some(&job.stored_state.as_ref()?.key)).collect_tree();
    let states = snapshot.list(id::SECRETS, Some(NAMESPACE)).filter(|secret| CertificateState::is_state(secret));
    write::delete_all(states.filter(|state| !used.contains(&state.key)))
}

fn report_unpublished(job: &CertificateJob, order: &Order, now: Timestamp) -> Vec<Command> {
    if now.since(order.advanced_at) < PUBLISH_TIMEOUT {
        return Vec::new();
    }
    let message = "Failed to write the ConfigMap kube-system/shoal-acme-challenges; the leader's log has the cause";
    job.users.events(true, reason::CHALLENGE_NOT_SERVED, message)
}

fn report_deletions(job: &CertificateJob, now: Timestamp) -> Vec<Command> {
    let Some(at) = job.reissue_at().filter(|at| now < *at && job.state.quick_reissues > 0) else { return Vec::new() };
    let message = format!("Secret {} was deleted repeatedly. Next attempt at {}", job.secret.name, at.rfc3339());
    job.users.events(true, reason::ORDER_DELAYED, &message)
}
