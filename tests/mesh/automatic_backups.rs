//! A cluster without any backup setting gets its objects back after a wrong restore, and after the loss of its store.

use std::fs;

use serde_json::Value;

use super::harness::{Machine, PATIENCE, Segment, same, wait_until};

/// `only-copy-of-it` as a Secret has it.
const STORED: &str = "b25seS1jb3B5LW9mLWl0";

fn list(api: &Machine) -> Result<Value, String> {
    serde_json::from_str(&api.try_shoal(&["backup", "list", "-o=json"])?).map_err(|error| error.to_string())
}

/// The paths of the backups on `node` whose names contain `occasion`.
fn paths(api: &Machine, node: &str, occasion: &str) -> Result<Vec<String>, String> {
    let list = list(api)?;
    let files = list["items"].as_array().into_iter().flatten().filter(|file| file["node"] == node);
    let paths = files.filter_map(|file| file["path"].as_str());
    Ok(paths.filter(|path| path.contains(occasion)).map(str::to_owned).collect())
}

fn first(api: &Machine, node: &str, occasion: &str) -> String {
    wait_until("a backup", PATIENCE, || paths(api, node, occasion)?.into_iter().next().ok_or_else(|| "none".to_owned()))
}

fn has_secret(api: &Machine) -> bool {
    api.kubectl(&["get", "secrets", "-o=jsonpath={.items[*].data.key}"]) == STORED
}

/// Returns what the restore printed to stderr.
fn restore(api: &Machine, arguments: &[&str]) -> String {
    let mut command = api.command(crate::cluster::node::SHOAL);
    let output = command.arg("restore").args(arguments).args(["--server", &format!("https://{}", api.at())]).output();
    let output = output.expect("the command runs");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn automatic_backups_take_back_a_restore_and_outlive_the_store() {
    let segment = Segment::new();
    let mut a = Machine::found(&segment, "a", "hollow");
    let early = first(&a, "a", "scheduled");
    let mut b = Machine::joined(&segment, "b", "hollow", &a, &a.token(&[]));
    first(&a, "b", "scheduled");
    let key = |machine: &Machine| fs::read_to_string(machine.data.join("backup.key")).expect("the key file");
    assert_eq!(key(&a), key(&b), "the replicas share one key");
    a.kubectl(&["create", "secret", "generic", "database", "--from-literal=key=only-copy-of-it"]);

    let printed = restore(&a, &[&early]);
    assert!(!has_secret(&a));
    let way_back = printed.lines().find_map(|line| line.split_once("sudo shoal restore ")).expect(&printed).1;
    let saved = first(&a, "a", "before-restore");
    assert!([saved.clone(), first(&a, "b", "before-restore")].contains(&way_back.to_owned()), "{printed}");
    assert!(a.has_on_disk("age-encryption.org") && !a.has_on_disk(STORED));
    restore(&a, &[way_back]);
    assert!(has_secret(&a));

    // An interrupted restore without a backup of its own must not be offered that of an earlier restore.
    a.kubectl(&["create", "--raw", "/shoal/v1/restore/begin", "-f", "/dev/null"]);
    let printed = restore(&a, &[way_back]);
    assert!(printed.contains("unfinished restore") && !printed.contains("sudo shoal restore"), "{printed}");

    // A backup that fails blocks no restore.
    b.kill_9();
    let directory = a.data.join("automatic-backups");
    let moved = segment.dir().join("moved");
    let own = segment.dir().join("own.backup").display().to_string();
    a.shoal(&["backup", "--plain", &own]);
    fs::rename(&directory, &moved).expect("a rename");
    fs::write(&directory, "").expect("a file");
    let printed = restore(&a, &[&own]);
    assert!(printed.contains("cannot be taken back") && printed.contains("Not a directory"), "{printed}");
    fs::remove_file(&directory).and_then(|()| fs::rename(&moved, &directory)).expect("a rename");
    restore(&a, &[&own]);

    a.terminate_node_process();
    fs::remove_dir_all(a.data.join("store"))
        .and_then(|()| fs::remove_file(a.data.join("member.json")))
        .expect("removed");
    a.up(&[]);
    a.wait_usable();
    assert!(!has_secret(&a));
    let former = wait_until("the list names the former cluster", PATIENCE, || {
        list(&a)?["automatic"][0]["former"]["path"].as_str().map(str::to_owned).ok_or_else(|| "none".to_owned())
    });
    restore(&a, &[&former]);
    assert!(has_secret(&a));

    a.shoal(&["config", "set", "backup.automatic=false"]);
    wait_until("no backup is taken", PATIENCE, || {
        same(restore(&a, &[&own]).contains("backup.automatic is false"), true)
    });
}
