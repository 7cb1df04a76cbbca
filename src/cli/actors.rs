//! `shoal control`: where control actors run; and what `shoal status` says of them and the quorum.

use std::process::ExitCode;

use http::Method;
use serde_json::json;

use super::arguments::cluster::{ControlCommand, ControlFlags};
use super::arguments::{ClientFlags, JsonOutputFlag};
use super::client::resources::text;
use super::client::{self, JSON, Session};
use super::failure::Failure;
use super::get::table::ObjectTable;
use super::status::endpoint::NodeEndpoint;
use shoal_kube::print::age;
use shoal_model::Timestamp;
use shoal_plan::cluster::status::{
    ActorSummary, FeatureLevels, QuorumReport, RaftRole, ReplicaSummary, UnreadableObjects,
};
use shoal_world::clock::{Clock as _, SystemClock};

/// Where the quorum is told.
pub const QUORUM: &str = "/shoal/v1/quorum";
const COLUMNS: [&str; 7] = ["controller", "node", "epoch", "state", "queue", "last action", "age"];

/// Runs the command.
pub fn run(flags: &ControlFlags) -> Result<ExitCode, Failure> {
    client::run(async {
        match &flags.command {
            ControlCommand::List(output) => list(&flags.client, output).await?,
            ControlCommand::Move { actor, node } => {
                let session = Session::open(&flags.client).await?;
                let path = format!("/shoal/v1/actors/{}/move", client::escape(actor));
                let done = session.write(Method::POST, &path, JSON, &json!({ "node": node })).await?;
                println!("{}", text(&done, "/message"));
            }
        }
        Ok(ExitCode::SUCCESS)
    })
}

async fn list(flags: &ClientFlags, output: &JsonOutputFlag) -> Result<(), Failure> {
    let quorum: QuorumReport = match client::own_node_first(flags)? {
        Some(node) => NodeEndpoint::Socket(node.run).status().await?.quorum,
        None => serde_json::from_value(Session::open(flags).await?.get(QUORUM, JSON).await?)?,
    };
    if quorum.worker.is_some() {
        return Err(Failure::new(
            "failed to list controllers: this node is a worker; run the command on a voter, or name one with --server",
        ));
    }
    if output.is_json() {
        std::println!("{:#}", json!({ "items": quorum.actors }));
    } else {
        print!("{}", table(&quorum.actors, SystemClock.now()).render(false));
    }
    Ok(())
}

/// Prints the quorum in a few lines, then a table of all controllers or of the unhealthy ones.
pub fn print(quorum: &QuorumReport, all_controllers: bool, now: Timestamp) {
    if let Some(worker) = &quorum.worker {
        match &worker.follows {
            Some(replica) => println!("Role      worker, follows {replica}"),
            None => println!("Role      worker, REACHES NO REPLICA: its pods keep running unchanged"),
        }
        return alarms(quorum);
    }
    let leader = quorum.leader.as_ref().map_or_else(|| "no leader".into(), |leader| format!("leader {leader}"));
    let changing = if quorum.changing_voters { "; a membership change is in progress" } else { "" };
    println!("Quorum    {leader}, term {}{changing}", quorum.term);
    quorum.replicas.iter().for_each(|one| println!("          {}", replica(one)));
    if quorum.workers > 0 {
        println!("          {} workers", quorum.workers);
    }
    match &quorum.store_key_made {
        Some(made) => println!("Secrets   encrypted on this node's disk with a key created at {made}"),
        None => println!("Secrets   the new encryption key is not active yet; see this node's log"),
    }
    println!("Features  {}", features(quorum.feature_level));
    let full = if quorum.disk.full { "; FULL: only reads and deletes are accepted" } else { "" };
    match quorum.disk.sync_p99_micros {
        0 => println!("Disk      no recent fsync{full}"),
        micros => println!("Disk      p99 fsync latency {micros} µs{full}"),
    }
    alarms(quorum);
    unreadable(&quorum.unreadable).iter().for_each(|line| println!("{line}"));
    let running = quorum.actors.iter().filter(|actor| actor.state == "running").count();
    println!("Control   {running} of {} controllers running", quorum.actors.len());
    let shown: Vec<_> = quorum.actors.iter().filter(|actor| all_controllers || !is_healthy(actor)).cloned().collect();
    if !shown.is_empty() {
        print!("\n{}", table(&shown, now).render(false));
    }
}

