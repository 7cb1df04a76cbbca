//! A store with conditional writes and a model of an ACME server, driven by the planner one step at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use serde_json::{Value, json};

use crate::net::acme::job::CertificateJob;
use crate::net::acme::planner::{self, AcmePlan};
use crate::net::acme::protocol::{AcmeFailure, AcmeRequest, AcmeResponse, Action};
use crate::net::acme::published;
use crate::net::acme::stored::{Challenge, ChallengeKind, Order, PrivateKeyPem, Validity};
use crate::net::acme::wanted::TlsUse;
use crate::net::proxy_settings::AcmeSettings;
use crate::rights::controllers::allows;
use crate::{Command, Snapshot};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Revision, Timestamp};

pub const START: Timestamp = Timestamp(1_795_132_800_000_000);
pub const DAY: Duration = Duration::from_secs(24 * 3600);
pub const LIFETIME: Duration = DAY.saturating_mul(90);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Pending,
    Ready,
    Issued(Timestamp),
    Invalid,
}

pub struct ServerOrder {
    pub hosts: BTreeSet<String>,
    pub placed_at: Timestamp,
    pub stage: Stage,
    pub is_replacement: bool,
    /// Whether the client has used the URL.
    pub is_used: bool,
}

/// The server. Its certificates are the text `ORDER HOSTS`, and the key of an order is `key ORDER`.
#[derive(Default)]
pub struct Server {
    pub orders: Vec<ServerOrder>,
    pub unreachable_hosts: BTreeSet<String>,
    pub blocked_kind: Option<ChallengeKind>,
    /// The result of every request, if set.
    pub outage: Option<AcmeFailure>,
    pub never_signs: bool,
    pub window: Option<(Timestamp, Timestamp)>,
    pub requests: usize,
}

pub struct World {
    pub snapshot: Snapshot,
    pub settings: AcmeSettings,
    pub uses: Vec<TlsUse>,
    pub now: Timestamp,
    pub server: Server,
    /// `REASON: MESSAGE`.
    pub events: Vec<String>,
    /// The number of requests and writes so far.
    pub steps: usize,
    /// The steps after which the leader dies and loses all that it has not stored.
    pub crashes: BTreeSet<usize>,
    /// The step after which a user puts a certificate into `shop/web-tls`.
    pub user_write_at: Option<usize>,
}

impl Server {
    fn call(
        &mut self,
        request: &AcmeRequest,
        snapshot: &Snapshot,
        now: Timestamp,
    ) -> Result<AcmeResponse, AcmeFailure> {
        self.requests += 1;
        self.outage.clone().map_or(Ok(()), Err)?;
        let order = match request {
            AcmeRequest::RenewalInfo => {
                return Ok(AcmeResponse::RenewalWindow { window: self.window, retry_after: None });
            }
            AcmeRequest::Place { hosts, is_replacement } => {
                let (hosts, is_replacement, index) = (hosts.clone(), *is_replacement, self.orders.len());
                let stage = Stage::Pending;
                self.orders.push(ServerOrder { hosts, placed_at: now, stage, is_replacement, is_used: false });
                return Ok(AcmeResponse::Placed { url: index.to_string(), key: PrivateKeyPem(format!("key {index}")) });
            }
            AcmeRequest::Fetch(order) | AcmeRequest::Accept(order) | AcmeRequest::Finalize(order) => order,
        };
        let index: usize = order.url.as_ref().unwrap().parse().unwrap();
        let own = &mut self.orders[index];
        own.is_used = true;
        let unreachable = &own.hosts & &self.unreachable_hosts;
        let failed = if self.blocked_kind == Some(order.kind) { own.hosts.clone() } else { unreachable };
        match (request, own.stage) {
            (AcmeRequest::Accept(_), Stage::Pending) => {
                assert_served(order, snapshot);
                own.stage = if failed.is_empty() { Stage::Ready } else { Stage::Invalid };
                Ok(AcmeResponse::Accepted { silent_nodes: Vec::new() })
            }
            (AcmeRequest::Finalize(_), Stage::Ready) => {
                own.stage = if self.never_signs { Stage::Ready } else { Stage::Issued(now) };
                Ok(AcmeResponse::InProgress { retry_after: None })
            }
            (AcmeRequest::Fetch(_), Stage::Pending) => {
                let challenge = |host: &String| Challenge {
                    host: host.clone(),
                    token: format!("{index}-{host}"),
                    key_authorization: format!("{index}-{host}.thumbprint"),
                };
                Ok(AcmeResponse::Challenges(own.hosts.iter().map(challenge).collect()))
            }
            (AcmeRequest::Fetch(_), Stage::Ready) => Ok(AcmeResponse::Ready),
            (AcmeRequest::Fetch(_), Stage::Issued(at)) => {
                let validity = Validity { not_before: at.whole_seconds(), not_after: at.whole_seconds() + LIFETIME };
                let hosts: Vec<_> = own.hosts.iter().map(String::as_str).collect();
                Ok(AcmeResponse::Issued { chain: format!("{index} {}", hosts.join(" ")), validity })
            }
            (AcmeRequest::Fetch(_), Stage::Invalid) => {
                Err(AcmeFailure { hosts: failed, ..AcmeFailure::terminal("no route") })
            }
            (request, stage) => panic!("{request:?} for an order that is {stage:?}"),
        }
    }
}

