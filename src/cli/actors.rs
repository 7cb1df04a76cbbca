//! `shoal control`: where control actors run; and what `shoal status` says of them and the quorum.

#![allow(clippy::indexing_slicing, reason = "JSON that lacks a field reads as null")]

use std::process::ExitCode;

use http::Method;
use serde_json::{Value, json};

use super::arguments::cluster::{ControlCommand, ControlFlags};
use super::client::resources::{items, text};
use super::client::{self, JSON, Session};
use super::failure::Failure;
use super::get::table::ObjectTable;
use shoal_kube::print::age;
use shoal_model::Timestamp;

/// Where the quorum is told.
pub const QUORUM: &str = "/shoal/v1/quorum";
const COLUMNS: [&str; 7] = ["actor", "node", "epoch", "state", "queue", "last action", "age"];

/// Runs the command.
pub fn run(flags: &ControlFlags) -> Result<ExitCode, Failure> {
    client::run(async {
        let session = Session::open(&flags.client).await?;
        let ControlCommand::Move { actor, node } = &flags.command;
        let path = format!("/shoal/v1/actors/{actor}/move");
        let done = session.write(Method::POST, &path, JSON, &json!({ "node": node })).await?;
        println!("{}", text(&done, "/message"));
        Ok(ExitCode::SUCCESS)
    })
}

/// The quorum in a few lines, then the control actors as a table.
pub fn print(quorum: &Value, now: Timestamp) {
    if quorum["worker"].is_object() {
        match quorum["worker"]["follows"].as_str() {
            Some(replica) => println!("Role      worker, follows {replica}"),
            None => println!("Role      worker, REACHES NO REPLICA: its pods go on as they are"),
        }
        return alarms(quorum);
    }
    let leader = Some(text(quorum, "/leader")).filter(|leader| !leader.is_empty());
    let leader = leader.unwrap_or_else(|| "nobody: writes are refused until a majority of the voters is back".into());
    let changing = if quorum["changingVoters"] == true { "; its voters are being changed" } else { "" };
    println!("Quorum    leader {leader}, term {}{changing}", quorum["term"]);
    for replica in items(quorum, "replicas") {
        let lag = replica.get("lag").and_then(Value::as_u64);
        let lag = lag.map_or_else(String::new, |lag| format!(", {lag} entries behind"));
        println!(
            "          {} {}{lag}",
            text(replica, "/node"),
            text(replica, "/standing").replace("learner", "standby")
        );
    }
    if let Some(workers) = quorum["workers"].as_u64().filter(|workers| *workers > 0) {
        println!("          {workers} workers");
    }
    match quorum["storeKeyMade"].as_str() {
        Some(made) => println!("Secrets   encrypted on this node's disk by a key of {made}"),
        None => println!("Secrets   a new key is not in force yet; this node's log says why"),
    }
    println!("Features  {}", features(quorum));
    let full = quorum.pointer("/disk/full").and_then(Value::as_bool).unwrap_or_default();
    let full = if full { "; FULL: only reads and deletes are taken" } else { "" };
    match quorum.pointer("/disk/syncP99Micros").and_then(Value::as_u64).unwrap_or_default() {
        0 => println!("Disk      no sync of late{full}"),
        micros => println!("Disk      99 of 100 syncs within {micros} µs{full}"),
    }
    alarms(quorum);
    unreadable(quorum).iter().for_each(|line| println!("{line}"));
    println!();
    print!("{}", table(quorum, now).render(false));
}

fn alarms(quorum: &Value) {
    items(quorum, "alarms").iter().filter_map(Value::as_str).for_each(|alarm| println!("ALARM     {alarm}"));
}

/// The feature level of the cluster, and why it is not that of the release.
fn features(quorum: &Value) -> String {
    let level = |of: &str| quorum["featureLevel"][of].as_u64().unwrap_or_default();
    let (cluster, release) = (level("cluster"), level("release"));
    let waits = if cluster < release { format!("; {release} once every node can and answers") } else { String::new() };
    format!("level {cluster}{waits}")
}

/// Objects that nothing acts on, because nobody can read them.
fn unreadable(quorum: &Value) -> Vec<String> {
    let count = quorum.pointer("/unreadable/count").and_then(Value::as_u64).unwrap_or_default();
    if count == 0 {
        return Vec::new();
    }
    let named = quorum.get("unreadable").map_or(&[][..], |unreadable| items(unreadable, "objects"));
    let line =
        |one: &Value| format!("          {} at {}: {}", text(one, "/object"), one["revision"], text(one, "/why"));
    let head = format!("Unread    {count} objects cannot be read, and nothing acts on them; mend or delete them:");
    [head].into_iter().chain(named.iter().map(line)).collect()
}

fn table(quorum: &Value, now: Timestamp) -> ObjectTable {
    let told = |value: &Value, pointer| match value.pointer(pointer) {
        Some(Value::Number(number)) => Some(number.to_string()),
        _ => Some(text(value, pointer)).filter(|told| !told.is_empty()),
    };
    let row = |actor: &Value| {
        let at = told(actor, "/lastAction/at");
        let cell = |pointer| told(actor, pointer).unwrap_or_else(|| "-".into());
        let failures = actor.get("failures").and_then(Value::as_u64).unwrap_or_default();
        let state = if failures > 0 { format!("{} ({failures} failures)", cell("/state")) } else { cell("/state") };
        let since = at.as_deref().map_or_else(|| "-".into(), |at| age(Some(at), now));
        let what = cell("/lastAction/what");
        vec![cell("/name"), cell("/node"), cell("/epoch"), state, cell("/queue"), what, since]
    };
    ObjectTable::plain(&COLUMNS, items(quorum, "actors").iter().map(row).collect())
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
ACTOR       NODE   EPOCH   STATE                   QUEUE   LAST ACTION                AGE
scheduler   n2     4       running                 7       bind of pods default/web   90s
garbage     n1     1       starting (3 failures)   -       -                          -
";
        assert_eq!(table(&quorum, now).render(false), expected);
    }
}
