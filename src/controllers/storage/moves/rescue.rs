//! The changes to objects that bring back volumes from a copy. The caller installs the data.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::{Value, json};

use super::fit::{PodFit, replacement};
use super::stored::{self, StoredMove};
use super::{start, users};
use crate::scheduler::Scheduler;
use shoal_kube::json::{at, list, text};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::Timestamp;
use shoal_plan::cluster::removal;
use shoal_plan::storage::moves::{self, RECORD};
use shoal_plan::storage::rescue::{AutomaticCopy, RECORD_PREFIX, RescueScope, RescuedVolume};
use shoal_plan::storage::{VolumeFacts, local, volumes};
use shoal_plan::{Command, Controller as _, Snapshot, write};
use shoal_procedure::volume_move::record::{FORMAT_VERSION, MovePhase, MoveRecord, MovedVolume};

/// What a rescue needs to know beside the objects.
pub struct RescueFacts<'a> {
    pub is_up: &'a dyn Fn(&str) -> bool,
    /// The copy to use for a volume.
    pub copy_of: &'a dyn Fn(&str) -> Option<AutomaticCopy>,
    pub spare_bytes: &'a dyn Fn(&str) -> u64,
    /// Whether a node has data of a volume; `None` if that is not known.
    pub has_data: &'a dyn Fn(&str, &str) -> Option<bool>,
}

/// The volume `name`, and those that share a pod with it.
pub fn group<'s>(name: &str, snapshot: &'s Snapshot) -> Vec<&'s Arc<Object>> {
    snapshot.get(&stored::key(name)).map_or_default(|volume| users::group(volume, snapshot))
}

/// The node from which the volume was rescued, unless it has moved since.
pub fn rescued_from(volume: &Object) -> Option<String> {
    StoredMove::of(volume).record.filter(|record| record.id.starts_with(RECORD_PREFIX)).map(|record| record.source)
}

/// Chooses the node of each volume. The volumes of one pod are in one list.
pub fn plan(
    scope: &RescueScope,
    snapshot: &Snapshot,
    facts: &RescueFacts<'_>,
) -> Result<Vec<Vec<RescuedVolume>>, String> {
    let names = match scope {
        RescueScope::Node(node) => lost_volumes(node, snapshot, facts)?,
        RescueScope::Volume(name) => vec![name.clone()],
    };
    let mut cluster = snapshot.clone();
    Scheduler.prepare(&mut cluster);
    let mut planned: Vec<Vec<RescuedVolume>> = Vec::new();
    for name in &names {
        if planned.iter().flatten().any(|volume| volume.volume == *name) {
            continue;
        }
        let members = group(name, snapshot);
        let source = members.first().and_then(|volume| VolumeFacts::of(volume).ok()?.home.clone());
        let source = source.ok_or_else(|| format!("{name} is not a volume of {}", local::PROVISIONER))?;
        let pods = users::of(&members, snapshot);
        let mut outcome = RescuedVolume { source: source.clone(), target: source.clone(), ..RescuedVolume::default() };
        if (facts.is_up)(&source) {
            let own = users::of(members.get(..1).unwrap_or_default(), snapshot);
            let bare = own.iter().find(|pod| removal::is_bare(pod) && !pod.is_terminating());
            outcome.error = bare.map(|pod| format!("pod {} has no controller that would recreate it", pod.key.name));
        } else {
            place(&members, &pods, &mut cluster, facts, &mut outcome);
            let left_behind = other_data(&members, &pods, snapshot, facts);
            match scope {
                RescueScope::Node(_) => outcome.error = outcome.error.take().or(left_behind),
                RescueScope::Volume(_) if members.len() > 1 => {
                    outcome.warning = Some("its pods wait until their other claims are restored or recreated".into());
                }
                RescueScope::Volume(_) => {}
            }
        }
        let selected = members.iter().filter(|member| names.iter().any(|name| **name == *member.key.name));
        planned.push(selected.map(|member| describe(member, facts, outcome.clone())).collect());
    }
    Ok(planned)
}

