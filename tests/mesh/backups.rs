//! Backups of a cluster that is written to, and a cluster brought back to one while it runs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use serde_json::Value;
use shoal::store::backup::{BackupReader, Object};

use super::harness::clients::Clients;
use super::harness::history::History;
use super::harness::{Machine, PATIENCE, Segment, same, wait_until};
use super::quorum::{available, deployment};

/// Made by the schedule long ago, the third one last.
const OLD: [&str; 3] =
    ["shoal-2024-01-01T00-00-00Z.backup", "shoal-2024-01-02T00-00-00Z.backup", "shoal-2024-01-03T00-00-00Z.backup"];
/// What a leader left that died while it wrote one.
const DRAFT: &str = "shoal-2024-01-04T00-00-00Z.backup.part";

#[test]
fn a_cluster_is_backed_up_under_load_and_brought_back_while_it_runs() {
    let segment = Segment::new();
    let scheduled = segment.dir().join("scheduled");
    fs::create_dir(&scheduled).expect("a directory");
    for name in OLD.iter().chain(&[DRAFT, "notes.txt"]) {
        fs::write(scheduled.join(name), "old").expect("a file");
    }
    let mut machines = three(&segment, &scheduled);
    let made = wait_until("the leader backs up, and forgets the oldest", PATIENCE, || {
        let new = files(&scheduled).into_iter().find(|name| !OLD.contains(&name.as_str()) && name != "notes.txt");
        let new = new.ok_or("nothing new")?;
        same(files(&scheduled), BTreeSet::from([OLD[2].into(), new.clone(), "notes.txt".into()]))?;
        Ok(new)
    });
    assert!(read(&scheduled.join(&made)).0 > 0);

    let [a, b, c] = machines.each_ref();
    let token = b.token(&[]);
    // What runs on a node that is off is not confirmed to have ended.
    a.kubectl(&["cordon", "a"]);
    a.apply(&deployment("web", 2));
    b.kubectl(&["create", "configmap", "kept", "--from-literal=k=before"]);
    wait_until("pods run", PATIENCE, || available(c, "web", 2));
    let clients = Clients::start(&[a, b, c]);
    let file = segment.dir().join("cluster.backup");
    let path = file.to_str().expect("a plain path");
    let told = c.shoal(&["backup", "--plain", path]);
    assert!(told.contains("objects as of revision"), "{told}");
    assert_eq!(fs::metadata(&file).expect("the file").permissions().mode() & 0o777, 0o600, "Secrets are in it");
    unwritable(c, &segment);
    unusable(c, &file);
    clients.wait_progress();
    is_of_one_revision(&file, &clients.judge());

    b.shoal(&["token", "revoke", token.split('.').nth(2).expect("an id")]);
    let [a, b, c] = machines.each_mut();
    // Another one leads, a day later.
    a.kill_9();
    fs::rename(scheduled.join(&made), scheduled.join(OLD[0])).expect("renamed");
    let before = spoil(b, c);
    c.shoal(&["restore", path]);
    is_back(b, c, &before, path);
    a.up(&[]);
    a.wait_ready();
    wait_until("who was away has it too", PATIENCE, || {
        same(a.try_kubectl(&["get", "configmap", "kept", "-o=jsonpath={.data.k}"])?, "before".into())
    });
    wait_until("the pods run again", PATIENCE, || available(a, "web", 2));
    let next = wait_until("the next leader backs up", PATIENCE, || {
        let mut all = files(&scheduled).into_iter();
        let new = all.find(|name| name.ends_with(".backup") && !OLD.contains(&name.as_str()));
        new.ok_or_else(|| format!("{:?}", files(&scheduled)))
    });
    assert!(read(&scheduled.join(&next)).1.contains_key("configmaps/default/shared-1"));
    wait_until("the list shows each file once", PATIENCE, || {
        let listed = listed(a)?.into_iter().map(|file| file["path"].as_str().unwrap_or_default().to_owned());
        same(listed.collect::<Vec<_>>(), [OLD[2], &next].map(|name| scheduled.join(name).display().to_string()).into())
    });
}

