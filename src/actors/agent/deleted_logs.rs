//! Retains, expires and serves the logs of deleted pods. No failure here affects a pod.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use k8s_openapi::api::core::v1::Pod;

use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_model::selector::LabelSelector;
use shoal_model::{CollectTree as _, ObjectKey, Timestamp};
use shoal_plan::pod::deleted_logs::{DeletedLogRequest, DeletedPod, MAX_LABELS};
use shoal_runtime::logs::archive::LogArchive;
use shoal_runtime::logs::{self, LogSource, ReadOptions};
use shoal_view::{Objects, Stored as _};
use shoal_world::clock::Clock;
use shoal_world::task::spawn_blocking;

const PRUNE_INTERVAL: Duration = Duration::from_mins(1);

/// Records the pod with the UID of its namespace, so that [`retain`] keeps its logs.
pub async fn register(logs: &dyn LogSource, objects: &dyn Objects, object: &Object, pod: &Pod, now: Timestamp) {
    let Some(archive) = logs.archive() else { return };
    let stored_uid = |key: &ObjectKey| objects.get(key).map(|record| record.object().uid().to_owned());
    // The namespace is read first: if the pod still exists afterwards, the namespace was not recreated.
    let namespace_uid = stored_uid(&ObjectKey::new(id::NAMESPACES, "", &object.key.namespace));
    let is_stored = stored_uid(&object.key).as_deref() == Some(object.uid());
    let Some(namespace_uid) = namespace_uid.filter(|uid| is_stored && !uid.is_empty()) else { return };
    let default_container = match pod.spec.as_ref().map(|spec| spec.containers.as_slice()) {
        Some([only]) => only.name.clone(),
        _ => String::new(),
    };
    let labels = pod.metadata.labels.iter().flatten().take(MAX_LABELS);
    let record = DeletedPod {
        namespace: object.key.namespace.to_string(),
        namespace_uid,
        name: object.key.name.to_string(),
        uid: object.uid().to_owned(),
        labels: labels.map(|(key, value)| (key.clone(), value.clone())).collect_tree(),
        default_container,
        deleted_at: now,
        ..DeletedPod::default()
    };
    if let Err(error) = blocking(move || archive.register(&record)).await {
        tracing::warn!(pod = %object.key, %error, "failed to record the pod; its logs will be deleted with it");
    }
}

/// Moves the logs of a pod whose containers are gone into the archive.
pub async fn retain(logs: &dyn LogSource, uid: &str, now: Timestamp) {
    let Some(archive) = logs.archive() else { return };
    let own_uid = uid.to_owned();
    if let Err(error) = blocking(move || archive.retain(&own_uid, now)).await {
        tracing::warn!(uid, %error, "failed to retain the logs of a deleted pod");
    }
}

/// Removes all retained logs because the disk is almost full. Returns whether there were any.
pub async fn clear(logs: &dyn LogSource, now: Timestamp) -> bool {
    let Some(archive) = logs.archive() else { return false };
    match blocking(move || archive.clear(now)).await {
        Ok(0) => return false,
        Ok(pods) => tracing::warn!(pods, "removed the logs of deleted pods because the disk is almost full"),
        Err(error) => tracing::warn!(%error, "failed to remove the logs of deleted pods"),
    }
    true
}

/// Removes expired logs for as long as the agent runs.
pub async fn prune(archive: Arc<LogArchive>, clock: Arc<dyn Clock>) {
    loop {
        let (archive, now) = (Arc::clone(&archive), clock.now());
        if let Err(error) = blocking(move || archive.prune(now)).await {
            tracing::warn!(%error, "failed to remove expired logs of deleted pods");
        }
        tokio::time::sleep(PRUNE_INTERVAL).await;
    }
}

/// Serves a [`DeletedLogRequest`] in JSON.
pub async fn serve(
    logs: &dyn LogSource,
    request: &str,
    now: Timestamp,
) -> Result<BoxStream<'static, io::Result<Bytes>>, Status> {
    let archive = logs.archive().ok_or_else(|| Status::new(Reason::NotFound, "this node retains no logs"))?;
    let request: DeletedLogRequest =
        serde_json::from_str(request).map_err(|error| Status::bad_request(format!("invalid request: {error}")))?;
    let selector =
        LabelSelector::parse(&request.label_selector).map_err(|error| Status::bad_request(error.to_string()))?;
    let failed = |error: io::Error| Status::internal(format!("failed to read the logs of deleted pods: {error}"));
    let (wanted, listed) = (request.clone(), Arc::clone(&archive));
    let pods = blocking(move || listed.list(now, &|pod| wanted.names(pod)));
    let mut pods = pods.await.map_err(failed)?;
    pods.retain(|pod| selector.matches(&pod.labels));

    let Some(read) = &request.read else {
        for pod in &mut pods {
            pod.labels.clear();
        }
        let json = serde_json::to_vec(&pods).map_err(|error| failed(error.into()))?;
        return Ok(futures::stream::iter([Ok(Bytes::from(json))]).boxed());
    };
    let expired = || Status::new(Reason::NotFound, format!("no logs of a deleted pod {:?} are retained", request.name));
    let pod = pods.first().ok_or_else(expired)?;
    let (container, attempt) = pod.select(read).map_err(Status::bad_request)?;
    let options = ReadOptions {
        follow: false,
        timestamps: read.timestamps,
        tail_lines: read.tail_lines,
        since: read.since,
        limit_bytes: read.limit_bytes,
    };
    let path = logs::container_path(&archive.directory_of(pod), container, attempt);
    logs.read(&path, &options)
        .map_err(|error| if error.kind() == io::ErrorKind::NotFound { expired() } else { failed(error) })
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    spawn_blocking(work).await.unwrap_or_else(|error| Err(io::Error::other(error)))
}
