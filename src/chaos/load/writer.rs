//! A client with ConfigMaps of its own. It makes, replaces, deletes and reads them through one node after another, always
//! at the revision that it knows; after an answer that leaves open what happened it reads before it goes on.

use std::sync::Arc;

use http::Method;
use rand::RngExt as _;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::{LABEL, LoadContext, NAMESPACE, PAUSE, path};
use crate::history::{ClientRequest, RequestKind, RequestOutcome};
use crate::node_api::{self, ApiOutcome, written};
use shoal_cli::client::JSON;
use shoal_cli::client::resources::text;
use shoal_world::entropy::Rng;

/// Requests for one thing, before a client turns to another.
const ATTEMPTS: u16 = 200;
/// Requests through a node, before a client goes to the next one for no reason.
const STAYS: u64 = 40;

/// What a client knows of a ConfigMap of its own.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Known {
    Absent,
    There { revision: u64, value: String },
    Open,
}

/// A client.
pub struct Writer {
    shared: Arc<LoadContext>,
    client: u16,
    rng: Rng,
    stopped: watch::Receiver<bool>,
    known: Vec<Known>,
    node: usize,
    sent: u64,
}

impl Writer {
    /// A client that has written nothing yet.
    pub fn new(shared: Arc<LoadContext>, client: u16, rng: Rng, stopped: watch::Receiver<bool>) -> Self {
        let known = vec![Known::Absent; usize::from(shared.load.keys)];
        Self { node: usize::from(client) % shared.doors.len().max(1), shared, client, rng, stopped, known, sent: 0 }
    }

    /// Works until it is told to stop.
    pub async fn run(mut self) {
        let mut ticks = interval(self.shared.load.every);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !*self.stopped.borrow() && !self.shared.recorder.is_full() {
            ticks.tick().await;
            let nth = self.rng.random_range(0..self.known.len());
            self.turn(nth).await;
        }
    }

    /// One thing, until it is done or refused for good.
    async fn turn(&mut self, nth: usize) {
        let mut kind = self.choose(nth);
        for attempt in 1..=ATTEMPTS {
            match self.ask(nth, kind, attempt).await {
                RequestOutcome::Done { .. } => return,
                // Nothing happened: the same once more. Else only a read can tell.
                RequestOutcome::Refused { code: 0 | 429, .. } => {}
                RequestOutcome::Refused { .. } | RequestOutcome::Unknown { .. } => kind = RequestKind::Read,
            }
            self.next_node();
            if *self.stopped.borrow() {
                return;
            }
            sleep(PAUSE).await;
        }
    }

    fn choose(&mut self, nth: usize) -> RequestKind {
        let (reads, deletes) = (self.shared.load.reads, self.shared.load.deletes);
        let mut of_a_hundred = |count: u8| self.rng.random_range(0..100) < count;
        match self.known.get(nth) {
            Some(Known::Open) | None => RequestKind::Read,
            _ if of_a_hundred(reads) => RequestKind::Read,
            Some(Known::Absent) => RequestKind::Create,
            Some(Known::There { .. }) if of_a_hundred(deletes) => RequestKind::Delete,
            Some(Known::There { .. }) => RequestKind::Update,
        }
    }

    fn next_node(&mut self) {
        self.node = (self.node + 1) % self.shared.doors.len().max(1);
    }

