//! Both ends of a transfer, on real directories.

use std::fs;
use std::sync::Arc;

use super::TargetEnd;
use crate::agent::volume_move::link::{Checkpoint, LinkMessage, TransferLink, TransferOffer};
use crate::testing::pipe;
use shoal_runtime::volume::{CopySettings, LocalVolumes};
use shoal_transfer::CopySource;

/// Verifies a copy, damages it, and verifies it again. Returns the errors of the target and of the source.
fn damaged_transfer(offer: &str) -> (String, String) {
    let is_extended = serde_json::from_str::<TransferOffer>(offer).unwrap().is_extended;
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let _context = runtime.enter();
    let directory = tempfile::tempdir().unwrap();
    let [from, to] = ["from", "to"].map(|name| directory.path().join(name));
    fs::create_dir_all(from.join("base")).unwrap();
    for name in ["base/first", "base/rows", "last"] {
        fs::write(from.join(name), name).unwrap();
    }
    let (near, far) = pipe();
    let mut end = TargetEnd {
        link: TransferLink::new(far, Arc::default()).unwrap(),
        local: Arc::new(LocalVolumes::new(directory.path().to_owned(), CopySettings::default())),
        path: to.clone(),
        control: Arc::default(),
        verifier: None,
        is_extended,
        _lock: Arc::new(Arc::new(tokio::sync::Mutex::new(())).try_lock_owned().unwrap()),
    };
    let target = std::thread::spawn(move || end.receive());
    let mut link = TransferLink::new(near, Arc::default()).unwrap();
    let mut source = CopySource::open(&from).unwrap().with_legacy_peer(!is_extended);
    link.read_ack(&source).unwrap();
    source.pass(&mut link, &|| false).unwrap();
    let checkpoint = |is_last| LinkMessage::Checkpoint(Checkpoint { digest: source.digest(), verifies: true, is_last });
    link.write(&checkpoint(false)).unwrap();
    link.read_ack(&source).unwrap();
    fs::write(to.join("base/rows"), "other").unwrap();
    link.write(&checkpoint(true)).unwrap();
    // An older source knows no message that could follow.
    let sent = if is_extended { link.read_ack(&source) } else { link.read().map(drop) };
    drop(link);
    (target.join().unwrap().unwrap_err().to_string(), sent.unwrap_err().to_string())
}

#[test]
fn mismatch_names_the_path_unless_the_source_is_older() {
    for (offer, expected) in [
        (r#"{"volume":"v","id":"1","needed_bytes":1,"is_extended":true}"#, "is in base/rows;"),
        (r#"{"volume":"v","id":"1","needed_bytes":1}"#, "its checksum is"),
    ] {
        let (target, source) = damaged_transfer(offer);
        assert!(target.contains(expected), "{target}");
        assert!(source.contains("the connection to the other node failed"), "{source}");
    }
}
