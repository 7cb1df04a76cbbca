//! `shoal restore`: pauses the controllers, sends the batches of a [`RestorePlan`], and resumes the controllers.

use std::io::{Cursor, Seek as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use http::{Method, Request, header};
use nix::unistd::{AccessFlags, access};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::Instant;

use super::access::{ApiHosts, is_repository};
use super::images::ImageRestore;
use super::progress::{PhaseProgress, counted};
use super::report::RestoreReport;
use super::survey::find_in_trash;
use super::versions::ChosenBackup;
use super::volumes::{VolumeRestore, map_nodes};
use super::{about, automatic, beside, fetch, keys_to_read};
use crate::actors::QUORUM;
use crate::arguments::backup::RestoreFlags;
use crate::client::{self, JSON, Session, escape};
use crate::config::require_encryption;
use crate::failure::Failure;
use crate::volume::backup_record;
use shoal_actors::cluster::backups::volumes::VolumeInventory;
use shoal_kube::resource::id;
use shoal_plan::cluster::restore::mapping::{NodeMapping, has_data};
use shoal_plan::cluster::restore::namespace::ReallocatedService;
use shoal_plan::cluster::restore::scope::RestoreScope;
use shoal_plan::cluster::restore::{MARK_NAME, MARK_NAMESPACE};
use shoal_plan::cluster::settings::{self, StoredSettings};
use shoal_registry::backup::plan::RestorePlan;
use shoal_registry::backup::restore::{RestoreId, RestoreStarted};
use shoal_registry::backup::{Batch, RestoreWrite, Restored};
use shoal_store::backup::encryption::{BackupBytes, BackupKeys};
use shoal_store::backup::{BackupReader, Head, verify};
use shoal_store::level;

pub const RESTORE: &str = "/shoal/v1/restore";
/// Maximum time that a batch waits for the pods that it replaces to terminate.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_mins(1);
const REPLACEMENT_POLL_INTERVAL: Duration = Duration::from_millis(500);
const FOREIGN_NOTE: &str =
    "note: the backup is from another cluster; certificates and tokens that it issued are not valid here";

/// Runs `shoal restore`.
pub fn restore(flags: &RestoreFlags) -> Result<ExitCode, Failure> {
    let Some(path) = &flags.file else { return client::run(abandon(flags)) };
    // Only the flag limits a restore; the kubeconfig's namespace does not.
    let namespace = flags.client.namespace.as_deref();
    if namespace == Some("") {
        return Err(Failure::usage("--namespace is empty; name a namespace, or omit the flag to restore all"));
    }
    let (mut backup, chosen) = open(flags, path)?;
    let (head, objects) = verify(&mut backup).map_err(about(path))?;
    if objects == 0 {
        let message = "the backup holds no objects, so restoring it would delete everything; use a later backup";
        return Err(Failure::new(message).context(&path.display().to_string()));
    }
    if flags.output.is_none() {
        println!("{objects} objects as of revision {}, made {}", head.revision, head.time);
    }
    client::run(async {
        let session = Session::open(&flags.client).await?;
        let scratch = scratch_path(path, chosen.is_some());
        // This also proves that the scratch file can be written before any controller is paused.
        let (current_head, mut current) = fetch_current(&session, &scratch).await?;
        let is_foreign = current_head.cluster != head.cluster;
        if is_foreign {
            eprintln!("{FOREIGN_NOTE}");
        }
        let hosts = ApiHosts::new(&session);
        let repository = chosen.as_ref().map(|chosen| chosen.repository.clone());
        let mut images = ImageRestore::new(&hosts, chosen.as_ref());
        let mut volumes = chosen.map(|chosen| VolumeRestore::new(&hosts, chosen));
        let (mapping, notes) =
            place_volumes(flags, &hosts, volumes.as_mut(), &mut images, &mut backup, &mut current).await?;
        if is_foreign && make_plan(namespace, &mut backup, &mut current, &mapping)?.has_holds {
            check_holds_apply(&session).await?;
        }
        // The plan for a namespace may be rejected, and that must happen before anything is paused.
        if flags.dry_run || flags.confirmation.is_needed() || namespace.is_some() {
            let preview = RestoreReport::of(&make_plan(namespace, &mut backup, &mut current, &mapping)?);
            let preview = preview.with_volumes(volumes.as_ref().map_or_default(VolumeRestore::outcomes), &notes);
            if flags.dry_run {
                return preview.print(flags, &head);
            }
            preview.confirm(flags, session.url(), &head)?;
        }
        drop(current);
        keep_encryption(&session, flags, &mut backup).await?;
        // The data may take hours, so it is transferred before the controllers are paused.
        let outcomes = match volumes {
            Some(volumes) => volumes.run(flags).await?,
            None => Vec::new(),
        };
        images.transfer().await?;
        eprintln!("{}", automatic::save_before_restore(&session, namespace).await);
        let mut run = RestoreRun::begin(&session, namespace).await?;
        let report = run.apply(backup, &scratch, &mapping, images).await.inspect_err(|_| run.report_interruption())?;
        if let Some(repository) = repository {
            backup_record::update(&session, repository, &path.to_string_lossy()).await;
        }
        report.with_volumes(outcomes, &notes).print(flags, &head)
    })
}

/// Older nodes would mount a shared volume that is on hold.
async fn check_holds_apply(session: &Session) -> Result<(), Failure> {
    let quorum = session.find(QUORUM).await?.unwrap_or_default();
    if quorum.pointer("/featureLevel/cluster").and_then(Value::as_u64) >= Some(level::CLOSED_DEFAULTS.into()) {
        return Ok(());
    }
    Err(Failure::new(
        "nothing was restored, because this cluster would write to the shared volumes of the backup's cluster; upgrade \
         it and run `shoal upgrade --finalize`, or pass --take-over-shared-volumes if the other cluster is gone",
    ))
}

/// Makes sure that the workloads of an encrypted cluster do not start in plain text.
async fn keep_encryption(
    session: &Session,
    flags: &RestoreFlags,
    backup: &mut Box<dyn BackupBytes>,
) -> Result<(), Failure> {
    if flags.accept_plain_text || !is_of_encrypted_cluster(backup)? {
        return Ok(());
    }
    // The restore of a namespace changes no cluster setting.
    require_encryption(session, flags.client.namespace.is_none()).await.map_err(|failure| {
        Failure::new(format!(
            "nothing was restored, because the backup's cluster had network.encryption on: {}\n\
             To run its workloads without encryption, pass --accept-plain-text",
            failure.message()
        ))
    })
}

fn is_of_encrypted_cluster(backup: &mut Box<dyn BackupBytes>) -> Result<bool, Failure> {
    backup.rewind()?;
    let mut reader = BackupReader::open(backup)?;
    while let Some(object) = reader.next_object()? {
        if settings::is_config_map(&object.key) {
            let config_map: Value = shoal_model::json_text::read(&object.value)?;
            return Ok(settings::is_encrypted(&StoredSettings::read(&config_map).values));
        }
    }
    Ok(false)
}

/// The objects of a backup file or of a backup in a repository.
fn open(flags: &RestoreFlags, path: &Path) -> Result<(Box<dyn BackupBytes>, Option<ChosenBackup>), Failure> {
    if is_repository(path) {
        let (chosen, objects) = ChosenBackup::open(flags, path)?;
        return Ok((Box::new(Cursor::new(objects)), Some(chosen)));
    }
    let keys = keys_to_read(path, flags.passphrase_file.as_deref(), flags.identity_file.as_deref())?;
    let backup = keys.reader(path).map_err(about(path))?;
    if flags.backup.is_some() || flags.overwrite_volumes.is_some() {
        return Err(Failure::usage("--backup and --overwrite-volumes need a repository; a file has no volume data"));
    }
    if flags.newest_volumes.is_some() {
        return Err(Failure::usage("--newest-volumes needs a repository; a file has no volume data"));
    }
    Ok((backup, None))
}

/// Also returns notes about other copies of the volumes, and about pushed images.
async fn place_volumes(
    flags: &RestoreFlags,
    hosts: &ApiHosts<'_>,
    volumes: Option<&mut VolumeRestore<'_>>,
    images: &mut ImageRestore<'_>,
    backup: &mut Box<dyn BackupBytes>,
    current: &mut Box<dyn BackupBytes>,
) -> Result<(NodeMapping, Vec<String>), Failure> {
    backup.rewind()?;
    let saved = VolumeInventory::read(backup)?;
    let current = VolumeInventory::read(current)?;
    let mut mapping = map_nodes(flags, &saved, &current)?;
    mapping.takes_over_shared = flags.take_over_shared_volumes;
    let mut notes = images.plan(flags, &saved, &current);
    if let Some(volumes) = volumes {
        notes.extend(volumes.plan(flags, &saved, &current, &mut mapping).await?);
        return Ok((mapping, notes));
    }
    let exists = |name: &str| current.local.get(name).is_some_and(|(_, object)| has_data(object));
    let deleted = saved.local.into_values().map(|(volume, _)| volume);
    let deleted: Vec<_> = deleted.filter(|volume| flags.includes(&volume.claim) && !exists(&volume.name)).collect();
    notes.extend(find_in_trash(hosts, &deleted, &current).await);
    Ok((mapping, notes))
}

fn make_plan(
    namespace: Option<&str>,
    backup: &mut Box<dyn BackupBytes>,
    current: &mut Box<dyn BackupBytes>,
    mapping: &NodeMapping,
) -> Result<RestorePlan, Failure> {
    Ok(match namespace {
        Some(namespace) => RestorePlan::of_namespace(namespace, backup, current, mapping)?,
        None => RestorePlan::with_mapping(backup, current, mapping)?,
    })
}

/// A file beside the backup, where there is likely to be space; in the temporary directory if that is read-only, or
/// the backup is in a repository.
fn scratch_path(backup: &Path, is_in_repository: bool) -> PathBuf {
    let directory = backup.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let is_writable = !is_in_repository && access(directory, AccessFlags::W_OK).is_ok();
    let base = if is_writable { backup.to_owned() } else { std::env::temp_dir().join("shoal-restore") };
    beside(&base, &format!("{}.now", std::process::id()))
}

async fn abandon(flags: &RestoreFlags) -> Result<ExitCode, Failure> {
    let session = Session::open(&flags.client).await?;
    if let Some(namespace) = &flags.client.namespace {
        let mark = session.find(&format!("/api/v1/namespaces/{MARK_NAMESPACE}/configmaps/{MARK_NAME}")).await?;
        mark.map(|mark| check_scope(&mark, namespace)).transpose()?;
    }
    let response: Value = post(&session, &format!("{RESTORE}/abandon"), Vec::new()).await?;
    if response.get("abandoned") == Some(&Value::Bool(true)) {
        println!("the restore was abandoned; controllers resume on the objects as they are");
    } else {
        println!("no restore is in progress");
    }
    Ok(ExitCode::SUCCESS)
}

/// Rejects `--abandon --namespace` if the unfinished restore has another scope.
fn check_scope(mark: &Value, namespace: &str) -> Result<(), Failure> {
    let subject = match RestoreScope::of_mark(mark).namespace() {
        Some(name) if name == namespace => return Ok(()),
        Some(name) => format!("namespace {name}"),
        None => "the whole cluster".to_owned(),
    };
    Err(Failure::new(format!(
        "the unfinished restore is of {subject}, not of namespace {namespace}; omit --namespace to abandon it"
    )))
}

/// One run of a restore.
struct RestoreRun<'a> {
    session: &'a Session,
    /// `None` if the server is of an older release, which has no mark.
    id: Option<RestoreId>,
    /// `None` for the whole cluster.
    namespace: Option<&'a str>,
    /// The objects that were not restored, each with the reason.
    left_out: Vec<String>,
}

