//! A client other than the node writes a final phase into a running pod's status.

use std::time::Duration;

use rand::RngExt as _;
use serde_json::{Value, json};

use super::driver::{AVAILABLE, OutageDriver};
use super::restore::on_node;
use crate::home;
use crate::nodes::users::{NAMESPACE, WEB};

/// A final phase from any client stops the pod's containers.
const POD_STOPS: &str = "INV-O6 final-phase-stops-the-pod";
const STOPS_WITHIN: Duration = Duration::from_secs(15);

/// The pod must keep the phase, stop, and be replaced by its Deployment.
pub fn final_phase_written(driver: &mut OutageDriver<'_>) -> Result<(), String> {
    let victim = driver.fleet.pod_audit.containers().find(|(_, _, pod)| pod.name.starts_with(WEB) && !pod.deleted);
    let (uid, name) = victim.map(|(_, id, pod)| (id.pod_uid.clone(), pod.name.clone())).ok_or("no pod is running")?;
    let phase = if driver.rng.random_bool(0.5) { "Failed" } else { "Succeeded" };
    let slot = driver.rng.random_range(driver.slots());
    let path = format!("/api/v1/namespaces/{NAMESPACE}/pods/{name}");
    driver.fleet.pod_audit.pods.entry(uid.clone()).and_modify(|pod| pod.ended_by_client = true);
    let status_path = format!("{path}/status");
    on_node(driver, slot, |service| async move {
        let response = home::client(service).patch(&status_path, json!({"status": {"phase": phase}})).await;
        response.done().then_some(()).ok_or_else(|| format!("{AVAILABLE}: {response:?}"))
    })?;
    driver.expect_by(driver.now() + STOPS_WITHIN, POD_STOPS, "the pod has stopped in its final phase", |fleet| {
        let audit = &fleet.pod_audit;
        let is_final = audit.pods.get(&uid).is_some_and(|pod| pod.final_phase.as_deref() == Some(phase));
        is_final && audit.containers().all(|(_, id, _)| id.pod_uid != uid)
    })?;
    driver.wait_random(1_000..5_000)?;
    on_node(driver, slot, |service| async move {
        let response = home::client(service).delete(&path, Value::Null).await;
        response.done().then_some(()).ok_or_else(|| format!("{AVAILABLE}: {response:?}"))
    })?;
    driver.wait_until_healthy()
}