/// A node that is up has lost volumes if it has rejoined with an empty disk.
fn lost_volumes(node: &str, snapshot: &Snapshot, facts: &RescueFacts<'_>) -> Result<Vec<String>, String> {
    let own = volumes(snapshot).filter(|volume| volume.home.as_deref() == Some(node));
    let claim = |volume: &Object| stored::claim_key(volume).and_then(|key| snapshot.get(&key));
    let wanted = own.filter(|volume| start::is_worth_moving(volume, claim(volume.object).map(Arc::as_ref)));
    let mut names: Vec<_> = wanted.map(|volume| volume.object.key.name.to_string()).collect();
    if (facts.is_up)(node) {
        names.retain(|name| (facts.has_data)(node, name) == Some(false));
        if names.is_empty() {
            return Err(format!("node {node} is up; `shoal drain {node}` moves its volumes without any loss"));
        }
    }
    Ok(names)
}

fn describe(volume: &Object, facts: &RescueFacts<'_>, outcome: RescuedVolume) -> RescuedVolume {
    let obstacle = if StoredMove::of(volume).is_busy() {
        Some("it is being moved; wait for the end of the move, or run `shoal volume cancel`".to_owned())
    } else {
        (local::state(volume) != Some(local::PROVISIONED)).then(|| "it is not provisioned".to_owned())
    };
    let is_set_aside =
        outcome.source != outcome.target && (facts.has_data)(&outcome.target, &volume.key.name) == Some(true);
    let set_aside =
        is_set_aside.then(|| "that node has former data of it, which stays there under another name".to_owned());
    RescuedVolume {
        warning: outcome.warning.clone().or(set_aside),
        volume: volume.key.name.to_string(),
        claim: stored::claim_key(volume).map_or_default(|key| format!("{}/{}", key.namespace, key.name)),
        copy: (facts.copy_of)(&volume.key.name),
        error: obstacle.or(outcome.error.clone()),
        ..outcome
    }
}

/// Prefers the holder of the copy, which then needs no transfer. If the pods fit nowhere, the data goes there too.
fn place(
    members: &[&Arc<Object>],
    pods: &[&Arc<Object>],
    cluster: &mut Snapshot,
    facts: &RescueFacts<'_>,
    outcome: &mut RescuedVolume,
) {
    let copies: Vec<_> = members.iter().filter_map(|member| (facts.copy_of)(&member.key.name)).collect();
    let needed_bytes = copies.iter().map(|copy| copy.disk_bytes).fold(0, u64::saturating_add);
    let holder = copies.first().map(|copy| copy.holder.clone()).filter(|node| (facts.spare_bytes)(node) > needed_bytes);
    // A terminating pod stands for its replacement, unless that exists.
    let has_replacements = pods.iter().any(|pod| !pod.is_terminating());
    let chosen = |pods: &[&Arc<Object>]| {
        let fit = PodFit::of(members, pods, cluster, &|pod| !has_replacements || !pod.is_terminating())?;
        let preferred = holder.clone().filter(|node| fit.check(node).is_ok());
        let node = preferred.map_or_else(|| fit.choose(&outcome.source, None), Ok)?;
        fit.place(&node).map(|after| (node, after))
    };
    let placed = chosen(pods).or_else(|why| {
        outcome.warning = Some(why);
        chosen(&[])
    });
    match placed {
        Ok((node, after)) => (outcome.target, *cluster) = (node, after),
        Err(why) => outcome.error = Some(why),
    }
}

/// A pod that started elsewhere without its host paths would look healthy, and have lost that data. One whose volumes
/// are on two nodes could not run again, even if its machine returned.
fn other_data(
    members: &[&Arc<Object>],
    pods: &[&Arc<Object>],
    snapshot: &Snapshot,
    facts: &RescueFacts<'_>,
) -> Option<String> {
    let path = pods.iter().flat_map(|pod| removal::host_paths(pod)).next().map(|path| format!("host path {path}"));
    let uncopied = members.iter().find(|member| members.len() > 1 && (facts.copy_of)(&member.key.name).is_none());
    let claim =
        uncopied.and_then(|member| stored::claim_key(member)).map(|key| format!("its pod's claim {}", key.name));
    let cause = path.or(claim).map(|data| format!("{data} has no automatic copy"));
    let cause = cause.or_else(|| members.iter().find_map(|member| start::volume_obstacle(member, snapshot)))?;
    Some(format!("{cause}; `shoal volume restore` brings back single claims anyway"))
}

