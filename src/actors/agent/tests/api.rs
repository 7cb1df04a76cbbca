//! An API in memory: objects with revisions, their changes, and the few rules that a node relies on.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::agent::parts::Quorum;
use crate::agent::tokens::TokenSource;
use crate::executor::Executor;
use shoal_kube::status::Status;
use shoal_model::{ObjectKey, Revision, Scope, Timestamp};
use shoal_plan::Command;
use shoal_store::record::Decoded;
use shoal_store::watch::Batch;
use shoal_store::{Change, ChangeKind, Error, Record};
use shoal_view::{ChangeStream, Objects};

#[derive(Default)]
pub struct FakeApi {
    /// Whether nobody answers for the quorum; writes and changes pass all the same.
    pub cut_off: AtomicBool,
    /// Whether the node is the only voter.
    pub is_sole_voter: AtomicBool,
    /// How long the leader takes to respond, in milliseconds.
    pub response_delay_ms: AtomicU64,
    /// How long a write takes to reach the node's local store, in milliseconds.
    pub replication_lag_ms: AtomicU64,
    questions: AtomicUsize,
    /// How many were made; the first lives for an hour, the next until the second has passed.
    tokens: AtomicU64,
    me: Weak<Self>,
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    objects: BTreeMap<ObjectKey, Arc<Record>>,
    history: Vec<Arc<Change>>,
    written_at: BTreeMap<Revision, Instant>,
    revision: u64,
    status_writes: BTreeMap<String, usize>,
    events: Vec<String>,
}

impl FakeApi {
    pub fn new() -> Arc<Self> {
        Arc::new_cyclic(|me| Self { me: me.clone(), ..Self::default() })
    }

    pub fn value(&self, key: &ObjectKey) -> Option<Value> {
        let record = self.state.lock().objects.get(key).cloned()?;
        Some(serde_json::from_slice(&record.value).unwrap())
    }

    /// How often was asked for the quorum.
    pub fn questions(&self) -> usize {
        self.questions.load(Ordering::SeqCst)
    }

    pub fn revision(&self) -> u64 {
        self.state.lock().revision
    }

    pub fn status_writes(&self, name: &str) -> usize {
        self.state.lock().status_writes.get(name).copied().unwrap_or(0)
    }

    pub fn events(&self) -> Vec<String> {
        self.state.lock().events.clone()
    }

    pub fn put(&self, key: ObjectKey, value: Value) -> Revision {
        let mut state = self.state.lock();
        let revision = state.write(key, Some(value));
        drop(state);
        self.changed.notify_waiters();
        revision
    }

