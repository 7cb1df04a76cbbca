//! The Shoal cluster of an import: checks it, reads its objects, and writes through the steps of a restore.

use std::time::Duration;

use futures::{AsyncReadExt as _, StreamExt as _};
use http::Method;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use crate::actors::QUORUM;
use crate::arguments::ClientFlags;
use crate::backup::BACKUP;
use crate::backup::restore::{self, RESTORE};
use crate::client::{self, JSON, Session};
use crate::failure::Failure;
use shoal_import::objects::{ClusterObjects, of_resource};
use shoal_kube::json::text;
use shoal_kube::resource::id;
use shoal_model::well_known::{ADMIN_KUBECONFIG, SYSTEM_DATA};
use shoal_model::{ObjectKey, json_text};
use shoal_plan::cluster::restore::{MARK_NAME, MARK_NAMESPACE, is_mark, may_touch};
use shoal_plan::cluster::status::QuorumReport;
use shoal_plan::pod::start_permission::StartWait;
use shoal_registry::backup::import::check_begin;
use shoal_registry::backup::restore::{RestoreId, RestoreStarted};
use shoal_registry::backup::{Batch, Restored};
use shoal_store::backup::BackupReader;

/// Longer than the server's own timeout of 20 s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const READ_TIMEOUT: Duration = Duration::from_mins(5);
const MAX_READ_BYTES: u64 = 4 << 30;
/// A write is retried for this long, which covers a leader election or the restart of a node.
const RETRY_PERIOD: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The server decodes one batch while it syncs another.
const CONCURRENT_BATCHES: usize = 4;

pub struct ImportTarget {
    pub session: Session,
}

impl ImportTarget {
    /// Connects, and fails unless the server is a Shoal cluster that the user administers.
    pub async fn connect(flags: &ClientFlags) -> Result<Self, Failure> {
        let target = Self { session: Session::open(flags).await? };
        target.read_quorum().await?;
        Ok(target)
    }

    /// Checks that the import `name` can write. Returns whether an interrupted run of it has left its mark.
    pub async fn check_ready(&self, name: &str) -> Result<bool, Failure> {
        let refuse = |cause: &str| Failure::new(format!("cannot import into {}: {cause}", self.session.url()));
        let quorum = self.read_quorum().await?;
        if quorum.leader.is_none() {
            return Err(refuse("the cluster has no leader; see `shoal status`"));
        }
        if quorum.disk.full {
            return Err(refuse(&format!("the disk of node {} is full", quorum.me)));
        }
        if let Some(alarm) = quorum.alarms.iter().find(|alarm| *alarm == StartWait::Restore.message()) {
            return Err(refuse(alarm));
        }
        let mark = self.find_mark().await?;
        check_begin(name, quorum.feature_level.cluster, mark.as_ref()).map_err(|status| refuse(&status.message))?;
        Ok(mark.is_some())
    }

    /// Fails if both sets of objects are of one cluster. The import would stop its workloads and start none.
    pub fn check_distinct(&self, source: &ClusterObjects, target: &ClusterObjects) -> Result<(), Failure> {
        if !is_same_cluster(source, target) {
            return Ok(());
        }
        Err(Failure::new(format!(
            "the source and the target at {} are the same cluster; {}",
            self.session.url(),
            selection_advice()
        )))
    }

    /// Reads all objects, except those that change constantly and affect no plan.
    pub async fn read(&self) -> Result<ClusterObjects, Failure> {
        let download = async {
            let request = client::request(Method::GET, BACKUP, "*/*", None)?;
            let stream = self.session.client.request_stream(request).await;
            let stream = Box::pin(stream.map_err(|error| self.session.explain(error))?);
            let mut bytes = Vec::new();
            stream.take(MAX_READ_BYTES).read_to_end(&mut bytes).await?;
            Ok::<_, Failure>(bytes)
        };
        let bytes = timeout(READ_TIMEOUT, download).await.map_err(|_| self.timed_out())?;
        let bytes = bytes.map_err(|failure| failure.context("failed to read the target's objects"))?;
        let mut reader = BackupReader::open(bytes.as_slice())?;
        let mut objects = ClusterObjects::new();
        while let Some(object) = reader.next_object()? {
            let key = object.key;
            let is_volatile = is_mark(&key) || ((key.is(id::EVENTS) || key.is(id::LEASES)) && !may_touch(&key));
            if !is_volatile {
                // An undecodable object is null, so its name still counts as taken.
                objects.insert(key, json_text::read(&object.value).unwrap_or_default());
            }
        }
        Ok(objects)
    }

    /// Pauses the controllers.
    pub async fn begin(&self, name: &str) -> Result<RestoreId, Failure> {
        let started: RestoreStarted = serde_json::from_value(self.post(&format!("imports/{name}/begin"), &[]).await?)?;
        Ok(started.id)
    }

