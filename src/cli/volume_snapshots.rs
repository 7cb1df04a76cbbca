//! `shoal volume enable-snapshots`: installs the CRDs of the VolumeSnapshot API, and roles for its users.
//!
//! A new cluster has no CRDs, so it spends no memory on them and a CSI driver's installer finds none in its way.

use std::time::Duration;

use http::Method;
use serde_json::Value;

use super::client::{JSON, Session};
use super::failure::Failure;
use shoal_kube::json::text;
use shoal_plan::storage::local::CLASS;
use shoal_plan::storage::volume_snapshot::GROUP;

const OBJECTS: &str = include_str!("volume_snapshots.yaml");
/// The interval and the number of polls for the default class.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_POLLS: usize = 300;

/// Creates the objects that are missing, and waits for the default class. Existing CRDs, such as upstream's, are not changed.
pub async fn enable(session: &Session) -> Result<(), Failure> {
    let objects: Vec<Value> = serde_saphyr::from_str(OBJECTS).map_err(|error| Failure::new(error.to_string()))?;
    for object in &objects {
        let kind = text(object, "/kind").to_lowercase();
        let name = text(object, "/metadata/name");
        let collection = format!("/apis/{}/{kind}s", text(object, "/apiVersion"));
        if session.find(&format!("{collection}/{name}")).await?.is_some() {
            println!("{kind}/{name} exists");
        } else {
            session.write(Method::POST, &collection, JSON, object).await?;
            println!("{kind}/{name} created");
        }
    }
    for _ in 0..MAX_POLLS {
        if session.find(&format!("/apis/{GROUP}/v1/volumesnapshotclasses/{CLASS}")).await?.is_some() {
            println!("Volume snapshots are enabled, with the VolumeSnapshotClass {CLASS}.");
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(Failure::new(format!(
        "timed out waiting for the VolumeSnapshotClass {CLASS}; check that all voters run this release and that the CRDs \
         serve {GROUP}/v1"
    )))
}