/// The files of the schedule.
fn listed(api: &Machine) -> Result<Vec<Value>, String> {
    let list = serde_json::from_str::<Value>(&api.try_shoal(&["backup", "list", "-o", "json"])?);
    let items = list.ok().and_then(|list| list.get("items")?.as_array().cloned()).ok_or("no items")?;
    Ok(items.into_iter().filter(|file| !file["path"].to_string().contains("/automatic-backups/")).collect())
}

fn service(namespace: &str, address: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Service\nmetadata: {{name: web, namespace: {namespace}}}\n\
         spec: {{type: NodePort, clusterIP: '{address}', ports: [{{port: 80, nodePort: 30080}}]}}\n"
    )
}

#[test]
fn a_failing_backup_schedule_is_reported_and_one_namespace_is_restored_alone() {
    let segment = Segment::new();
    let (blocked, scheduled) = (segment.dir().join("blocked"), segment.dir().join("scheduled"));
    fs::write(&blocked, "").expect("a file");
    let a = Machine::found(&segment, "a", "hollow");
    a.kubectl(&["create", "namespace", "shop"]);
    a.apply(&service("shop", ""));
    let address = a.kubectl(&["get", "service", "web", "-n=shop", "-o=jsonpath={.spec.clusterIP}"]);

    a.shoal(&["config", "set", &format!("backup.directory={}", blocked.join("x").display())]);
    wait_until("the failure shows", PATIENCE, || {
        let status = a.try_shoal(&["status"])?;
        same(status.lines().next().is_some_and(|line| line.contains("scheduled backups are failing on a")), true)
    });
    wait_until("the failure is an event", PATIENCE, || {
        let events = a.try_kubectl(&["get", "events", "--field-selector=reason=BackupFailed"])?;
        same(events.contains("Not a directory"), true)
    });
    let metrics = a.kubectl(&["get", "--raw", "/metrics"]);
    assert!(metrics.contains("shoal_backup_last_success_timestamp_seconds 0"), "{metrics}");
    assert!(metrics.contains("shoal_backup_failures_total ") && !metrics.contains("shoal_backup_failures_total 0"));
    a.shoal(&["config", "set", &format!("backup.directory={}", scheduled.display())]);
    let file = wait_until("a backup is listed", PATIENCE, || listed(&a)?.pop().ok_or_else(|| "none".to_owned()));
    assert_eq!((&file["node"], &file["encrypted"]), (&"a".into(), &false.into()));
    assert!(!a.shoal(&["status"]).contains("are failing"));

    let path = file["path"].as_str().expect("a path");
    a.kubectl(&["delete", "service", "web", "-n=shop"]);
    a.apply(&service("default", &address));
    for namespace in ["shop", "default"] {
        a.kubectl(&["create", "configmap", "late", "-n", namespace]);
    }
    let planned = a.shoal(&["restore", path, "-n", "shop", "--dry-run"]);
    assert!(planned.contains("create  services/shop/web\n") && planned.contains("delete  configmaps/shop/late\n"));
    assert!(!planned.contains("/default/"), "{planned}");
    assert!(
        a.try_shoal(&["restore", path, "-n", "typo"]).expect_err("no such namespace").contains("not in the backup")
    );
    a.shoal(&["restore", path, "-n", "shop"]);
    let late =
        a.kubectl(&["get", "configmaps", "-A", "--field-selector=metadata.name=late", "-o=jsonpath={..namespace}"]);
    assert_eq!(late, "default");
    assert_eq!(a.field("service/web", ".spec.clusterIP"), address);
    assert_ne!(a.kubectl(&["get", "service", "web", "-n=shop", "-o=jsonpath={.spec.clusterIP}"]), address);
}

