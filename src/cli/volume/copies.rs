//! `shoal volume copies` and `shoal volume recover`. Both send jobs to nodes, which only administrators may do.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt as _;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::backup_record;
use super::listing::{CopySources, ListedCopy, with_other_data_in_backups};
use crate::actors::QUORUM;
use crate::arguments::volume::{VolumeCopiesFlags, VolumeRecoverFlags};
use crate::backup::access::{ApiHosts, read_repository_flags};
use crate::client::{JSON, Session};
use crate::failure::Failure;
use crate::get::table::ObjectTable;
use shoal_actors::cluster::backups::volumes::{blocking, live_node};
use shoal_actors::cluster::volume_coverage::{claim_of, index_key, index_volumes};
use shoal_archive::{BackupRepository, JobOutcome, JobVolume, VolumeHosts as _, VolumeJob, VolumeKey, request_job};
use shoal_kube::json::{list, text};
use shoal_kube::print::human_duration;
use shoal_model::{CollectTree as _, Timestamp};
use shoal_plan::cluster::restore::mapping;
use shoal_plan::cluster::status::printable;
use shoal_plan::storage::coverage::BackupIndex;
use shoal_plan::storage::rescue::COPIES_PATH;
use shoal_procedure::copies::NodeCopy;
use shoal_world::clock::{Clock as _, SystemClock};

const VOLUMES: &str = "/api/v1/persistentvolumes";
const SNAPSHOTS: &str = "/apis/snapshot.storage.k8s.io/v1/volumesnapshots";
const SNAPSHOT_CONTENTS: &str = "/apis/snapshot.storage.k8s.io/v1/volumesnapshotcontents";
const MAX_PARALLEL_REQUESTS: usize = 16;
/// Longer than the server waits for a node, so that its reason is reported.
const INVENTORY_TIMEOUT: Duration = Duration::from_secs(20);

/// The copies to list.
pub(super) enum CopyFilter {
    All,
    Namespace(String),
    /// `NAMESPACE/NAME`.
    Claim(String),
    Volume(String),
}

/// Lists the copies. A node that does not respond causes a warning, because the command is most needed then.
pub(super) async fn run(session: &Session, flags: &VolumeCopiesFlags, filter: &CopyFilter) -> Result<(), Failure> {
    // Fails for a user who is no administrator. Otherwise every node would be reported as unreachable.
    session.get(QUORUM, JSON).await?;
    let mut sources = CopySources { index: read_backups(session, flags).await?, ..CopySources::default() };
    match session.find(COPIES_PATH).await {
        Ok(copies) => sources.automatic = copies.map(serde_json::from_value).transpose()?.unwrap_or_default(),
        Err(failure) => eprintln!("warning: the automatic copies are not listed: {}", failure.message()),
    }
    let before = session.get(VOLUMES, JSON).await?;
    let mut unreachable = BTreeMap::new();
    for (node, result) in read_inventories(session, &before).await? {
        match result {
            Ok(copies) => drop(sources.inventories.insert(node, copies)),
            Err(reason) => drop(unreachable.insert(node, printable(&reason))),
        }
    }
    // Read again, so that a volume that was just created, moved or deleted is neither orphaned nor missing.
    let after = session.get(VOLUMES, JSON).await?;
    let contents = session.find(SNAPSHOT_CONTENTS).await?.unwrap_or_default();
    let snapshots = session.find(SNAPSHOTS).await?.unwrap_or_default();
    sources.snapshots = items_by(&snapshots, "/metadata/uid");
    sources.volumes = items_by(&after, "/metadata/name");
    sources.contents = items_by(&contents, "/status/snapshotHandle");
    let mut missing = items_by(&before, "/metadata/name");
    missing.retain(|name, volume| {
        filter.matches(&claim_of(volume), name)
            && sources.is_missing(volume)
            && sources.volumes.get(name).is_some_and(|current| sources.is_missing(current))
    });
    let (items, others): (Vec<_>, Vec<_>) =
        sources.list().into_iter().partition(|copy| filter.matches(&copy.claim, &copy.volume));
    let unsaved = with_other_data_in_backups(&items);
    if flags.output.is_some() {
        let names: Vec<_> = missing.keys().collect();
        let output = json!({ "items": items, "unreachable": unreachable, "missing": names });
        std::println!("{}", serde_json::to_string_pretty(&output)?);
    } else if items.is_empty() {
        eprintln!("No copies found.");
    } else {
        let columns = ["claim", "volume", "kind", "name", "age", "place"];
        print!("{}", ObjectTable::plain(&columns, items.into_iter().map(row).collect()).render(false));
    }
    for (node, reason) in unreachable {
        eprintln!("warning: the copies on node {node} are not listed: {reason}");
    }
    for (name, volume) in missing {
        eprintln!("warning: the data of volume {name} ({}) is missing from its node", claim_of(volume));
    }
    for name in unsaved {
        eprintln!("warning: all backups of volume {name} hold other data; restore one, or take a new backup");
    }
    if others.iter().any(|copy| copy.claim.is_empty()) {
        eprintln!("note: some data belongs to no known claim; `shoal volume copies -A` lists it");
    }
    Ok(())
}

