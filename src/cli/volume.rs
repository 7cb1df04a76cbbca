//! `shoal volume`: lists local volumes, and requests and follows their moves. The volume controller carries a move
//! out, so it goes on if the command ends.

pub(crate) mod backup_record;
mod copies;
mod evacuate;
mod listing;
mod progress;
mod rescue;

use std::process::ExitCode;
use std::time::Duration;

use http::Method;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use self::copies::CopyFilter;
pub use self::evacuate::{cancel_evacuation, evacuate};
use self::progress::{API_TIMEOUT, CLEANUP_TIMEOUT, MoveDisplay, label};
use crate::arguments::VolumeFlags;
use crate::arguments::volume::{VolumeCommand, VolumeListFlags, VolumeMoveFlags};
use crate::client::{self, JSON, Session, escape};
use crate::failure::Failure;
use crate::get::table::ObjectTable;
use shoal_controllers::storage::moves::status;
use shoal_kube::json::{list, text};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Revision, SharedSort as _};
use shoal_plan::storage::local::PROVISIONER;
use shoal_plan::storage::moves::{LocalVolumeStatus, MoveState, REQUEST};
use shoal_procedure::volume_move::record::MoveRequest;

const VOLUMES: &str = "/api/v1/persistentvolumes";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often a request is repeated if the volume has changed since it was read.
const MAX_CONFLICTS: u32 = 10;