#[test]
fn secrets_are_plain_on_no_disk_and_an_encrypted_backup_brings_them_into_an_empty_cluster() {
    /// `hunter2hunter2!` as a Secret has it.
    const STORED: &str = "aHVudGVyMmh1bnRlcjIh";
    let segment = Segment::new();
    let [identity, passphrase, scheduled, for_key, for_phrase] =
        ["identity", "passphrase", "scheduled", "key.backup", "phrase.backup"]
            .map(|name| segment.dir().join(name).display().to_string());
    #[expect(deprecated, reason = "X25519 keys are what `age-keygen` writes")]
    let key = age::x25519::Identity::generate();
    fs::write(&identity, age::secrecy::ExposeSecret::expose_secret(&key.to_string())).expect("a file");
    fs::write(&passphrase, "a long passphrase\n").expect("a file");
    let mut a = Machine::found(&segment, "a", "hollow");
    a.kubectl(&["create", "secret", "generic", "database-password", "--from-literal=k=hunter2hunter2!"]);
    assert!(a.has_on_disk("database-password") && !a.has_on_disk(STORED));
    let refused = a.try_shoal(&["backup", &for_key]).expect_err("there is no key");
    assert!(refused.contains("--passphrase-file") && refused.contains("--plain"), "{refused}");
    assert!(!Path::new(&for_key).exists());
    a.shoal(&["backup", &for_key, "--plain"]);
    assert_eq!(fs::metadata(&for_key).expect("the file").permissions().mode() & 0o777, 0o600);
    assert!(read(Path::new(&for_key)).1.contains_key("secrets/default/database-password"), "the file is plain");
    a.kill_9();
    a.set("SHOAL_BACKUP_DIRECTORY", &scheduled);
    a.set("SHOAL_BACKUP_RECIPIENTS", &key.to_public().to_string());
    a.up(&[]);
    a.wait_ready();
    a.shoal(&["backup", &for_key]);
    a.shoal(&["backup", &for_phrase, "--passphrase-file", &passphrase]);
    let by_schedule = wait_until("one is made by the schedule", PATIENCE, || {
        let all = fs::read_dir(&scheduled).into_iter().flatten().flatten();
        all.map(|file| file.path().display().to_string()).find(|name| name.ends_with(".backup")).ok_or("none".into())
    });

    let empty = Machine::found(&segment, "empty", "hollow");
    let (by_key, by_phrase) = (["--identity-file", &identity], ["--passphrase-file", &passphrase]);
    for (file, right, wrong) in
        [(for_key, by_key, by_phrase), (by_schedule, by_key, by_phrase), (for_phrase, by_phrase, by_key)]
    {
        assert!(!String::from_utf8_lossy(&fs::read(&file).expect("the file")).contains(STORED));
        assert!(empty.try_shoal(&["restore", &file]).expect_err("no key").contains("it is encrypted"));
        assert!(
            empty
                .try_shoal(&["restore", &file, wrong[0], wrong[1]])
                .expect_err("not its key")
                .contains("cannot be decrypted")
        );
        empty.shoal(&["restore", &file, right[0], right[1]]);
        assert_eq!(empty.field("secret/database-password", ".data.k"), STORED);
        empty.kubectl(&["delete", "secret", "database-password"]);
    }
}

/// Three voters that back up to one directory; a leads.
fn three(segment: &Segment, scheduled: &Path) -> [Machine; 3] {
    let settings = format!(
        "default_toleration = \"300s\"\n[backup]\ndirectory = {:?}\nevery = \"24h\"\nkeep = 2",
        scheduled.display()
    );
    let mut a = Machine::tuned(segment, "a", "hollow", &settings);
    a.up(&[]);
    a.wait_ready();
    let token = a.token(&[]);
    let [b, c] = ["b", "c"].map(|name| {
        let mut machine = Machine::tuned(segment, name, "hollow", &settings);
        machine.join(&a, &token);
        machine.wait_ready();
        machine
    });
    let all = ["a", "b", "c"].map(str::to_owned).into();
    wait_until("three vote", PATIENCE, || same(c.voters()?, BTreeSet::clone(&all)));
    [a, b, c]
}

fn files(dir: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(dir).expect("the directory");
    entries.map(|entry| entry.expect("an entry").file_name().into_string().expect("a plain name")).collect()
}

/// All of a sound backup.
fn read(file: &Path) -> (u64, BTreeMap<String, Object>) {
    let mut reader = BackupReader::open(fs::File::open(file).expect("the file")).expect("a backup");
    let mut objects = BTreeMap::new();
    while let Some(object) = reader.next_object().expect("a sound backup") {
        let key = &object.key;
        objects.insert(format!("{}/{}/{}", key.resource, key.namespace, key.name), object);
    }
    (reader.head().revision, objects)
}