/// Assigns the volume to `target` in one write, which only the volume controller's user may make, and then announces it.
///
/// The record is that of a finished move. No node has a marker for it, so none deletes any data.
pub fn commit(volume: &Object, target: &str, snapshot: &Snapshot, now: Timestamp) -> Option<[Command; 2]> {
    let facts = VolumeFacts::of(volume).ok().filter(|_| !StoredMove::of(volume).is_busy())?;
    let (name, source) = (volume.key.name.to_string(), facts.home.clone()?);
    let message = format!("Restored volume {name} of node {source} from a copy, on node {target}");
    let record = MoveRecord {
        version: FORMAT_VERSION,
        id: format!("{RECORD_PREFIX}{}", now.0),
        phase: MovePhase::Done,
        since: now,
        source,
        target: target.to_owned(),
        volumes: vec![MovedVolume { name, size_bytes: stored::size_bytes(&facts) }],
        ..MoveRecord::default()
    };
    let record = serde_json::to_string(&record).ok()?;
    let mut body = json!({ "metadata": { "annotations": { RECORD: record, moves::REQUEST: null } } });
    moves::relocate(&mut body, target);
    let claim = stored::claim_key(volume).and_then(|key| snapshot.get(&key));
    Some([
        write::patch(volume, body),
        write::event(claim.map_or(volume, |claim| claim), true, "VolumeRescued", message),
    ])
}

/// Deletes the pods on `node`, which is down, whose volumes have all been rescued. Bare pods are created again.
pub fn release_pods(node: &str, snapshot: &Snapshot) -> Vec<Command> {
    let users_of = |selects: &dyn Fn(&Object) -> bool| -> BTreeSet<&str> {
        let selected = snapshot.list(id::PERSISTENT_VOLUMES, None).filter(|volume| selects(volume));
        selected.flat_map(|volume| users::of(&[volume], snapshot)).map(|pod| pod.uid()).collect()
    };
    let rescued = users_of(&|volume| rescued_from(volume).as_deref() == Some(node));
    let waiting = users_of(&|volume| local::is_on(volume, node));
    let mut commands = Vec::new();
    for pod in snapshot.pods_on(node).filter(|pod| rescued.contains(pod.uid()) && !waiting.contains(pod.uid())) {
        commands.push(write::force_delete(pod));
        // A pod that the node's failure has evicted is still wanted, unlike one that a user has deleted.
        let is_evicted =
            |pod: &Value| list(pod, "/status/conditions").iter().any(|one| text(one, "/type") == "DisruptionTarget");
        let is_wanted = |body: &Value| removal::is_bare(pod) && (!pod.is_terminating() || is_evicted(body));
        if let Some(mut body) = pod.value().ok().filter(is_wanted) {
            // Its generic ephemeral volumes are created again.
            let volumes = at(&body, "/spec/volumes").clone();
            body = replacement(body);
            write::set_at(&mut body, &["spec", "volumes"], volumes);
            body.get_mut("metadata").and_then(|metadata| metadata.as_object_mut()?.remove("uid"));
            commands.push(Command::Create { resource: id::PODS, namespace: pod.key.namespace.to_string(), body });
        }
    }
    commands
}

/// Deletes the pods of a volume whose data is replaced in place. After the first call, pending pods are replacements,
/// which wait for the new data.
pub fn stop_pods(name: &str, is_first: bool, snapshot: &Snapshot) -> Vec<Command> {
    let volume: Vec<_> = snapshot.get(&stored::key(name)).into_iter().collect();
    let is_running = |pod: &Object| pod.value().is_ok_and(|pod| text(&pod, "/status/phase") == "Running");
    let pods = users::of(&volume, snapshot).into_iter().filter(|pod| !pod.is_terminating() && !removal::is_bare(pod));
    pods.filter(|pod| is_first || is_running(pod)).map(|pod| write::delete(pod)).collect()
}