/// `CLAIM`, `pvc/CLAIM` or `pv/NAME`.
enum VolumeArgument<'a> {
    Claim(&'a str),
    Volume(&'a str),
}

/// Runs the command.
pub fn run(flags: &VolumeFlags) -> Result<ExitCode, Failure> {
    client::run(async {
        let session = Session::open(&flags.client).await.map_err(|failure| match &flags.command {
            VolumeCommand::Rescue { node, .. } => rescue::with_recovery_steps(&failure, node),
            _ => failure,
        })?;
        match &flags.command {
            VolumeCommand::Rescue { node, options } => Box::pin(rescue::rescue_node(&session, node, options)).await,
            VolumeCommand::Restore(flags) => {
                Box::pin(rescue::restore(&session, &volume_name(&session, &flags.claim).await?, flags)).await
            }
            VolumeCommand::List(flags) => list_volumes(&session, flags).await,
            VolumeCommand::Copies(wanted) => {
                let filter = match wanted.claim.as_deref().map(VolumeArgument::parse).transpose()? {
                    Some(VolumeArgument::Claim(name)) => CopyFilter::Claim(format!("{}/{name}", session.namespace)),
                    Some(VolumeArgument::Volume(name)) => CopyFilter::Volume(name.to_owned()),
                    None if wanted.all_namespaces => CopyFilter::All,
                    None => flags.client.namespace.clone().map_or(CopyFilter::All, CopyFilter::Namespace),
                };
                copies::run(&session, wanted, &filter).await
            }
            VolumeCommand::Recover(flags) => {
                let name = volume_name(&session, &flags.claim).await?;
                copies::recover(&session, &session.get(&volume_path(&name), JSON).await?, flags).await
            }
            VolumeCommand::Move(flags) => move_volume(&session, flags).await,
            VolumeCommand::Cancel { claim } => cancel(&session, claim).await,
            VolumeCommand::EnableSnapshots => crate::volume_snapshots::enable(&session).await,
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

impl<'a> VolumeArgument<'a> {
    fn parse(argument: &'a str) -> Result<Self, Failure> {
        match argument.split_once('/') {
            Some(("pv" | "persistentvolume", name)) if !name.is_empty() => Ok(Self::Volume(name)),
            Some(("pvc" | "persistentvolumeclaim", name)) if !name.is_empty() => Ok(Self::Claim(name)),
            None if !argument.is_empty() => Ok(Self::Claim(argument)),
            _ => Err(Failure::usage(format!("{argument:?} is not CLAIM or pv/NAME; select a namespace with -n"))),
        }
    }
}

async fn list_volumes(session: &Session, flags: &VolumeListFlags) -> Result<(), Failure> {
    let all = session.get(VOLUMES, JSON).await?;
    let mut volumes: Vec<_> = list(&all, "/items").iter().filter_map(status_of).collect();
    volumes.retain(|one| flags.all_namespaces || one.claim.split('/').next() == Some(&session.namespace));
    volumes.retain(|one| flags.node.as_ref().is_none_or(|node| *node == one.node));
    volumes.shared_sort_by(|one, other| one.claim.cmp(&other.claim));
    if flags.output.is_some() {
        std::println!("{}", serde_json::to_string_pretty(&json!({ "items": volumes }))?);
    } else if volumes.is_empty() {
        let scope = if flags.all_namespaces { String::new() } else { format!(" in namespace {}", session.namespace) };
        eprintln!("No local volumes found{scope}.");
    } else {
        let or_none = |text: String| if text.is_empty() { "<none>".to_owned() } else { text };
        let row = |one: LocalVolumeStatus| {
            let detail = if one.state == MoveState::Failed { format!("failed: {}", one.detail) } else { one.detail };
            vec![or_none(one.claim), one.node, one.capacity, one.volume, or_none(detail)]
        };
        let columns = ["claim", "node", "capacity", "volume", "move"];
        print!("{}", ObjectTable::plain(&columns, volumes.into_iter().map(row).collect()).render(false));
    }
    Ok(())
}

async fn move_volume(session: &Session, flags: &VolumeMoveFlags) -> Result<(), Failure> {
    let name = volume_name(session, &flags.claim).await?;
    let wanted = MoveRequest::Move { node: flags.node.clone(), ignore_budgets: flags.ignore_budgets };
    let is_arrived = |status: &LocalVolumeStatus| flags.node.as_ref() == Some(&status.node);
    let before =
        request(session, &name, &wanted, |status| status.state != MoveState::Moving && !is_arrived(status)).await?;
    let label = label(&before);
    let is_moving = before.state == MoveState::Moving;
    if is_moving {
        eprintln!("{label} is already being moved");
    } else if is_arrived(&before) {
        println!("{label} is already on node {}", before.node);
        return Ok(());
    }
    if flags.no_wait {
        println!("the move of {label} was requested; `shoal volume list` shows its progress");
        return Ok(());
    }
    eprintln!("The move continues if you interrupt this command. `shoal volume cancel` ends it.");
    let after = follow(session, &name).await?;
    let node = &after.node;
    match after.state {
        MoveState::Failed => {
            Err(Failure::new(format!("failed to move {label}: {}. It stays on node {node}", after.detail)))
        }
        _ if flags.node.is_some() && !is_arrived(&after) => {
            Err(Failure::new(format!("another request has moved {label} to node {node}; run this command again")))
        }
        state => {
            if state == MoveState::Committed {
                eprintln!("warning: the move has not ended yet ({}); it goes on by itself", after.detail);
            }
            println!("{label} moved to node {node}");
            Ok(())
        }
    }
}

async fn cancel(session: &Session, claim: &str) -> Result<(), Failure> {
    let name = volume_name(session, claim).await?;
    let before = request(session, &name, &MoveRequest::Cancel, |status| status.state == MoveState::Moving).await?;
    let label = label(&before);
    if matches!(before.state, MoveState::Idle | MoveState::Moved | MoveState::Failed) {
        println!("{label} is not being moved; it is on node {}", before.node);
        return Ok(());
    }
    let after = follow(session, &name).await?;
    if after.state != MoveState::Failed {
        return Err(Failure::new(format!("the move was already committed; {label} is on node {}", after.node)));
    }
    println!("the move of {label} was cancelled; it stays on node {}", after.node);
    Ok(())
}

/// Writes `request` if `is_due` holds for the current version of the volume. Returns that version's status.
async fn request(
    session: &Session,
    name: &str,
    request: &MoveRequest,
    is_due: impl Fn(&LocalVolumeStatus) -> bool,
) -> Result<LocalVolumeStatus, Failure> {
    let mut conflicts = 0;
    loop {
        let volume = session.get(&volume_path(name), JSON).await?;
        let foreign =
            || Failure::new(format!("volume {name} cannot be moved: it was not provisioned by {PROVISIONER}"));
        let status = status_of(&volume).ok_or_else(foreign)?;
        if !is_due(&status) {
            return Ok(status);
        }
        let annotations = json!({ REQUEST: serde_json::to_string(request)? });
        let version = text(&volume, "/metadata/resourceVersion");
        let patch = json!({ "metadata": { "resourceVersion": version, "annotations": annotations } });
        let body = Some(("application/merge-patch+json", &patch));
        match session.client.request::<Value>(client::request(Method::PATCH, &volume_path(name), JSON, body)?).await {
            Ok(_) => return Ok(status),
            Err(kube::Error::Api(refusal)) if refusal.code == 409 && conflicts < MAX_CONFLICTS => conflicts += 1,
            Err(error) => return Err(session.explain(error)),
        }
    }
}

/// Prints the progress of a move, and returns its outcome. The API may be down meanwhile, as when its node restarts.
async fn follow(session: &Session, name: &str) -> Result<LocalVolumeStatus, Failure> {
    let mut display = MoveDisplay::default();
    let mut answered_at = Instant::now();
    let mut committed_at = None;
    loop {
        match session.find(&volume_path(name)).await {
            Ok(volume) => {
                answered_at = Instant::now();
                let status = volume.as_ref().and_then(status_of);
                let status = status.ok_or_else(|| Failure::new(format!("volume {name} was deleted")))?;
                match status.state {
                    MoveState::Moving => display.show(&status),
                    MoveState::Committed if committed_at.get_or_insert(answered_at).elapsed() < CLEANUP_TIMEOUT => {
                        display.show(&status);
                    }
                    _ => return Ok(status),
                }
            }
            Err(failure) if answered_at.elapsed() >= API_TIMEOUT => {
                return Err(failure.context("failed to follow the move, which goes on; see `shoal volume list`"));
            }
            Err(_) => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The PersistentVolume that `CLAIM`, `pvc/CLAIM` or `pv/NAME` refers to.
async fn volume_name(session: &Session, argument: &str) -> Result<String, Failure> {
    let claim = match VolumeArgument::parse(argument)? {
        VolumeArgument::Volume(name) => return Ok(name.to_owned()),
        VolumeArgument::Claim(name) => name,
    };
    let namespace = &session.namespace;
    let path = format!("/api/v1/namespaces/{}/persistentvolumeclaims/{}", escape(namespace), escape(claim));
    let missing = || Failure::new(format!("there is no PersistentVolumeClaim {claim:?} in namespace {namespace:?}"));
    let found = session.find(&path).await?.ok_or_else(missing)?;
    if text(&found, "/status/phase") != "Bound" {
        return Err(Failure::new(format!("PersistentVolumeClaim {claim:?} is not bound, so it has no data")));
    }
    Ok(text(&found, "/spec/volumeName").to_owned())
}

fn volume_path(name: &str) -> String {
    format!("{VOLUMES}/{}", escape(name))
}

fn status_of(volume: &Value) -> Option<LocalVolumeStatus> {
    let key = ObjectKey::new(id::PERSISTENT_VOLUMES, "", text(volume, "/metadata/name"));
    status::status(&Object::read(key, Revision(0), volume.to_string().into()))
}