impl<'a> RestoreRun<'a> {
    async fn begin(session: &'a Session, namespace: Option<&'a str>) -> Result<Self, Failure> {
        let scope = namespace.map_or_default(|name| format!("/namespaces/{}", escape(name)));
        let started = match session.client.request(request(&format!("{RESTORE}{scope}/begin"), Vec::new())?).await {
            Err(kube::Error::Api(status)) if status.code == 404 => None,
            response => Some::<RestoreStarted>(response.map_err(|error| session.explain(error))?),
        };
        if started.is_none() && namespace.is_some() {
            return Err(Failure::new(
                "the server runs an older release, which cannot restore a single namespace; nothing was changed. \
                 Upgrade it, or select an upgraded voter with --server",
            ));
        }
        if !started.is_some_and(|started| started.all_nodes_pause) {
            eprintln!("warning: controllers on nodes of an older release do not pause during the restore");
        }
        Ok(Self { session, id: started.map(|started| started.id), namespace, left_out: Vec::new() })
    }

    async fn apply(
        &mut self,
        mut backup: Box<dyn BackupBytes>,
        scratch: &Path,
        mapping: &NodeMapping,
        images: ImageRestore<'_>,
    ) -> Result<RestoreReport, Failure> {
        // Controllers may have written until the mark was set.
        let (_, mut current) = fetch_current(self.session, scratch).await?;
        let mut plan = make_plan(self.namespace, &mut backup, &mut current, mapping)?;
        let mut report = RestoreReport::of(&plan);
        let reallocated = std::mem::take(&mut plan.reallocated);
        let total = plan.writes();
        eprintln!("restoring: {} to apply", counted(plan.changes.len(), "change"));
        let mut progress = PhaseProgress::start();
        let mut done = 0;
        let mut batches = plan.batches(backup);
        while let Some(batch) = batches.next_batch()? {
            done += batch.0.len();
            match self.id {
                Some(id) => self.send(id, batch).await?,
                None => self.send_to_older_server(batch).await?,
            }
            progress.show(|| format!("applied {done} of {total} changes"));
        }
        for service in &reallocated {
            self.write_service(service).await?;
        }
        images.record(&mut report).await;
        if let Some(RestoreId(id)) = self.id {
            post::<Value>(self.session, &format!("{RESTORE}/{id}/finish"), Vec::new()).await?;
        }
        report.left_out.append(&mut self.left_out);
        Ok(report)
    }