    async fn ask(&mut self, nth: usize, kind: RequestKind, attempt: u16) -> RequestOutcome {
        self.sent += 1;
        if self.sent.is_multiple_of(STAYS) {
            self.next_node();
        }
        let key = format!("c{}-k{nth}", self.client);
        let known = self.known.get(nth).cloned().unwrap_or(Known::Open);
        let (base, old) = match known {
            Known::There { revision, value } => (Some(revision), Some(value)),
            Known::Absent | Known::Open => (None, None),
        };
        let new = || Some(format!("c{}-{}", self.client, self.sent));
        let (value, base) = match kind {
            RequestKind::Create => (new(), None),
            RequestKind::Update => (new(), base),
            RequestKind::Delete => (old, base),
            RequestKind::Read | RequestKind::Rollout => (None, None),
        };
        let began = self.shared.recorder.now();
        let answer = self.send(kind, &key, value.as_deref(), base).await;
        let outcome = if kind == RequestKind::Read { found(&answer) } else { written(&answer) };
        self.learn(nth, kind, value.as_deref(), &outcome);
        let (client, node, ended) = (self.client, self.node, self.shared.recorder.now());
        let told = outcome.clone();
        self.shared.recorder.request(ClientRequest {
            client,
            node,
            kind,
            key,
            value,
            base,
            attempt,
            began,
            ended,
            outcome,
        });
        told
    }

    async fn send(&self, kind: RequestKind, key: &str, value: Option<&str>, base: Option<u64>) -> ApiOutcome {
        let Some(door) = self.shared.doors.get(self.node) else { return ApiOutcome::Refused(0, "no node".into()) };
        let value = value.unwrap_or_default();
        let pad = "x".repeat(usize::try_from(self.shared.load.value_bytes).unwrap_or(0));
        let object = || config_map(key, value, &pad, base);
        match kind {
            RequestKind::Create => door.ask(Method::POST, &path(None), Some((JSON, &object()))).await,
            RequestKind::Update => door.ask(Method::PUT, &path(Some(key)), Some((JSON, &object()))).await,
            RequestKind::Delete => {
                let base = base.unwrap_or_default().to_string();
                let options = json!({ "apiVersion": "v1", "kind": "DeleteOptions",
                    "preconditions": { "resourceVersion": base } });
                door.ask(Method::DELETE, &path(Some(key)), Some((JSON, &options))).await
            }
            RequestKind::Read | RequestKind::Rollout => door.ask(Method::GET, &path(Some(key)), None).await,
        }
    }

    /// What is known now.
    fn learn(&mut self, nth: usize, kind: RequestKind, sent: Option<&str>, outcome: &RequestOutcome) {
        let Some(known) = self.known.get_mut(nth) else { return };
        let there = |revision: Option<u64>, value: Option<&str>| match (revision, value) {
            (Some(revision), Some(value)) => Known::There { revision, value: value.into() },
            _ => Known::Absent,
        };
        match outcome {
            // What is called stale teaches nothing.
            RequestOutcome::Done { stale: true, .. } | RequestOutcome::Refused { code: 0 | 429, .. } => {}
            RequestOutcome::Done { .. } if kind == RequestKind::Delete => *known = Known::Absent,
            RequestOutcome::Done { revision, value, .. } if kind == RequestKind::Read => {
                *known = there(*revision, value.as_deref());
            }
            RequestOutcome::Done { revision, .. } => *known = there(*revision, sent),
            RequestOutcome::Unknown { .. } if kind == RequestKind::Read => {}
            RequestOutcome::Refused { .. } | RequestOutcome::Unknown { .. } => *known = Known::Open,
        }
    }
}

/// A ConfigMap as clients write it.
pub fn config_map(name: &str, value: &str, pad: &str, base: Option<u64>) -> Value {
    let mut metadata = json!({ "name": name, "namespace": NAMESPACE, "labels": { LABEL: "1" } });
    if let (Some(base), Some(metadata)) = (base, metadata.as_object_mut()) {
        metadata.insert("resourceVersion".into(), base.to_string().into());
    }
    json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": { "value": value, "pad": pad } })
}

/// The outcome of a read, by its answer.
fn found(answer: &ApiOutcome) -> RequestOutcome {
    match answer {
        ApiOutcome::Done { body, stale } => RequestOutcome::Done {
            revision: node_api::revision(body),
            value: Some(text(body, "/data/value")),
            stale: *stale,
        },
        ApiOutcome::StaleMiss => RequestOutcome::Done { revision: None, value: None, stale: true },
        ApiOutcome::Refused(404, _) => RequestOutcome::Done { revision: None, value: None, stale: false },
        other => written(other),
    }
}