fn is_healthy(actor: &ActorSummary) -> bool {
    let is_throttled = actor.last_action.as_ref().is_some_and(|last| last.what.starts_with("SLOWED"));
    actor.state == "running" && actor.failures.unwrap_or_default() == 0 && !is_throttled
}

fn replica(replica: &ReplicaSummary) -> String {
    let role = match replica.standing {
        RaftRole::Leader => "leader",
        RaftRole::Voter => "voter",
        RaftRole::Learner => "standby",
    };
    let lag = replica.lag.map_or_else(String::new, |lag| format!(", {lag} entries behind"));
    let down = if replica.reachable == Some(false) { ", DOWN" } else { "" };
    format!("{} {role}{lag}{down}", replica.node)
}

fn alarms(quorum: &QuorumReport) {
    quorum.alarms.iter().for_each(|alarm| println!("ALARM     {alarm}"));
}

/// The feature level of the cluster, and why it is not that of the release.
fn features(FeatureLevels { cluster, release }: FeatureLevels) -> String {
    let waits = if cluster < release {
        format!("; this release supports {release}, see `shoal upgrade --status`")
    } else {
        String::new()
    };
    format!("level {cluster}{waits}")
}

/// Objects that nothing acts on, because nobody can read them.
fn unreadable(UnreadableObjects { count, objects }: &UnreadableObjects) -> Vec<String> {
    if *count == 0 {
        return Vec::new();
    }
    let lines = objects
        .iter()
        .map(|one| format!("          {} at {}: {}", one.object, one.revision, one.why.as_deref().unwrap_or_default()));
    let head = format!("Unread    {count} objects cannot be read, so controllers ignore them; replace or delete them:");
    [head].into_iter().chain(lines).collect()
}

fn table(actors: &[ActorSummary], now: Timestamp) -> ObjectTable {
    let row = |actor: &ActorSummary| {
        let state = match actor.failures {
            Some(failures @ 1..) => format!("{} ({failures} failures)", actor.state),
            _ => actor.state.clone(),
        };
        let queue = actor.queue.map_or_else(|| "-".into(), |queue| queue.to_string());
        let (what, since) = match &actor.last_action {
            Some(last) => (last.what.clone(), age(Some(&last.at), now)),
            None => ("-".into(), "-".into()),
        };
        vec![actor.name.clone(), actor.node.clone(), actor.epoch.to_string(), state, queue, what, since]
    };
    ObjectTable::plain(&COLUMNS, actors.iter().map(row).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn actors_show_where_they_are_and_what_they_did() {
        let quorum = json!({ "actors": [
            { "name": "scheduler", "node": "n2", "epoch": 4, "state": "running", "failures": 0, "queue": 7,
              "lastAction": { "at": "2026-11-20T07:58:30.000000Z", "what": "bind of pods default/web" } },
            { "name": "garbage", "node": "n1", "epoch": 1, "state": "starting", "failures": 3, "queue": null,
              "lastAction": null },
        ] });
        let now = Timestamp::parse("2026-11-20T08:00:00Z").unwrap();
        let expected = "\
CONTROLLER   NODE   EPOCH   STATE                   QUEUE   LAST ACTION                AGE
scheduler    n2     4       running                 7       bind of pods default/web   90s
garbage      n1     1       starting (3 failures)   -       -                          -
";
        let quorum: QuorumReport = serde_json::from_value(quorum).unwrap();
        assert_eq!(table(&quorum.actors, now).render(false), expected);
        assert_eq!(quorum.actors.iter().map(is_healthy).collect::<Vec<_>>(), [true, false]);
    }
}