fn assert_served(order: &Order, snapshot: &Snapshot) {
    let served = published::challenges(snapshot);
    assert_eq!(order.challenges.len(), order.hosts.len());
    for challenge in &order.challenges {
        let response = match order.kind {
            ChallengeKind::Http01 => &served.http[&challenge.token],
            ChallengeKind::TlsAlpn01 => &served.tls_alpn[&challenge.host],
        };
        assert_eq!(*response, challenge.key_authorization);
    }
}

impl World {
    /// An Ingress `shop/web` with these hosts for the Secret `shop/web-tls`.
    pub fn new(hosts: &[&str]) -> Self {
        let email = Some("admin@example.com".into());
        Self {
            snapshot: Snapshot::default(),
            settings: AcmeSettings { email, directory: "https://ca.test/dir".into(), ..AcmeSettings::default() },
            uses: vec![tls_use("web", hosts, &json!({}))],
            now: START,
            server: Server::default(),
            events: Vec::new(),
            steps: 0,
            crashes: BTreeSet::new(),
            user_write_at: None,
        }
    }

    pub fn plan(&self) -> AcmePlan {
        planner::plan(&self.snapshot, &self.settings, self.uses.clone(), self.now)
    }

    /// Runs the planner for `duration`. Time passes only to the deadlines that the planner names.
    pub fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        for _ in 0..20_000 {
            let plan = self.plan();
            let is_idle = plan.writes.is_empty() && plan.actions.is_empty();
            if self.now >= end || (is_idle && plan.again_at.is_none_or(|at| at >= end)) {
                self.now = self.now.max(end);
                return;
            } else if is_idle {
                self.now = plan.again_at.unwrap();
            } else if self.write(plan.writes) {
                plan.actions.into_iter().all(|(job, action)| self.turn(&job, action));
            }
        }
        panic!("the planner does not settle: {:?}", self.events.last());
    }

    pub fn data(&self, key: &ObjectKey, name: &str) -> Option<String> {
        let mut data: BTreeMap<_, _> = self.snapshot.get(key)?.typed::<Secret>().unwrap().data?;
        Some(String::from_utf8(data.remove(name)?.0).unwrap())
    }

    /// The certificate in `shop/web-tls`.
    pub fn chain(&self) -> Option<String> {
        self.data(&secret("web"), "tls.crt")
    }

    /// Replaces the certificate, and keeps the labels and annotations.
    pub fn write_as_user(&mut self) {
        self.merge(secret("web"), &json!({ "data": { "tls.crt": ByteString("user".into()) } }));
    }

    pub fn merge(&mut self, key: ObjectKey, patch: &Value) {
        let mut body = self.snapshot.get(&key).map_or_else(|| json!({}), |object| object.value().unwrap());
        json_patch::merge(&mut body, patch);
        json_patch::merge(&mut body, &json!({ "metadata": { "name": &*key.name, "namespace": &*key.namespace } }));
        let revision = Revision(self.snapshot.revision().0 + 1);
        self.snapshot.put(Arc::new(Object::new(key, revision, body.to_string().into()).unwrap()));
    }

    /// Returns false if the leader died.
    fn turn(&mut self, job: &CertificateJob, mut action: Action) -> bool {
        loop {
            action = match action {
                Action::Write(commands) => return self.write(commands),
                Action::Wait(duration) => {
                    self.now = self.now + duration;
                    return true;
                }
                Action::Call(request) => {
                    let result = self.server.call(&request, &self.snapshot, self.now);
                    if !self.survives_step() {
                        return false;
                    }
                    job.react(&request, result, self.now)
                }
            };
        }
    }

    /// Returns false after a conflict, or if the leader died.
    fn write(&mut self, commands: Vec<Command>) -> bool {
        commands.into_iter().all(|command| self.execute(command) && self.survives_step())
    }

    fn execute(&mut self, command: Command) -> bool {
        assert!(allows(planner::NAME, command.access()), "{command:?}");
        let (key, expected, body) = match command {
            Command::Create { resource, namespace, body } => {
                (ObjectKey::new(resource, &namespace, body["metadata"]["name"].as_str().unwrap()), None, body)
            }
            Command::Patch { key, body, .. } => {
                (key, Some(body["metadata"]["resourceVersion"].as_str().unwrap().to_owned()), body)
            }
            Command::Delete { key, .. } => return self.snapshot.remove(&key).is_some(),
            Command::Event { reason, message, .. } => {
                self.events.push(format!("{reason}: {message}"));
                return true;
            }
            other => panic!("{other:?}"),
        };
        let is_current = self.snapshot.get(&key).map(|object| object.revision.to_string()) == expected;
        if is_current {
            self.merge(key, &body);
        }
        is_current
    }

    fn survives_step(&mut self) -> bool {
        self.steps += 1;
        if self.user_write_at == Some(self.steps) {
            self.write_as_user();
        }
        !self.crashes.contains(&self.steps)
    }
}

pub fn secret(ingress: &str) -> ObjectKey {
    ObjectKey::new(id::SECRETS, "shop", &format!("{ingress}-tls"))
}

pub fn tls_use(name: &str, hosts: &[&str], annotations: &Value) -> TlsUse {
    let body = json!({ "metadata": { "name": name, "namespace": "shop", "annotations": annotations } });
    let ingress = Object::new(ObjectKey::new(id::INGRESSES, "shop", name), Revision(1), body.to_string().into());
    (Arc::new(ingress.unwrap()), secret(name), hosts.iter().map(ToString::to_string).collect())
}