/// Every object that clients wrote is as its last write at the backup's revision or before left it.
fn is_of_one_revision(file: &Path, history: &History) {
    let (revision, objects) = read(file);
    let written = |from, to| history.written.iter().filter(|one| from < one.revision && one.revision <= to).count();
    assert!(written(0, revision) > 0 && written(revision, u64::MAX) > 0, "it was made amid the writes");
    for key in history.operations.keys() {
        let object = objects.get(&format!("configmaps/default/{key}")).expect("every object is in it");
        let object: Value = serde_json::from_slice(&object.value).expect("JSON");
        let text = |pointer| object.pointer(pointer).and_then(Value::as_str).expect("a text").to_owned();
        let is: u64 = text("/metadata/resourceVersion").parse().expect("a revision");
        assert!(is <= revision, "{key} at {is} in a backup of {revision}");
        let last = history.changes.iter().rfind(|change| change.key == *key && change.revision <= revision);
        let last = last.map_or_else(|| "0".to_owned(), |change| change.value.to_string());
        assert_eq!(text("/data/value"), last, "{key} in a backup of {revision}");
    }
}

/// A backup that cannot be written says where, and leaves nothing behind.
fn unwritable(api: &Machine, segment: &Segment) {
    let file = segment.dir().join("notes");
    fs::write(&file, "mine").expect("a file");
    for path in [segment.dir().join("missing/x.backup"), file.join("x.backup"), "/proc/x.backup".into()] {
        let path = path.to_str().expect("a plain path");
        let refused = api.try_shoal(&["backup", "--plain", path]).expect_err("nothing can be written there");
        assert!(refused.contains(&format!("cannot write {path}")), "{refused}");
    }
    assert_eq!(fs::read_to_string(&file).expect("the file"), "mine");
    let left: Vec<String> = files(segment.dir()).into_iter().filter(|name| name.ends_with(".part")).collect();
    assert_eq!(left, Vec::<String>::new());
}

/// What is no sound backup changes nothing; the clients' history would show it.
fn unusable(api: &Machine, sound: &Path) {
    let bytes = fs::read(sound).expect("the file");
    let bad = sound.with_extension("bad");
    let value = br#""k":"before""#;
    let at = bytes.windows(value.len()).position(|found| found == value).expect("what was written is in it");
    let mut flipped = bytes.clone();
    flipped[at + 5] ^= 1;
    for (content, says) in [
        (&flipped[..], "the backup is incomplete or corrupt: the checksum of an object does not match"),
        (&bytes[..bytes.len() - 1], "the backup is incomplete or corrupt: the data is truncated"),
        (&bytes[..bytes.len() / 3], "the backup is incomplete or corrupt: the data is truncated"),
        (
            b"apiVersion: v1\nkind: List\n",
            "the backup is incomplete or corrupt: the file does not start with a backup header that this release supports",
        ),
        (b"", "the backup is incomplete or corrupt: the file is too short"),
    ] {
        fs::write(&bad, content).expect("a file");
        let refused = api.try_shoal(&["restore", bad.to_str().expect("a plain path")]).expect_err("it is no backup");
        assert!(refused.contains(says) && refused.contains("cluster.bad"), "{refused}");
    }
    fs::remove_file(&bad).expect("removed");
    let refused = api.try_shoal(&["restore", bad.to_str().expect("a plain path")]).expect_err("it is not there");
    assert!(refused.contains("cluster.bad: No such file"), "{refused}");
}

/// What a restore must not bring back, and where it begins.
struct Before {
    revision: u64,
    uid: String,
    tokens: String,
    nodes: String,
    epochs: BTreeMap<String, u64>,
}

