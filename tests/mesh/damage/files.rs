//! Damaged files outside the store are repaired, and the advice for the others keeps the local volumes.

use std::fs;
use std::path::PathBuf;

use shoal::actors::node::rejoin;

use crate::mesh::harness::{Machine, PATIENCE, Segment, same, wait_until};

const VOLUME_FILE: &str = "volumes/pvc-kept/file";

/// Stops the node, and replaces the content of `files` with bytes that are not text.
fn corrupt(machine: &mut Machine, files: &[&str]) {
    machine.kill_9_if_it_runs();
    for file in files {
        assert!(machine.data.join(file).exists(), "{file}");
        fs::write(machine.data.join(file), b"\xff\xfe damaged").unwrap();
    }
}

fn restart_with_corrupt(machine: &mut Machine, files: &[&str]) {
    corrupt(machine, files);
    machine.up(&[]);
    assert_serves_secret(machine);
}

fn assert_serves_secret(machine: &mut Machine) {
    machine.wait_ready();
    assert_eq!(machine.field("secret/kept", ".data.k"), "dg==");
}

fn found(segment: &Segment) -> Machine {
    let machine = Machine::found(segment, "a", "hollow");
    machine.kubectl(&["create", "secret", "generic", "kept", "--from-literal=k=v"]);
    machine
}

fn wait_for_ca_key(machine: &Machine) -> Vec<u8> {
    wait_until("the node has the CA key", PATIENCE, || {
        same(machine.data.join("pki/ca.crt").exists(), true)?;
        fs::read(machine.data.join("pki/ca.key")).map_err(|error| error.to_string())
    })
}

fn write_volume(machine: &Machine) -> PathBuf {
    let file = machine.data.join(VOLUME_FILE);
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(&file, "data").unwrap();
    file
}

/// Expects the start to fail with `cause`, and runs the first command that the error names.
fn follow_advice(machine: &mut Machine, cause: &str) {
    let log = machine.refused(&[], PATIENCE);
    let (_, advice) = log.rsplit_once(cause).unwrap_or_else(|| panic!("no `{cause}` in {log}"));
    let command = advice.split('`').nth(1).and_then(|command| command.strip_prefix("shoal ")).expect("a command");
    machine.local(&command.split(' ').chain(["--yes"]).collect::<Vec<_>>()).unwrap();
}

#[test]
fn damaged_files_are_rebuilt_or_fetched() {
    let segment = Segment::new();
    let mut a = found(&segment);
    let volume = write_volume(&a);
    let first_key = wait_for_ca_key(&a);
    a.kill_9();
    let entries = super::entries(&a.data).filter(|path| path.is_file());
    let names: Vec<String> = entries.map(|path| path.file_name().unwrap().to_str().unwrap().to_owned()).collect();
    let files: Vec<&str> = names.iter().map(String::as_str).chain(["pki/ca.key"]).collect();
    restart_with_corrupt(&mut a, &files);
    let key = wait_for_ca_key(&a);
    assert!(key != first_key && volume.exists());

    // The only voter and its standby get the key from each other.
    let mut b = Machine::joined(&segment, "b", "hollow", &a, &a.token(&[]));
    wait_for_ca_key(&b);
    restart_with_corrupt(&mut b, &["pki/ca.key", "pki/authorities.crt", "member.json"]);
    assert_eq!(wait_for_ca_key(&b), key);
    restart_with_corrupt(&mut a, &["pki/ca.key"]);
    assert_eq!(wait_for_ca_key(&a), key);
    restart_with_corrupt(&mut b, &["pki/store.keys"]);
    assert!(b.data.join("pki/store-damaged.keys").exists());
}

#[test]
fn advice_for_a_lost_identity_keeps_volumes() {
    follow_advice_on_a_worker(&[(&["pki/node.pem"], "cannot be used")]);
}

#[test]
#[ignore = "slow; the soak step `mounts` runs it"]
fn advice_for_a_lost_membership_keeps_volumes() {
    follow_advice_on_a_worker(&[(&["member.json", "pki/member.json"], "is corrupt"), (&[], "its keys are not in")]);
}