/// Makes a copy in the trash the data of the PersistentVolume `volume`.
pub(super) async fn recover(session: &Session, volume: &Value, flags: &VolumeRecoverFlags) -> Result<(), Failure> {
    let name = text(volume, "/metadata/name");
    let node = live_node(volume).filter(|_| mapping::has_data(volume));
    let node = node.ok_or_else(|| Failure::new(format!("volume {name} is not a provisioned local volume")))?;
    let job = VolumeJob::Recover {
        volume: JobVolume { name: name.to_owned(), object: volume.to_string().into(), key: VolumeKey::default() },
        claim: claim_of(volume),
        entry: flags.copy,
        accept_data_loss: flags.accept_data_loss,
    };
    let cause = match send_job(session, &node, &job).await {
        Ok(JobOutcome::Recovered(previous)) => {
            // The job may have waited for others on its node.
            if ApiHosts::new(session).locate(name).await.is_ok_and(|current| current.as_ref() != Some(&node)) {
                return Err(Failure::new(format!(
                    "volume {name} was moved or deleted during the recovery; `shoal volume copies` shows where its data is"
                )));
            }
            println!("volume {name} now has the data of copy {}; {}", flags.copy, printable(&previous));
            return Ok(());
        }
        Ok(_) => "the node sent an unexpected result".to_owned(),
        Err(cause) => printable(&cause),
    };
    Err(Failure::new(format!("failed to recover volume {name} on node {node}: {cause}")))
}

impl CopyFilter {
    fn matches(&self, claim: &str, volume: &str) -> bool {
        match self {
            Self::All => true,
            Self::Namespace(name) => claim.split('/').next() == Some(name.as_str()),
            Self::Claim(name) => name == claim,
            Self::Volume(name) => name == volume,
        }
    }
}

async fn read_backups(session: &Session, flags: &VolumeCopiesFlags) -> Result<BackupIndex, Failure> {
    let mut index = backup_record::read(session).await?;
    if let Some(path) = &flags.source.repository {
        let (location, secrets) =
            read_repository_flags(path, flags.source.passphrase_file.as_deref(), &flags.source.s3)?;
        let key = index_key(&location.to_string());
        let listing = blocking(move || BackupRepository::open(&location, &secrets, false)?.list()).await?;
        listing.unreadable.iter().for_each(|problem| eprintln!("warning: {problem}"));
        index.repositories.insert(key, index_volumes(&listing.backups, None));
    } else if index.truncated {
        eprintln!("note: the cluster's index has only the newest backups; pass --repository to list all");
    }
    Ok(index)
}

/// Requests the inventory of every node, because copies stay behind when a volume moves.
async fn read_inventories(
    session: &Session,
    volumes: &Value,
) -> Result<Vec<(String, Result<Vec<NodeCopy>, String>)>, Failure> {
    let nodes = session.get("/api/v1/nodes", JSON).await?;
    let homes = list(volumes, "/items").iter().filter_map(mapping::node_of);
    let names: BTreeSet<String> =
        items_by(&nodes, "/metadata/name").into_keys().chain(homes).map(str::to_owned).collect_tree();
    let requests = futures::stream::iter(names).map(|node: String| async move {
        let result = match timeout(INVENTORY_TIMEOUT, send_job(session, &node, &VolumeJob::Inventory)).await {
            Ok(Ok(JobOutcome::Inventory(copies))) => Ok(copies),
            Ok(Ok(_)) => Err("the node sent an unexpected result".to_owned()),
            Ok(Err(reason)) => Err(reason),
            Err(_) => Err("the node did not respond".to_owned()),
        };
        (node, result)
    });
    Ok(requests.buffer_unordered(MAX_PARALLEL_REQUESTS).collect().await)
}

async fn send_job(session: &Session, node: &str, job: &VolumeJob) -> Result<JobOutcome, String> {
    let mut stream = ApiHosts::new(session).connect(node).await?;
    request_job(&mut *stream, job).await
}

fn items_by<'a>(objects: &'a Value, pointer: &str) -> BTreeMap<&'a str, &'a Value> {
    list(objects, "/items").iter().map(|item| (text(item, pointer), item)).collect_tree()
}

fn row(copy: ListedCopy) -> Vec<String> {
    let kind = match (copy.orphaned, copy.replaced) {
        (true, _) => format!("{},orphaned", copy.kind),
        (_, true) => format!("{},replaced", copy.kind),
        _ => copy.kind.to_owned(),
    };
    let age = match copy.time.as_deref().and_then(Timestamp::parse) {
        _ if kind == "live" => "current".to_owned(),
        // Pods may have written to it for any time since.
        _ if kind == "live,orphaned" => "<unknown>".to_owned(),
        Some(time) => human_duration(SystemClock.now().since(time).as_secs() as i64),
        None => "<unknown>".to_owned(),
    };
    let place = if copy.node.is_empty() { copy.location } else { format!("{}:{}", copy.node, copy.location) };
    let cells = [copy.claim, copy.volume, kind, copy.name, age, place];
    cells.iter().map(|cell| if cell.is_empty() { "<none>".to_owned() } else { printable(cell) }).collect()
}
