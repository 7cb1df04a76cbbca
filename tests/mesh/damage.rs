//! Files of a store that were changed on disk while their node was off: a voter begins anew with what the others have; who
//! is alone refuses to start, and changes nothing.

#[cfg(test)]
mod files;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::harness::clients::Clients;
use super::harness::{Machine, PATIENCE, Segment, same, wait_until};

/// States are written early, so that there are some to damage.
const SETTINGS: &str = "default_toleration = \"300s\"\n[store]\nsnapshot_bytes = \"64Ki\"";
/// How soon who cannot be helped ends.
const ENDS: Duration = Duration::from_mins(1);

#[test]
fn a_damaged_voter_begins_anew_under_load_and_nothing_acknowledged_is_lost() {
    crate::disks::use_separate();
    let segment = Segment::new();
    let mut machines = ["a", "b", "c"].map(|name| Machine::tuned(&segment, name, "hollow", SETTINGS));
    let [a, b, c] = machines.each_mut();
    a.up(&[]);
    a.wait_ready();
    let token = a.token(&[]);
    for machine in [b, c] {
        machine.join(a, &token);
        machine.wait_ready();
    }
    let all = ["a", "b", "c"].map(str::to_owned);
    wait_until("three vote", PATIENCE, || same(machines[2].voters()?, all.clone().into()));
    let clients = Clients::start(&machines.each_ref());
    // The founder leads.
    for (victim, folder) in [(0, "log"), (2, "state")] {
        let number = raft_id(&machines[1], &machines[victim].name).expect("it is a member");
        let dir = machines[victim].data.join("store").join(folder);
        wait_until("there is a file to damage", PATIENCE, || newest(&dir).map(drop));
        machines[victim].kill_9();
        let damaged = newest(&dir).expect("a file");
        damage(&damaged);
        clients.wait_progress();
        machines[victim].up(&[]);
        machines[victim].wait_ready();
        wait_until("it votes again, under a new number", PATIENCE, || {
            same(machines[1].voters()?, all.clone().into())?;
            let now = raft_id(&machines[1], &machines[victim].name)?;
            if now == number { Err(format!("still {now}")) } else { Ok(()) }
        });
        let (name, said) = (&machines[victim].name, machines[victim].whole_log());
        let file = damaged.file_name().and_then(|name| name.to_str()).expect("a plain name");
        assert!(said.contains("the store is unusable") && said.contains(file), "{said}");
        assert!(said.contains("moved the old store aside"), "{said}");
        wait_until("its Node tells", PATIENCE, || {
            let field = format!("--field-selector=reason=ReplicaRebuilt,involvedObject.name={name}");
            let told = machines[1].try_kubectl(&["get", "events", "-A", &field, "-o=jsonpath={.items[*].message}"])?;
            if told.contains(file) { Ok(()) } else { Err(told) }
        });
        clients.wait_progress();
    }
    clients.judge();
}

#[test]
fn the_only_voter_refuses_damage_and_changes_nothing() {
    let segment = Segment::new();
    let mut alone = Machine::tuned(&segment, "alone", "hollow", SETTINGS);
    alone.up(&[]);
    alone.wait_usable();
    alone.kubectl(&["create", "configmap", "kept", "--from-literal=k=v"]);
    let store = alone.data.join("store");
    let pad = format!("--from-literal=k={}", "x".repeat(100_000));
    alone.kubectl(&["create", "configmap", "big", &pad]);
    wait_until("a state is written", PATIENCE, || newest(&store.join("state")).map(drop));
    // What is damaged must not be the last write, which may have been cut off.
    alone.kubectl(&["create", "configmap", "last"]);
    alone.kill_9();
    for folder in ["log", "state"] {
        let file = newest(&store.join(folder)).expect("a file");
        damage(&file);
        let before = contents(&store);
        let said = alone.refused(&[], ENDS);
        assert!(said.contains("corrupt") && said.contains(file.to_str().expect("a plain path")), "{said}");
        assert!(contents(&store) == before, "nothing is overwritten");
        damage(&file);
    }
    alone.up(&[]);
    alone.wait_ready();
    assert_eq!(alone.kubectl(&["get", "configmap", "kept", "-o=jsonpath={.data.k}"]), "v");
}

fn raft_id(api: &Machine, node: &str) -> Result<u64, String> {
    let quorum = api.quorum()?;
    let one = quorum["replicas"].as_array().into_iter().flatten().find(|one| one["node"] == node);
    one.and_then(|one| one["raftId"].as_u64()).ok_or(format!("{node} is no replica: {quorum}"))
}

/// The newest segment of a log, or the table of a state.
fn newest(dir: &Path) -> Result<PathBuf, String> {
    let is = |path: &Path, ending: &str| path.extension().is_some_and(|found| found == ending);
    let found = entries(dir).filter(|path| is(path, "log") || (is(path, "table") && dir.join("current").exists()));
    found.max().ok_or(format!("nothing in {}", dir.display()))
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Damages a segment, or every file with keys of a table: after a kill any one of them may be unfinished or superseded.
fn damage(path: &Path) {
    if path.is_file() {
        return flip(path);
    }
    let has_bytes = |file: &PathBuf| file.metadata().is_ok_and(|file| file.len() > 0);
    entries(&path.join("keyspaces/1/tables")).filter(has_bytes).for_each(|file| flip(&file));
}

/// Flips a bit in the middle of what is written in a file; again, and it is as before.
fn flip(path: &Path) {
    let bytes = fs::read(path).expect("the file");
    let written = bytes.iter().rposition(|byte| *byte != 0).expect("something is written");
    let file = fs::File::options().write(true).open(path).expect("the file");
    file.write_all_at(&[bytes[written / 2] ^ 0x10], (written / 2) as u64).expect("it can be changed");
}

/// Every file of a store but those of its table: fjall removes superseded ones when it opens. That the table has lost nothing shows
/// once the damage is undone.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_file() {
            let bytes = fs::read(&path).expect("a file");
            found.insert(path, bytes);
        } else if path.extension().is_none_or(|found| found != "table") {
            found.extend(contents(&path));
        }
    }
    found
}
