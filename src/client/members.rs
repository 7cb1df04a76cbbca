//! `shoal members`: who is in the cluster, as the node that is asked sees it.

use std::io::IsTerminal as _;
use std::process::ExitCode;
use std::time::Duration;

use serde_json::Value;

use super::arguments::cluster::MembersFlags;
use super::client::resources::{items, text};
use super::client::{self, JSON, Session};
use super::failure::Failure;
use super::get::table::ObjectTable;
use crate::system;
use shoal_model::Timestamp;
use shoal_model::age::{age, human_duration};

/// Where members are told.
pub const PATH: &str = "/shoal/v1/members";
/// Columns, and how many of them show without `-o wide`. The commit follows them in both forms, so that scripts find
/// the other columns at fixed positions.
const COLUMNS: [&str; 11] = [
    "name",
    "state",
    "incarnation",
    "round trip",
    "version",
    "role",
    "address",
    "age",
    "zone",
    "pod cidr",
    "generation",
];
const NARROW: usize = 8;
/// The columns that follow the commit if pod traffic is encrypted.
const PATH_COLUMNS: [&str; 3] = ["path", "handshake", "mtu"];

/// Runs the command.
pub fn run(flags: &MembersFlags) -> Result<ExitCode, Failure> {
    client::run(async {
        let session = Session::open(&flags.client).await?;
        let mut members = session.get(PATH, JSON).await?;
        if flags.paths {
            let node = flags.node.clone().unwrap_or_else(|| text(&members, "/me"));
            return print_paths(&session, &node, flags).await;
        }
        split_commits(&mut members);
        // Scripts match the released name of the role.
        if flags.output.as_deref() != Some("json") && std::io::stdout().is_terminal() {
            rename_learners(&mut members);
        }
        match flags.output.as_deref() {
            Some("json") => std::println!("{}", serde_json::to_string_pretty(&members)?),
            form => print!("{}", table(&members, form == Some("wide"), system::now()).render(flags.no_headers)),
        }
        Ok(ExitCode::SUCCESS)
    })
}

async fn print_paths(session: &Session, node: &str, flags: &MembersFlags) -> Result<ExitCode, Failure> {
    let report = session.find(&format!("{PATH}/{}/tunnels", client::escape(node))).await?.ok_or_else(|| {
        Failure::new(format!("there is no node {node:?}, or the server runs a release without network.encryption"))
    })?;
    if flags.output.as_deref() == Some("json") {
        std::println!("{report:#}");
        return Ok(ExitCode::SUCCESS);
    }
    let problem = text(&report, "/problem");
    if !problem.is_empty() {
        eprintln!("warning: {problem}");
    }
    if text(&report, "/stage") == "off" {
        eprintln!("node {node} has no tunnels: it is the only node, or network.encryption is off");
    } else {
        print!("{}", paths_table(&report, system::now()).render(flags.no_headers));
    }
    Ok(ExitCode::SUCCESS)
}

fn paths_table(report: &Value, now: Timestamp) -> ObjectTable {
    let row = |peer: &Value| {
        let [path, handshake, mtu] = path_cells(peer, now);
        let field = |key: &str| peer.get(key).and_then(Value::as_str).unwrap_or("-").to_owned();
        vec![field("node"), path, handshake, mtu, field("endpoint"), field("problem")]
    };
    let columns = ["name", "path", "handshake", "mtu", "endpoint", "problem"];
    ObjectTable::plain(&columns, items(report, "peers").iter().map(row).collect())
}

fn path_cells(tunnel: &Value, now: Timestamp) -> [String; 3] {
    let path = tunnel.get("path").and_then(Value::as_str).map(|path| match path {
        "relayed" => format!("relayed:{}", text(tunnel, "/relay")),
        _ => path.to_owned(),
    });
    let number = |key: &str| tunnel.get(key).and_then(Value::as_u64);
    let now = now.since(Timestamp(0)).as_secs();
    let handshake = number("lastHandshake").map(|time| human_duration(now.saturating_sub(time) as i64));
    [path, handshake, number("mtu").map(|mtu| mtu.to_string())].map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
}

/// A server of release 0.1.0 has no `commit` field, and returns the commit of a newer member as part of its version.
fn split_commits(members: &mut Value) {
    let members = members.get_mut("items").and_then(Value::as_array_mut).into_iter().flatten();
    for member in members.filter_map(Value::as_object_mut).filter(|member| !member.contains_key("commit")) {
        let release = member.get("version").and_then(Value::as_str).unwrap_or_default().to_owned();
        let (version, commit) = release.split_once('+').unwrap_or((&release, ""));
        member.insert("version".into(), version.into());
        member.insert("commit".into(), commit.into());
    }
}

/// Uses the term of `shoal status` and the manual.
fn rename_learners(members: &mut Value) {
    for member in members.get_mut("items").and_then(Value::as_array_mut).into_iter().flatten() {
        if text(member, "/role") == "learner" {
            shoal_document::pointer::set(member, "role", "standby");
        }
    }
}

