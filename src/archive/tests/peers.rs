//! Tests against restic and a real S3 server. `scripts/soak backup-storage` starts the server and runs them.

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use super::rig::{OBJECTS, PASSPHRASE, Rig, digest, fill, noise};
use crate::error::Error;
use crate::files::FileStore;
use crate::location::{RepositoryLocation, RepositorySecrets};
use crate::retention::{expired_forgetting, expired_overall};
use crate::s3::retry::RequestRetry;
use crate::s3::{S3Location, S3Store};
use shoal_model::Backoff;

/// The addresses and keys that the soak step gives the server.
const HTTP: &str = "127.0.0.1:8333";
const HTTPS: &str = "localhost:8443";
const KEY_ID: &str = "backup";
const SECRET_KEY: &str = "not-a-real-key";

fn restic(repository: &str, arguments: &[&str]) -> Vec<u8> {
    let mut command = Command::new("restic");
    command
        .env("RESTIC_PASSWORD", PASSPHRASE)
        .env("AWS_ACCESS_KEY_ID", KEY_ID)
        .env("AWS_SECRET_ACCESS_KEY", SECRET_KEY);
    let output = command.args(["--no-cache", "--repo", repository]).args(arguments).output().unwrap();
    assert!(output.status.success(), "restic {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

fn bucket(url: &str, secret_key: &str, s3_ca: Option<String>) -> Arc<dyn FileStore> {
    let s3_credentials = Some(format!("aws_access_key_id = {KEY_ID}\naws_secret_access_key = {secret_key}\n"));
    let secrets = RepositorySecrets { s3_credentials, s3_ca, ..RepositorySecrets::default() };
    RepositoryLocation::parse(&format!("s3:{url}")).unwrap().connect(&secrets).unwrap()
}

/// Forwards to the server, and cuts a connection once `budget` bytes were sent. The budget then becomes `heals`.
fn cutting_proxy(budget: Arc<AtomicI64>, heals: Arc<AtomicI64>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let mut server = TcpStream::connect(HTTP).unwrap();
            let mut responses = (server.try_clone().unwrap(), client.try_clone().unwrap());
            std::thread::spawn(move || io::copy(&mut responses.0, &mut responses.1));
            let budget = budget.clone();
            let heals = heals.clone();
            std::thread::spawn(move || {
                let mut buffer = vec![0; 1 << 16];
                while let Ok(count @ 1..) = client.read(&mut buffer) {
                    if budget.fetch_sub(count as i64, Ordering::Relaxed) <= 0 {
                        budget.store(heals.load(Ordering::Relaxed), Ordering::Relaxed);
                        break;
                    }
                    let _ = server.write_all(&buffer[..count]);
                }
                let _ = (client.shutdown(Shutdown::Both), server.shutdown(Shutdown::Both));
            });
        }
    });
    address
}

#[test]
#[ignore = "needs restic"]
fn restic_checks_and_restores_the_repository() {
    let rig = Rig::new();
    fill(&rig.path("data"));
    rig.back_up(&["data"]).unwrap();
    // Several packs, and a tree of several Zstandard frames.
    fs::write(rig.path("data/large"), noise(1, 20 << 20)).unwrap();
    (0..2500).for_each(|nth| fs::write(rig.path(&format!("data/{nth:0250}")), "x").unwrap());
    let backup = rig.back_up(&["data"]).unwrap();
    // Pruning rewrites the indexes.
    restic(rig.path("repo/volumes/data").to_str().unwrap(), &["check", "--read-data"]);
    rig.repository.prune(|backups| expired_overall(backups, 1)).unwrap();
    let path = |relative| rig.path(relative).display().to_string();
    for repository in ["repo/cluster", "repo/volumes/data"] {
        restic(&path(repository), &["check", "--read-data"]);
    }
    assert_eq!(restic(&path("repo/cluster"), &["dump", "latest", "/objects.backup"]), OBJECTS);
    restic(&path("repo/volumes/data"), &["restore", "latest", "--tag", &backup.id, "--target", &path("restored")]);
    assert_eq!(digest(&rig.path("restored/volume")), digest(&rig.path("data")));
}

