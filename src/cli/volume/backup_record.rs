//! Reads the cluster's index of volume backups, and updates it after a manual backup or a restore.

use std::sync::Arc;

use http::Method;
use serde_json::{Value, json};

use crate::client::{self, JSON, Session};
use crate::failure::Failure;
use shoal_actors::cluster::backups::volumes::blocking;
use shoal_actors::cluster::volume_coverage::{index_key, index_volumes};
use shoal_archive::BackupRepository;
use shoal_kube::json::{at, set, text};
use shoal_plan::storage::coverage::{BackupIndex, CONFIG_MAP, IndexedVolumes, KEY};

const CONFIG_MAPS: &str = "/api/v1/namespaces/kube-system/configmaps";
/// How often the update is repeated if another backup has changed the index.
const MAX_CONFLICTS: u32 = 10;

/// Indexes the backups in `repository`. A failure is only a warning, because the backups themselves are intact.
pub(crate) async fn update(session: &Session, repository: Arc<BackupRepository>, location: &str) {
    let recorded = async {
        let listing = blocking(move || repository.list()).await?;
        let system = session.get("/api/v1/namespaces/kube-system", JSON).await?;
        let volumes = index_volumes(&listing.backups, Some(text(&system, "/metadata/uid")));
        write(session, location, &|_| volumes.clone()).await
    };
    warn_unless_recorded(Box::pin(recorded).await);
}

/// Stops counting the backups at `location`.
pub(crate) async fn forget(session: &Session, location: &str) {
    warn_unless_recorded(
        Box::pin(write(session, location, &|index| index.without_backups(&index_key(location)))).await,
    );
}

/// Whether the cluster has saved volumes at `location`.
pub(crate) async fn knows(session: &Session, location: &str) -> Result<bool, Failure> {
    Ok(read(session).await?.repositories.contains_key(&index_key(location)))
}

fn warn_unless_recorded(result: Result<(), Failure>) {
    if let Err(failure) = result {
        eprintln!("warning: failed to record the backups for `shoal status`: {}", failure.message());
    }
}

pub(super) async fn read(session: &Session) -> Result<BackupIndex, Failure> {
    Ok(parse(&session.find(&format!("{CONFIG_MAPS}/{CONFIG_MAP}")).await?.unwrap_or_default()))
}

async fn write(
    session: &Session,
    location: &str,
    volumes: &(dyn Fn(&BackupIndex) -> IndexedVolumes + Sync),
) -> Result<(), Failure> {
    let path = format!("{CONFIG_MAPS}/{CONFIG_MAP}");
    let mut conflicts = 0;
    loop {
        let stored = session.find(&path).await?;
        let (method, target) =
            if stored.is_some() { (Method::PUT, path.as_str()) } else { (Method::POST, CONFIG_MAPS) };
        let mut object = stored
            .unwrap_or_else(|| json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": CONFIG_MAP } }));
        let index = parse(&object);
        let volumes = volumes(&index);
        let encoded = index.encode_with(&index_key(location), volumes)?;
        set(&mut object, "data", json!({ KEY: encoded }));
        match session.client.request::<Value>(client::request(method, target, JSON, Some((JSON, &object)))?).await {
            Ok(_) => return Ok(()),
            Err(kube::Error::Api(refusal)) if refusal.code == 409 && conflicts < MAX_CONFLICTS => conflicts += 1,
            Err(error) => return Err(session.explain(error)),
        }
    }
}

fn parse(config_map: &Value) -> BackupIndex {
    BackupIndex::parse(at(config_map, "/data").get(KEY).and_then(Value::as_str))
}