    /// Writes a Service through the Kubernetes API, which allocates its missing address and node ports.
    async fn write_service(&mut self, service: &ReallocatedService) -> Result<(), Failure> {
        let ReallocatedService { key, exists, body } = service;
        let collection = format!("/api/v1/namespaces/{}/services", key.namespace);
        let (method, path) =
            if *exists { (Method::PUT, format!("{collection}/{}", key.name)) } else { (Method::POST, collection) };
        match self.session.client.request::<Value>(client::request(method, &path, JSON, Some((JSON, body)))?).await {
            Err(kube::Error::Api(status)) => self.left_out.push(format!("{key}: {}", status.message)),
            response => drop(response.map_err(|error| self.session.explain(error))?),
        }
        Ok(())
    }

    /// Sends a batch, and repeats the writes of pods whose names are still taken.
    async fn send(&mut self, RestoreId(id): RestoreId, mut batch: Batch) -> Result<(), Failure> {
        let deadline = Instant::now() + REPLACEMENT_TIMEOUT;
        loop {
            let body = rmp_serde::to_vec_named(&batch)?;
            let response: Restored = post(self.session, &format!("{RESTORE}/{id}/batch"), body).await?;
            self.left_out.extend(response.left_out);
            batch.0.retain(|write| response.waiting.contains(&write.key));
            if batch.0.is_empty() || Instant::now() >= deadline {
                let why = "another pod of this name is still terminating; run the restore again when it is gone";
                self.left_out.extend(batch.0.iter().map(|write| format!("{}: {why}", write.key)));
                return Ok(());
            }
            tokio::time::sleep(REPLACEMENT_POLL_INTERVAL).await;
        }
    }