fn table(members: &Value, wide: bool, now: Timestamp) -> ObjectTable {
    let shown = if wide { COLUMNS.len() } else { NARROW };
    let has_paths = items(members, "items").iter().any(|member| member.get("tunnel").is_some());
    let rows = items(members, "items").iter().map(|member| {
        let mut cells = cells(member, wide, now);
        cells.truncate(shown);
        let commit = text(member, "/commit");
        cells.push(if commit.is_empty() { "-".to_owned() } else { commit });
        if has_paths {
            cells.extend(path_cells(member.get("tunnel").unwrap_or(&Value::Null), now));
        }
        cells
    });
    let mut columns: Vec<&str> = COLUMNS.into_iter().take(shown).chain(["commit"]).collect();
    if has_paths {
        columns.extend(PATH_COLUMNS);
    }
    ObjectTable::plain(&columns, rows.collect())
}

fn cells(member: &Value, wide: bool, now: Timestamp) -> Vec<String> {
    let addresses: Vec<&str> = items(member, "addresses").iter().filter_map(Value::as_str).collect();
    let number = |key| member.get(key).and_then(Value::as_u64).map_or_else(|| "-".to_owned(), |n| n.to_string());
    let told = |pointer| Some(text(member, pointer)).filter(|told| !told.is_empty()).unwrap_or_else(|| "-".into());
    let since = text(member, "/since");
    let round_trip = member.get("roundTripMicros").and_then(Value::as_u64);
    vec![
        told("/name"),
        told("/state"),
        number("incarnation"),
        round_trip.map_or_else(|| "-".into(), |micros| short(Duration::from_micros(micros))),
        told("/version"),
        told("/role"),
        if wide && !addresses.is_empty() {
            addresses.join(",")
        } else {
            addresses.first().copied().unwrap_or("-").into()
        },
        age(Some(since.as_str()).filter(|since| !since.is_empty()), now),
        told("/zone"),
        told("/podCIDR"),
        number("generation"),
    ]
}

/// A round trip with three digits: `85µs`, `1.25ms`, `120ms`, `2.5s`.
fn short(time: Duration) -> String {
    let micros = time.as_micros();
    let scaled = |unit: u128, name: &str| {
        let hundredths = micros * 100 / unit;
        let (whole, rest) = (hundredths / 100, hundredths % 100);
        if whole >= 100 || rest == 0 { format!("{whole}{name}") } else { format!("{whole}.{rest:02}{name}") }
    };
    match micros {
        0..1_000 => format!("{micros}µs"),
        1_000..1_000_000 => scaled(1_000, "ms"),
        _ => scaled(1_000_000, "s"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn members_show_what_is_known_of_them() {
        let now = Timestamp::parse("2026-11-20T08:00:00Z").unwrap();
        let mut members = json!({ "me": "a", "localHealth": 0, "items": [
            { "name": "a", "state": "alive", "incarnation": 0, "generation": 3, "roundTripMicros": null,
              "version": "0.2.0+abc1234", "role": "voter", "addresses": ["10.0.0.1:6443", "192.0.2.1:6443"], "zone": "",
              "podCIDR": "10.244.0.0/24", "since": "2026-11-20T07:58:30Z" },
            { "name": "node-b", "state": "suspect", "incarnation": 2, "generation": 1, "roundTripMicros": 1250,
              "version": "0.1.0", "role": "learner", "addresses": [], "zone": "z1", "podCIDR": "", "since": "" },
        ] });
        split_commits(&mut members);
        let narrow = "\
NAME     STATE     INCARNATION   ROUND TRIP   VERSION   ROLE      ADDRESS         AGE         COMMIT
a        alive     0             -            0.2.0     voter     10.0.0.1:6443   90s         abc1234
node-b   suspect   2             1.25ms       0.1.0     learner   -               <unknown>   -
";
        assert_eq!(table(&members, false, now).render(false), narrow);
        let wide = table(&members, true, now).render(true);
        assert!(wide.contains("10.0.0.1:6443,192.0.2.1:6443   90s         -    10.244.0.0/24   3"), "{wide}");
        rename_learners(&mut members);
        assert_eq!(table(&members, false, now).render(false), narrow.replace("learner", "standby"));
    }

    #[test]
    fn encrypted_paths_follow_the_released_columns() {
        let now = Timestamp(100_000_000);
        let words = |mut table: ObjectTable| table.render(false).split_whitespace().collect::<Vec<_>>().join(" ");
        let tunnel = json!({ "node": "b", "path": "relayed", "relay": "c", "lastHandshake": 88, "mtu": 1420 });
        let members = json!({ "items": [{ "name": "a" }, { "name": "b", "tunnel": tunnel }] });
        let all = words(table(&members, false, now));
        assert!(all.contains("COMMIT PATH HANDSHAKE MTU a") && all.ends_with("- relayed:c 12s 1420"), "{all}");
        let paths = words(paths_table(&json!({ "peers": [tunnel] }), now));
        assert_eq!(paths, "NAME PATH HANDSHAKE MTU ENDPOINT PROBLEM b relayed:c 12s 1420 - -");
    }

    #[test]
    fn round_trips_have_the_unit_that_fits() {
        for (micros, expect) in
            [(0, "0µs"), (85, "85µs"), (1_000, "1ms"), (1_250, "1.25ms"), (120_900, "120ms"), (2_500_000, "2.50s")]
        {
            assert_eq!(short(Duration::from_micros(micros)), expect);
        }
    }
}
