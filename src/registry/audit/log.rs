//! A node's audit log: applies the policy to requests and begins their records.

use std::io::Write as _;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::buffer::EventBuffer;
use super::json;
use super::record::{AuditRecord, Fields, ObjectName, Output, Requester};
use crate::identity::Identity;
use shoal_model::Timestamp;
use shoal_policy::audit::{AuditAttributes, AuditLevel, AuditPolicy, AuditSelection, AuditStage, AuditTarget, redact};
use shoal_world::World;

/// How long a stopping node waits for its sinks.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);
/// Kubernetes' limit, in bytes.
const MAX_USER_AGENT_BYTES: usize = 1024;
/// Holds the fixed fields of most requests without growing.
const FIXED_FIELDS_BYTES: usize = 640;

/// What a node records, and where.
pub struct AuditConfig {
    pub policy: AuditPolicy,
    /// Whether the policy also applies to the writes that controllers and nodes make without an API request.
    pub includes_own_writes: bool,
    /// One for each sink.
    pub buffers: Vec<Arc<EventBuffer>>,
}

/// The audit log of a node. Clones share it. It records nothing until it is started.
#[derive(Clone, Default)]
pub struct AuditLog(Arc<OnceLock<Started>>);

struct Started {
    policy: AuditPolicy,
    includes_own_writes: bool,
    output: Arc<Output>,
    /// The number of requests at each of [`AuditLevel::ALL`].
    levels: [AtomicU64; 4],
    /// The ID of the next operation that has none of its own.
    next_id: AtomicU64,
}

/// Where a request came from. The default suits an operation within the process.
#[derive(Debug, Clone, Copy, Default)]
pub struct RequestOrigin<'a> {
    /// The causal ID and the time of arrival. `None` for a new ID and the current time.
    pub arrival: Option<(u64, Timestamp)>,
    /// The `Audit-ID` that the client chose.
    pub chosen_id: Option<&'a str>,
    /// The query, not decoded.
    pub query: &'a str,
    pub user_agent: &'a str,
    /// The addresses that proxies report, then the address of the connection.
    pub source_ips: &'a [IpAddr],
}

/// A request that the policy selects.
pub struct SelectedRequest<'a> {
    log: &'a Started,
    user: Option<&'a Identity>,
    attributes: AuditAttributes<'a>,
    selection: AuditSelection,
    requester: Requester,
}

impl AuditLog {
    /// Starts recording. Later calls have no effect.
    pub fn start(&self, config: AuditConfig, world: &World) {
        let AuditConfig { policy, includes_own_writes, buffers } = config;
        let mut first_id = [0; 8];
        world.entropy.fill(&mut first_id);
        self.0.get_or_init(|| Started {
            policy,
            includes_own_writes,
            output: Arc::new(Output { buffers, clock: Arc::clone(&world.clock), events: AtomicU64::new(0) }),
            levels: Default::default(),
            next_id: AtomicU64::new(u64::from_le_bytes(first_id)),
        });
    }

    /// Whether the log was started.
    pub fn is_started(&self) -> bool {
        self.0.get().is_some()
    }

    /// Whether the policy applies to the writes of controllers and nodes.
    pub fn includes_own_writes(&self) -> bool {
        self.0.get().is_some_and(|log| log.includes_own_writes)
    }