    /// An older server would remove pods at once, so they are deleted through the Kubernetes API.
    async fn send_to_older_server(&mut self, Batch(writes): Batch) -> Result<(), Failure> {
        let is_pod_deletion = |write: &RestoreWrite| write.key.is(id::PODS) && write.value.is_none();
        let (pods, writes): (Vec<_>, Vec<_>) = writes.into_iter().partition(is_pod_deletion);
        for RestoreWrite { key, .. } in pods {
            let path = format!("/api/v1/namespaces/{}/pods/{}", key.namespace, key.name);
            match self.session.client.request::<Value>(client::request(Method::DELETE, &path, JSON, None)?).await {
                Err(kube::Error::Api(status)) if status.code == 404 => {}
                response => drop(response.map_err(|error| self.session.explain(error))?),
            }
        }
        if !writes.is_empty() {
            let response: Restored = post(self.session, RESTORE, rmp_serde::to_vec_named(&Batch(writes))?).await?;
            self.left_out.extend(response.left_out);
        }
        Ok(())
    }

    fn report_interruption(&self) {
        if self.id.is_some() {
            let scope = self.namespace.map_or_default(|name| format!(" for namespace {name}"));
            eprintln!(
                "the restore is incomplete and controllers stay paused{scope}: run the same command again to finish \
                 it, or `shoal restore --abandon` to resume them"
            );
        }
    }
}

/// Reads the cluster's objects through an unlinked file that only this process can decrypt.
async fn fetch_current(session: &Session, scratch: &Path) -> Result<(Head, Box<dyn BackupBytes>), Failure> {
    let keys = BackupKeys::for_recipients(&[])?;
    let (head, _) = fetch(session, scratch, &keys).await?;
    let reader = keys.reader(scratch);
    let _ = std::fs::remove_file(scratch);
    Ok((head, reader?))
}

async fn post<T: DeserializeOwned>(session: &Session, path: &str, body: Vec<u8>) -> Result<T, Failure> {
    session.client.request(request(path, body)?).await.map_err(|error| session.explain(error))
}

pub fn request(path: &str, body: Vec<u8>) -> Result<Request<Vec<u8>>, Failure> {
    let request = Request::builder().method(Method::POST).uri(path).header(header::ACCEPT, JSON);
    Ok(request.header(header::CONTENT_TYPE, "application/msgpack").body(body)?)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::check_scope;

    #[test]
    fn abandon_of_a_namespace_leaves_other_restores() {
        let mark = json!({ "data": { "namespace": "shop" } });
        assert!(check_scope(&mark, "shop").is_ok());
        assert!(check_scope(&mark, "bank").unwrap_err().message().contains("of namespace shop"));
        assert!(check_scope(&json!({ "data": {} }), "shop").unwrap_err().message().contains("the whole cluster"));
    }
}