#[test]
#[ignore = "needs SeaweedFS and restic"]
fn s3_bucket_that_fails_halfway_loses_nothing() {
    let budget = Arc::new(AtomicI64::new(i64::MAX));
    let heals = Arc::new(AtomicI64::new(0));
    let proxy = cutting_proxy(budget.clone(), heals.clone());
    let location = S3Location::parse(&format!("http://{proxy}/backups/site/a")).unwrap();
    let mut store = S3Store::new(&location, rusty_s3::Credentials::new(KEY_ID, SECRET_KEY), None).unwrap();
    store.retry =
        RequestRetry::new(Backoff::new(Duration::from_millis(50), Duration::from_secs(1)), Duration::from_secs(30));
    let rig = Rig::with_store(|_| Arc::new(store));
    fill(&rig.path("data"));
    fill(&rig.path("gone"));
    let first = rig.back_up(&["data", "gone"]).unwrap();
    fs::write(rig.path("data/large"), noise(1, 40 << 20)).unwrap();
    budget.store(20 << 20, Ordering::Relaxed);
    let failure = rig.back_up(&["data"]).unwrap_err();
    assert!(matches!(failure, Error::Io(_)) && failure.to_string().contains("in bucket backups"), "{failure}");
    assert!(!failure.to_string().contains("X-Amz"), "{failure}");

    heals.store(i64::MAX, Ordering::Relaxed);
    budget.store(20 << 20, Ordering::Relaxed);
    assert_eq!(rig.ids(), [&*first.id]);
    let second = rig.back_up(&["data"]).expect("one cut is retried");
    let direct = bucket(&format!("http://{HTTP}/backups/site/a"), SECRET_KEY, None);
    // The failed backup could not release its lock.
    for (lock, _) in direct.list("locks").unwrap() {
        direct.write(&lock, "2020-01-01T00:00:00Z".into()).unwrap();
    }
    assert_eq!(
        rig.repository.prune(|backups| expired_forgetting(backups, 1, &["gone".into()])).unwrap(),
        [first.id].into()
    );
    assert_eq!((rig.problems(), direct.list("volumes/gone").unwrap()), (vec![], vec![]));
    assert_eq!(digest(&rig.restore(&second, "restored").unwrap()), digest(&rig.path("data")));
    restic(&format!("s3:http://{HTTP}/backups/site/a/volumes/data"), &["check", "--read-data"]);
}

#[test]
#[ignore = "needs SeaweedFS"]
fn s3_listing_has_several_pages() {
    let store = bucket(&format!("http://{HTTP}/backups"), SECRET_KEY, None);
    (0..1010).try_for_each(|index| store.write(&format!("many/{}/{index}", index % 2), "x".into())).unwrap();
    assert_eq!(store.list("many").unwrap().len(), 1010);
    assert_eq!(store.directories("many").unwrap(), ["0", "1"]);
}

#[test]
#[ignore = "needs SeaweedFS"]
fn s3_needs_the_right_keys_bucket_and_ca() {
    let failure = |url: &str, key, ca| bucket(url, key, ca).read("absent", None).unwrap_err();
    let ca = fs::read_to_string(std::env::var("SHOAL_TEST_S3_CA").unwrap()).unwrap();
    let secure = format!("https://{HTTPS}/backups");
    assert_eq!(failure(&secure, SECRET_KEY, Some(ca)).kind(), io::ErrorKind::NotFound);
    let untrusted = failure(&secure, SECRET_KEY, None).to_string();
    assert!(untrusted.contains("UnknownIssuer") && untrusted.contains("--s3-ca-file"), "{untrusted}");
    assert!(failure(&format!("http://{HTTP}/backups"), "wrong", None).to_string().contains("SignatureDoesNotMatch"));
    assert!(failure(&format!("http://{HTTP}/nowhere"), SECRET_KEY, None).to_string().contains("NoSuchBucket"));
}