    /// What a client's graceful deletion does.
    pub fn delete(&self, key: &ObjectKey, grace: i64) {
        let mut value = self.value(key).unwrap();
        value["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        value["metadata"]["deletionGracePeriodSeconds"] = json!(grace);
        self.put(key.clone(), value);
    }

    /// The same, and nobody is told before something else changes.
    pub fn delete_unseen(&self, key: &ObjectKey) {
        let mut value = self.value(key).unwrap();
        value["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        self.state.lock().write(key.clone(), Some(value));
    }

    /// Removes an object at once.
    pub fn forget(&self, key: &ObjectKey) {
        self.state.lock().write(key.clone(), None);
        self.changed.notify_waiters();
    }

    /// When the node's local store receives the write with this revision.
    fn arrival(&self, state: &State, revision: Revision) -> Instant {
        state.written_at[&revision] + Duration::from_millis(self.replication_lag_ms.load(Ordering::SeqCst))
    }

    fn apply(&self, key: ObjectKey, revision: Option<Revision>, body: &Value) -> Result<Option<Revision>, Status> {
        let known = self.state.lock().objects.get(&key).cloned();
        let Some(known) = known else { return Err(Status::not_found("", "pods", &key.name)) };
        if revision.is_some_and(|revision| revision != known.modified) {
            return Err(Status::conflict("", "pods", &key.name, "the object has been modified"));
        }
        let mut value: Value = serde_json::from_slice(&known.value).unwrap();
        shoal_kube::managed::merge_own(&mut value, body);
        *self.state.lock().status_writes.entry(key.name.to_string()).or_default() += 1;
        Ok(Some(self.put(key, value)))
    }
}

impl State {
    fn write(&mut self, key: ObjectKey, value: Option<Value>) -> Revision {
        self.revision += 1;
        let modified = Revision(self.revision);
        self.written_at.insert(modified, Instant::now());
        let previous = self.objects.remove(&key);
        let bytes = match &value {
            Some(value) => Bytes::from(value.to_string()),
            None => previous.as_ref().map(|record| record.value.clone()).unwrap_or_default(),
        };
        let record = Arc::new(Record {
            key: key.clone(),
            created: modified,
            modified,
            value: bytes,
            splice: 0,
            decoded: Decoded::default(),
        });
        let kind = match (&value, &previous) {
            (None, _) => ChangeKind::Deleted,
            (Some(_), None) => ChangeKind::Created,
            (Some(_), Some(_)) => ChangeKind::Updated,
        };
        if value.is_some() {
            self.objects.insert(key, Arc::clone(&record));
        }
        self.history.push(Arc::new(Change { at: record.modified, kind, record, previous, cause: 0 }));
        modified
    }
}

#[async_trait]
impl Quorum for FakeApi {
    async fn answers(&self) -> bool {
        self.questions.fetch_add(1, Ordering::SeqCst);
        if self.cut_off.load(Ordering::SeqCst) {
            std::future::pending::<()>().await;
        }
        let delay = Duration::from_millis(self.response_delay_ms.load(Ordering::SeqCst));
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        true
    }

    fn is_sole_voter(&self) -> bool {
        self.is_sole_voter.load(Ordering::SeqCst)
    }
}

#[async_trait]
impl Executor for FakeApi {
    async fn execute(&self, _: &str, _: u64, command: Command) -> Result<Option<Revision>, Status> {
        match command {
            Command::Create { resource, namespace, mut body } => {
                let name = body["metadata"]["name"].as_str().unwrap().to_owned();
                body["metadata"]["uid"] = json!(format!("uid-of-{name}"));
                Ok(Some(self.put(ObjectKey::new(resource, &namespace, &name), body)))
            }
            Command::Update { .. } => Err(Status::bad_request("no test has a Node that cannot be read")),
            Command::Apply { key, revision, body, .. } => self.apply(key, revision, &body),
            Command::Patch { key, body, .. } => {
                let Some(mut value) = self.value(&key) else { return Err(Status::not_found("", "", &key.name)) };
                json_patch::merge(&mut value, &body);
                Ok(Some(self.put(key, value)))
            }
            Command::Delete { key, .. } => {
                self.forget(&key);
                Ok(None)
            }
            Command::Event { regarding, reason, message, .. } => {
                self.state.lock().events.push(format!("{} {reason}: {message}", regarding.key.name));
                Ok(None)
            }
            Command::Bind { .. } => Err(Status::bad_request("a node binds nothing")),
        }
    }
}

#[async_trait]
impl TokenSource for FakeApi {
    async fn request(&self, node: &str, (namespace, name): (&str, &str), body: Value) -> Result<Value, Status> {
        let nth = self.tokens.fetch_add(1, Ordering::SeqCst) + 1;
        let token = format!("{nth} of {namespace}/{name} for {node} and {}", body["spec"]["boundObjectRef"]["name"]);
        let ends = Timestamp::parse("2026-01-01T00:00:00Z").unwrap() + Duration::from_hours(nth);
        Ok(json!({ "status": { "token": token, "expirationTimestamp": ends.rfc3339() } }))
    }
}

impl Objects for FakeApi {
    fn get(&self, key: &ObjectKey) -> Option<Arc<Record>> {
        let state = self.state.lock();
        let is_pending = |change: &&Arc<Change>| self.arrival(&state, change.revision()) > Instant::now();
        let first_pending = state.history.iter().filter(|change| change.record.key == *key).find(is_pending);
        first_pending.map_or_else(|| state.objects.get(key).cloned(), |change| change.previous.clone())
    }

    fn revision(&self) -> Revision {
        Revision(self.state.lock().revision)
    }

    fn list(&self, scope: &Scope) -> Result<(Vec<Arc<Record>>, Revision), Error> {
        let state = self.state.lock();
        let records = state.objects.iter().filter(|(key, _)| scope.covers(key)).map(|(_, record)| Arc::clone(record));
        Ok((records.collect(), Revision(state.revision)))
    }

    fn watch(&self, _: Scope, from: Revision) -> Result<Box<dyn ChangeStream>, Error> {
        let api = self.me.upgrade().unwrap();
        Ok(Box::new(Follower { api, seen: from }))
    }
}

struct Follower {
    api: Arc<FakeApi>,
    seen: Revision,
}

#[async_trait]
impl ChangeStream for Follower {
    async fn next(&mut self) -> Result<Batch, Error> {
        loop {
            let changed = self.api.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            let (changes, pending): (Vec<_>, Vec<_>) = {
                let state = self.api.state.lock();
                let unseen = state.history.iter().filter(|change| change.revision() > self.seen).cloned();
                unseen.partition(|change| self.api.arrival(&state, change.revision()) <= Instant::now())
            };
            if let Some(last) = changes.last() {
                self.seen = last.revision();
                return Ok(Batch { revision: self.seen, changes });
            }
            match pending.first().map(|change| self.api.arrival(&self.api.state.lock(), change.revision())) {
                Some(arrival) => tokio::time::sleep_until(arrival).await,
                None => changed.await,
            }
        }
    }
}