/// Each case has the files to corrupt and the expected error. Without files, `pki` is removed.
fn follow_advice_on_a_worker(cases: &[(&[&str], &str)]) {
    crate::disks::use_separate();
    let segment = Segment::new();
    let a = found(&segment);
    let mut w = Machine::worker(&segment, "w", "hollow", &a);
    let volume = write_volume(&w);
    restart_with_corrupt(&mut w, &["pki/store.keys"]);
    assert!(w.data.join("pki/store-damaged.keys").exists());
    for (files, cause) in cases {
        corrupt(&mut w, files);
        if files.is_empty() {
            crate::disks::wipe(&w.data.join("pki"));
        }
        follow_advice(&mut w, cause);
        wait_until("the name is free", PATIENCE, || a.try_shoal(&["leave", "w", "--force"]));
        w.join(&a, &a.token(&[]));
        assert_serves_secret(&mut w);
        assert!(volume.exists());
    }
}

#[test]
fn advice_for_the_only_store_key_keeps_volumes() {
    let segment = Segment::new();
    let mut a = found(&segment);
    let volume = write_volume(&a);
    let backup = segment.dir().join("cluster.backup");
    a.shoal(&["backup", "--plain", backup.to_str().unwrap()]);
    corrupt(&mut a, &["pki/store.keys"]);
    follow_advice(&mut a, "not a valid store key file");
    let marker = a.data.join("reset");
    assert!(a.refused(&[], PATIENCE).contains(marker.to_str().unwrap()));
    fs::remove_file(marker).unwrap();
    a.up(&[]);
    a.wait_usable();
    a.shoal(&["restore", backup.to_str().unwrap()]);
    assert_serves_secret(&mut a);
    assert!(volume.exists());
}

#[test]
#[ignore = "slow; the soak step `mounts` runs it"]
fn advice_for_the_only_ca_key_keeps_the_workers() {
    let segment = Segment::new();
    let mut a = found(&segment);
    let mut w = Machine::worker(&segment, "w", "hollow", &a);
    corrupt(&mut a, &["pki/ca.key"]);
    a.up(&[]);
    let consent = a.data.join("pki/replace-ca");
    let advice = format!("`touch {}`", consent.display());
    wait_until("the advice is logged", PATIENCE, || same(a.whole_log().contains(&advice), true));
    assert!(!a.data.join("pki/ca.key").exists());
    fs::write(consent, "").unwrap();
    assert_serves_secret(&mut a);
    let ca = fs::read_to_string(a.data.join("pki/ca.crt")).unwrap();
    wait_until("the worker has a certificate of the new CA", PATIENCE, || {
        same(fs::read_to_string(w.data.join("pki/node.pem")).unwrap().contains(&ca), true)
    });
    restart_with_corrupt(&mut w, &[]);
}

#[test]
#[ignore = "slow; the soak step `mounts` runs it"]
fn each_of_three_voters_fetches_a_damaged_ca_key() {
    let segment = Segment::new();
    let a = found(&segment);
    let [b, c] = ["b", "c"].map(|name| Machine::joined(&segment, name, "hollow", &a, &a.token(&[])));
    wait_until("three voters", PATIENCE, || same(a.voters()?.len(), 3));
    let key = wait_for_ca_key(&a);
    for machine in &mut [c, b, a] {
        restart_with_corrupt(machine, &["pki/ca.key"]);
        assert_eq!(wait_for_ca_key(machine), key);
    }
}

#[test]
#[ignore = "the node looks for a leader for 30 s; the soak step `mounts` runs it"]
fn advice_for_a_given_up_store_keeps_its_objects() {
    let segment = Segment::new();
    let mut a = found(&segment);
    a.kill_9();
    rejoin::note(&a.data, &format!("b {}", rejoin::REMOVED)).unwrap();
    let note = a.data.join(rejoin::NOTE);
    let log = a.refused(&[], 2 * PATIENCE);
    assert!(log.contains("remove the note") && log.contains(note.to_str().unwrap()), "{log}");
    fs::remove_file(note).unwrap();
    a.up(&[]);
    assert_serves_secret(&mut a);
}