/// Changes everything that was backed up: deletes, changes, creates.
fn spoil(b: &Machine, c: &Machine) -> Before {
    wait_until("writes go on", PATIENCE, || b.try_kubectl(&["label", "--overwrite", "node", "b", "since=backup"]));
    let uid = b.kubectl(&["get", "deployment", "web", "-o=jsonpath={.metadata.uid}"]);
    b.kubectl(&["delete", "deployment", "web"]);
    wait_until("its pods are gone", PATIENCE, || {
        same(b.try_kubectl(&["get", "pods", "-l=app=web", "-o=name"])?, String::new())
    });
    b.kubectl(&["create", "configmap", "late"]);
    b.kubectl(&["delete", "configmap", "shared-0"]);
    b.kubectl(&["patch", "configmap", "kept", "-p", r#"{"data":{"k":"after"}}"#]);
    let list: Value = serde_json::from_str(&b.kubectl(&["get", "--raw", "/api/v1/configmaps"])).expect("a list");
    let revision = list["metadata"]["resourceVersion"].as_str().expect("a revision").parse().expect("a number");
    Before { revision, uid, tokens: c.shoal(&["token", "list"]), nodes: since(c), epochs: epochs(c).expect("leases") }
}

fn since(api: &Machine) -> String {
    api.kubectl(&["get", "node", "b", "-o=jsonpath={.metadata.uid} {.metadata.labels.since}"])
}

fn epochs(api: &Machine) -> Result<BTreeMap<String, u64>, String> {
    let list = api.try_kubectl(&["get", "leases", "-n=kube-system", "-o", "json"])?;
    let list: Value = serde_json::from_str(&list).map_err(|error| error.to_string())?;
    let name = |lease: &Value| lease["metadata"]["name"].as_str().unwrap_or_default().to_owned();
    let epoch = |lease: &Value| lease["spec"]["leaseTransitions"].as_u64().unwrap_or_default();
    Ok(list["items"].as_array().ok_or("no list")?.iter().map(|lease| (name(lease), epoch(lease))).collect())
}

fn is_back(b: &Machine, c: &Machine, before: &Before, path: &str) {
    assert_eq!(b.kubectl(&["get", "deployment", "web", "-o=jsonpath={.metadata.uid}"]), before.uid);
    // What must not come back did not.
    assert_eq!((c.shoal(&["token", "list"]), since(c)), (before.tokens.clone(), before.nodes.clone()));
    let now = epochs(c).expect("leases");
    assert!(before.epochs.iter().all(|(actor, epoch)| now[actor] >= *epoch), "{:?}, then {now:?}", before.epochs);
    // A watch from before it, at the other node, tells each change once, at new revisions.
    let changes =
        format!("/api/v1/namespaces/default/configmaps?watch=1&timeoutSeconds=2&resourceVersion={}", before.revision);
    let told = b.kubectl(&["get", "--raw", &changes]);
    let events = told.lines().map(|line| serde_json::from_str::<Value>(line).expect("an event"));
    let mut seen: Vec<(String, String, u64)> = events
        .map(|event| {
            let text = |pointer| event.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned();
            let revision = text("/object/metadata/resourceVersion").parse().expect("a revision");
            (text("/type"), text("/object/metadata/name"), revision)
        })
        .collect();
    assert!(seen.iter().all(|(.., revision)| *revision > before.revision), "{seen:?}");
    let names: BTreeSet<&str> = seen.iter().map(|(_, name, _)| name.as_str()).collect();
    assert_eq!(names.len(), seen.len(), "each changed once: {seen:?}");
    seen.sort();
    // The clients wrote the others on after the backup.
    let seen: Vec<(&str, &str)> = seen.iter().map(|(kind, name, _)| (kind.as_str(), name.as_str())).collect();
    let by_clients = |one: &(&str, &str)| one.0 == "MODIFIED" && one.1.starts_with("shared-");
    let (clients, mine): (Vec<(&str, &str)>, Vec<(&str, &str)>) = seen.into_iter().partition(by_clients);
    assert_eq!(mine, vec![("ADDED", "shared-0"), ("DELETED", "late"), ("MODIFIED", "kept")]);
    assert!(!clients.is_empty());
    assert!(c.shoal(&["restore", "--abandon"]).contains("no restore is in progress"));
    let again = c.shoal(&["restore", path, "--dry-run"]);
    assert!(again.contains("would have: created 0"), "{again}");
}