    /// Writes the stages in order. Returns the objects that the server left out, each with the reason.
    pub async fn write(&self, run: RestoreId, stages: &[Vec<Batch>]) -> Result<Vec<String>, Failure> {
        let mut left_out = Vec::new();
        for stage in stages {
            let requests = stage.iter().map(|batch| self.send(run, batch));
            let mut responses = futures::stream::iter(requests).buffered(CONCURRENT_BATCHES);
            while let Some(response) = responses.next().await {
                let response = response?;
                left_out.extend(response.left_out);
                left_out.extend(response.waiting.iter().map(|key| format!("{key}: the pod is terminating")));
            }
        }
        Ok(left_out)
    }

    /// Resumes the controllers.
    pub async fn finish(&self, RestoreId(run): RestoreId) -> Result<(), Failure> {
        let Err(failure) = self.post(&format!("{run}/finish"), &[]).await else { return Ok(()) };
        // If only the response was lost, the retry has found no mark.
        if matches!(self.find_mark().await, Ok(None)) { Ok(()) } else { Err(failure) }
    }

    /// Reads a path that may be absent.
    pub async fn find(&self, path: &str) -> Result<Option<Value>, Failure> {
        timeout(REQUEST_TIMEOUT, self.session.find(path)).await.map_err(|_| self.timed_out())?
    }

    async fn read_quorum(&self) -> Result<QuorumReport, Failure> {
        let response = self.session.client.request::<Value>(client::request(Method::GET, QUORUM, JSON, None)?);
        let problem = match timeout(REQUEST_TIMEOUT, response).await.map_err(|_| self.timed_out())? {
            Ok(report) => return Ok(serde_json::from_value(report)?),
            Err(kube::Error::Api(status)) if status.code == 404 => "is not a Shoal cluster",
            Err(kube::Error::Api(status)) if matches!(status.code, 401 | 403) => {
                "does not accept this user as a Shoal administrator"
            }
            Err(error) => return Err(self.session.explain(error)),
        };
        Err(Failure::new(format!("the target at {} {problem}; {}", self.session.url(), selection_advice())))
    }

    async fn send(&self, RestoreId(run): RestoreId, batch: &Batch) -> Result<Restored, Failure> {
        Ok(serde_json::from_value(self.post(&format!("{run}/batch"), &rmp_serde::to_vec_named(batch)?).await?)?)
    }

    /// Sends one step of a restore. Every step is safe to repeat.
    async fn post(&self, step: &str, body: &[u8]) -> Result<Value, Failure> {
        let deadline = Instant::now() + RETRY_PERIOD;
        loop {
            let request = restore::request(&format!("{RESTORE}/{step}"), body.to_vec())?;
            let (failure, is_final) = match timeout(REQUEST_TIMEOUT, self.session.client.request(request)).await {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(error)) => {
                    let is_final = matches!(&error, kube::Error::Api(status) if status.code < 429);
                    (self.session.explain(error), is_final)
                }
                Err(_) => (self.timed_out(), false),
            };
            if is_final || Instant::now() >= deadline {
                return Err(failure.context("failed to write to the target"));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn find_mark(&self) -> Result<Option<Value>, Failure> {
        self.find(&format!("/api/v1/namespaces/{MARK_NAMESPACE}/configmaps/{MARK_NAME}")).await
    }

    fn timed_out(&self) -> Failure {
        Failure::new(format!("timed out waiting for the target at {}", self.session.url()))
    }
}

/// The name in the restore mark. It is the same for every run with this source and namespace.
pub fn import_name(source: &ClusterObjects, namespace: Option<&str>) -> String {
    let anchor = source.get(&ObjectKey::new(id::NAMESPACES, "", namespace.unwrap_or("kube-system")));
    let uid = anchor.map_or("", |anchor| text(anchor, "/metadata/uid"));
    format!("{}{}", if namespace.is_some() { "namespace" } else { "cluster" }, uid.replace('-', ""))
}

/// Compares the UIDs of objects that no import copies: the Nodes, or the CA's ConfigMaps if no Node is visible.
fn is_same_cluster(source: &ClusterObjects, target: &ClusterObjects) -> bool {
    let is_shared = |(key, object): (&ObjectKey, &Value)| {
        target.get(key).is_some_and(|other| text(other, "/metadata/uid") == text(object, "/metadata/uid"))
    };
    if of_resource(source, "nodes").next().is_some() {
        return of_resource(source, "nodes").any(is_shared);
    }
    of_resource(source, "configmaps").filter(|(key, _)| &*key.name == "kube-root-ca.crt").any(is_shared)
}

fn selection_advice() -> String {
    format!("check KUBECONFIG, or select the target with --kubeconfig, such as {SYSTEM_DATA}/{ADMIN_KUBECONFIG}")
}