    /// Applies the policy. `user` is `None` if authentication failed, and `target` for a non-resource request.
    pub fn select<'a>(
        &'a self,
        user: Option<&'a Identity>,
        verb: &'a str,
        path: &'a str,
        target: Option<AuditTarget<'a>>,
    ) -> Option<SelectedRequest<'a>> {
        let log = self.0.get()?;
        let groups = user.map_or_default(|user| user.groups.as_slice());
        let attributes = AuditAttributes { user: user.map(|user| &*user.user), groups, verb, path, target };
        let mut selection = log.policy.select(&attributes);
        if selection.level > AuditLevel::Metadata && redact::has_credentials(&attributes) {
            selection.level = AuditLevel::Metadata;
        }
        log.levels.get(selection.level as usize)?.fetch_add(1, Ordering::Relaxed);
        let requester =
            if user.is_none_or(Identity::is_anonymous) { Requester::Anonymous } else { Requester::Authenticated };
        (selection.level > AuditLevel::None).then_some(SelectedRequest { log, user, attributes, selection, requester })
    }

    /// Begins the record of an operation that is not an HTTP request, as if it were a request for the non-resource `path`.
    pub fn begin_operation(&self, user: &Identity, verb: &str, path: &str, source_ips: &[IpAddr]) -> AuditRecord {
        let origin = RequestOrigin { source_ips, ..RequestOrigin::default() };
        let Some(selected) = self.select(Some(user), verb, path, None) else { return AuditRecord::default() };
        let requester = if user.is_anonymous() { Requester::Unverified } else { Requester::Authenticated };
        SelectedRequest { requester, ..selected }.begin(origin)
    }

    /// The buffers of the sinks.
    pub fn buffers(&self) -> &[Arc<EventBuffer>] {
        self.0.get().map_or_default(|log| log.output.buffers.as_slice())
    }

    /// The number of events, including those that a sink dropped.
    pub fn event_count(&self) -> u64 {
        self.0.get().map_or(0, |log| log.output.events.load(Ordering::Relaxed))
    }

    /// The number of requests for which the policy chose `level`.
    pub fn request_count(&self, level: AuditLevel) -> u64 {
        self.0.get().and_then(|log| log.levels.get(level as usize)).map_or(0, |count| count.load(Ordering::Relaxed))
    }

    /// One line for each sink that has dropped events since the node started.
    pub fn drop_notices(&self) -> Vec<String> {
        let notice = |buffer: &Arc<EventBuffer>| {
            let (count, cause) = buffer.dropped();
            (count > 0).then(|| format!("{} sink: {count} dropped since the node started; last: {cause}", buffer.sink))
        };
        self.buffers().iter().filter_map(notice).collect()
    }

    /// Hands the buffered events to the sinks, and waits for them for a limited time.
    pub async fn close(&self) {
        if !self.is_started() {
            return;
        }
        let drained = futures::future::join_all(self.buffers().iter().map(|buffer| buffer.close()));
        if tokio::time::timeout(FLUSH_TIMEOUT, drained).await.is_err() {
            tracing::warn!("timed out flushing the audit log; the last events are lost");
        }
    }
}

impl SelectedRequest<'_> {
    /// Creates the record, and writes the `RequestReceived` event.
    pub fn begin(&self, origin: RequestOrigin<'_>) -> AuditRecord {
        let record = self.record(origin);
        record.write_stage(AuditStage::RequestReceived);
        record
    }

    /// Creates the record of a request that was rejected before its sender was known. It has only one event.
    pub fn record(&self, origin: RequestOrigin<'_>) -> AuditRecord {
        let Self { log, attributes, selection, .. } = *self;
        let (id, received) =
            origin.arrival.unwrap_or_else(|| (log.next_id.fetch_add(1, Ordering::Relaxed), log.output.clock.now()));
        let fields = Fields {
            fixed: self.encode_fixed_fields(id, origin),
            object: attributes.target.map(|target| ObjectName { name: target.name.to_owned(), ..Default::default() }),
            has_credentials: redact::has_credentials(&attributes),
            requester: self.requester,
            ..Fields::default()
        };
        AuditRecord::new(Arc::clone(&log.output), selection, received, fields)
    }

    fn encode_fixed_fields(&self, id: u64, origin: RequestOrigin<'_>) -> Vec<u8> {
        let mut fixed = Vec::with_capacity(FIXED_FIELDS_BYTES);
        let out = &mut fixed;
        json::key(out, "auditID");
        match origin.chosen_id {
            Some(chosen) => json::string(out, chosen),
            None => drop(write!(out, "\"{id:016x}\"")),
        }
        json::field(out, "requestURI", &redact::request_uri(self.attributes.path, origin.query));
        json::field(out, "verb", self.attributes.verb);
        json::key(out, "user");
        match self.user {
            Some(user) => json::user(out, user),
            None => json::raw(out, "{}"),
        }
        if !origin.source_ips.is_empty() {
            json::raw(out, r#","sourceIPs":["#);
            for address in origin.source_ips {
                json::separate(out);
                let _ = write!(out, "\"{}\"", address.to_canonical());
            }
            out.push(b']');
        }
        json::limited_field(out, "userAgent", origin.user_agent, MAX_USER_AGENT_BYTES);
        if let Some(target) = &self.attributes.target {
            json::raw(out, r#","objectRef":{"#);
            json::field(out, "resource", target.resource);
            json::field(out, "subresource", target.subresource);
            json::field(out, "apiGroup", target.group);
            json::field(out, "apiVersion", target.version);
            json::field(out, "namespace", target.namespace);
        }
        fixed
    }
}
