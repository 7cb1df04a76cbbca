//! A restore of an earlier backup while controllers run.

use std::future::Future;
use std::io::Cursor;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt as _;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::driver::{AVAILABLE, OutageDriver};
use super::network::fenced_pod_isolated;
use crate::cluster::workload::REGISTERS;
use crate::home;
use crate::mesh::net::Slot;
use crate::nodes::users::{NAMESPACE, UNFENCED_SET, WEB};
use shoal_api::server::service::Service;
use shoal_kube::status::Status;
use shoal_registry::Caller;
use shoal_registry::backup::plan::RestorePlan;
use shoal_registry::backup::{Batch, restore};
use shoal_registry::identity::Identity;
use shoal_store::backup::{Head, chunks};

/// A restore brings back the workload of the backup.
const RESTORED: &str = "INV-O5 restore-returns-the-workload";
/// Pause between two batches. Controllers that ignored the restore would act on the partial state in this time.
const BATCH_PAUSE: Duration = Duration::from_millis(500);
/// Maximum duration of one step of the administrator.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// After a backup, a fenced pod moves and parts of the workload are deleted. The restore must bring those back, leave the
/// other pods running, and never run a `StatefulSet` pod twice.
pub fn under_running_controllers(driver: &mut OutageDriver<'_>) -> Result<(), String> {
    let slot = driver.follower()?;
    let violation = |error: String| format!("{RESTORED}: {error}");
    let backup = on_node(driver, slot, take_backup).map_err(violation)?;
    fenced_pod_isolated(driver)?;
    on_node(driver, slot, delete_parts).map_err(violation)?;
    driver.wait_random(5_000..10_000)?;
    let before = driver.unfenced_containers();
    on_node(driver, slot, |service| restore_backup(service, backup)).map_err(violation)?;
    // A healthy cluster runs all replicas of the Deployment and the StatefulSets.
    driver.expect_survivors(&before)?;
    driver.expect_by(driver.now(), RESTORED, "the bare pod runs again", |fleet| {
        fleet.pod_audit.containers().any(|(_, _, pod)| pod.name == "bare")
    })
}

/// Runs an administrator's step in the process of a node, and advances time until it ends.
pub(super) fn on_node<T, F>(
    driver: &mut OutageDriver<'_>,
    slot: Slot,
    step: impl FnOnce(Arc<Service>) -> F,
) -> Result<T, String>
where
    T: Send + 'static,
    F: Future<Output = Result<T, String>> + Send + 'static,
{
    let site = driver.site(slot)?;
    let (process, node) = site.process.as_ref().zip(site.node()).ok_or("the administrator's node is down")?;
    let (step, result) = (step(node.service), Arc::new(Mutex::new(None)));
    let written = Arc::clone(&result);
    process.machine.begin(async move {
        let outcome = step.await;
        *written.lock() = Some(outcome);
    });
    driver.expect_by(driver.now() + STEP_TIMEOUT, AVAILABLE, "the administrator's step ends", |_| {
        result.lock().is_some()
    })?;
    result.lock().take().ok_or("the step left no result")?
}

async fn take_backup(service: Arc<Service>) -> Result<Vec<u8>, String> {
    let store = service.registry.store();
    store.barrier().await.map_err(|error| error.to_string())?;
    let head =
        Head { cluster: "sim".into(), revision: store.revision().0, time: String::new(), release: String::new() };
    let parts: Vec<_> = chunks(store.clone(), &head).try_collect().await.map_err(|error| error.to_string())?;
    Ok(parts.concat())
}

async fn delete_parts(service: Arc<Service>) -> Result<(), String> {
    let (client, apps) = (home::client(service), format!("/apis/apps/v1/namespaces/{NAMESPACE}"));
    let responses = [
        client.delete(&format!("{apps}/deployments/{WEB}"), Value::Null).await,
        client.patch(&format!("{apps}/statefulsets/{UNFENCED_SET}"), json!({"spec": {"replicas": 1}})).await,
        client.delete(&format!("/api/v1/namespaces/{NAMESPACE}/pods/bare"), Value::Null).await,
    ];
    responses.iter().find(|response| !response.done()).map_or(Ok(()), |response| Err(format!("{response:?}")))
}

/// The steps of `shoal restore`, without its HTTP client.
async fn restore_backup(service: Arc<Service>, backup: Vec<u8>) -> Result<(), String> {
    let (registry, caller) = (&service.registry, Caller::new(Identity::admin(), 0));
    let message = |status: Status| status.message.clone();
    let id = restore::begin(registry, &caller).await.map_err(message)?.id;
    let (mut backup, mut current) = (Cursor::new(backup), Cursor::new(take_backup(Arc::clone(&service)).await?));
    let mut batches = RestorePlan::new(&mut backup, &mut current).map_err(|error| error.to_string())?.batches(backup);
    while let Some(Batch(mut writes)) = batches.next_batch().map_err(|error| error.to_string())? {
        // The simulator's registers are raw records, not API objects.
        writes.retain(|write| !write.key.is(REGISTERS));
        while !writes.is_empty() {
            let response = restore::apply(registry, &caller, id, &Batch(writes.clone())).await.map_err(message)?;
            if !response.left_out.is_empty() {
                return Err(format!("objects were left out: {:?}", response.left_out));
            }
            writes.retain(|write| response.waiting.contains(&write.key));
            tokio::time::sleep(BATCH_PAUSE).await;
        }
    }
    restore::finish(registry, &caller, id).await.map_err(message)
}
