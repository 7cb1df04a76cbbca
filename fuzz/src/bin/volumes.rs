//! The directory tree of a volume, the messages of a backup job, and the contents of a backup repository.
#![no_main]

#[path = "node_input/confined.rs"]
mod confined;
#[path = "volumes/repository.rs"]
mod repository;

use std::env::set_current_dir;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Cursor};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, symlink};
use std::path::Path;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use confined::{SEPARATOR, confined, next_part};
use nix::sys::stat::Mode;
use shoal_archive::fuzz::{node_messages, owner_messages, relay};
use shoal_archive::{ByteRange, FileStore, JobOutcome, JobStream, RepositoryLocation, RepositorySecrets, serve_job};
use shoal_fuzz::sandbox::{self, in_empty_directory};
use shoal_fuzz::{block_on, split};
use shoal_runtime::{selinux, volume};
use shoal_world::directory::Directory;
use tokio::net::TcpListener;
use tokio::task::spawn_blocking;

/// Enough to exceed the depth limit of 256.
const MAX_OPERATIONS: usize = 512;
const TREE: &str = "fa=text\nxa=value\nhb=a\ndc\nla=../a\npb\nu\nsd=end";
/// The bucket listens in the sandbox's network.
const BUCKET: &str = "127.0.0.1:8080";
const LISTING: &str = "<ListBucketResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
    <Contents><Key>a/%62&amp;</Key><Size>1</Size></Contents><CommonPrefixes><Prefix>a/c/</Prefix></CommonPrefixes>\
    <IsTruncated>false</IsTruncated><NextContinuationToken>a</NextContinuationToken>\
    <EncodingType>url</EncodingType></ListBucketResult>";
const EMPTY_LISTING: &str = "<ListBucketResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"></ListBucketResult>";

shoal_fuzz::entry_points!(
    tree => [TREE.to_owned(), "da\n".repeat(255), "da\n".repeat(300)],
    from_node => [job_seed(&node_messages())],
    from_owner => [job_seed(&owner_messages())],
    bucket => [LISTING, "<Error><Code>NoSuchBucket</Code><Message>a</Message></Error>"],
    repository::list => [repository::cluster_seed()],
    repository::restore => [repository::volume_seed()],
    repository::save_again => [repository::volume_seed()],
);

/// Builds a volume and runs each walk over it.
fn tree(bytes: &[u8]) {
    in_empty_directory(|directory| {
        let root = directory.join("volume");
        fs::create_dir(&root).and_then(|()| set_current_dir(&root)).expect("the tmpfs is writable");
        build_tree(bytes);
        set_current_dir("/").expect("the root exists");
        let opened = Directory::open(&root).expect("the volume exists");
        let results = [
            opened.disk_usage().map(drop),
            volume::fuzz::tail(&opened, "a", 4096).map(drop),
            shoal_transfer::used_bytes(&root).map(drop),
            shoal_transfer::copy(&root, &directory.join("copy"), &|| false).map(drop),
            repository::save(directory, &root).map_err(io::Error::other),
            volume::fuzz::share(&opened),
        ];
        assert!(results.iter().all(Result::is_ok) || bytes != TREE.as_bytes(), "the seed was rejected: {results:?}");
        // The host may forbid labels.
        drop(selinux::fuzz::relabel(&opened));
        drop(shoal_world::directory::remove(&root));
    });
}

/// Each line is a letter for an operation in the current directory, followed by `NAME=VALUE`. No link is followed.
fn build_tree(bytes: &[u8]) {
    let mut depth = 0;
    for line in bytes.split(|byte| *byte == b'\n').take(MAX_OPERATIONS) {
        let Some((operation, rest)) = line.split_first() else { continue };
        let (name, value) = split(rest, b"=");
        let path = OsStr::from_bytes(split(name, b"/").0);
        let _ = match *operation {
            b'd' => fs::create_dir(path).and_then(|()| set_current_dir(path)).map(|()| depth += 1),
            b'u' if depth > 0 => set_current_dir("..").map(|()| depth -= 1),
            b'f' => File::create_new(path).and_then(|file| file.write_all_at(value, 0)),
            b's' => File::create_new(path).and_then(|file| file.write_all_at(value, 20_000)),
            b'l' => symlink(OsStr::from_bytes(value), path),
            b'h' => fs::hard_link(OsStr::from_bytes(split(value, b"/").0), path),
            b'p' => nix::unistd::mkfifo(path, Mode::S_IRWXU).map_err(io::Error::from),
            b'x' => xattr::set(path, "user.a", value),
            _ => Ok(()),
        };
    }
}

fn from_node(bytes: &[u8]) {
    confined(bytes == job_seed(&node_messages()), async |directory: &Path| {
        relay(&mut *job_stream(bytes), &repository::store(directory)).await
    });
}

fn from_owner(bytes: &[u8]) {
    let result = block_on(serve_job(job_stream(bytes), |_, link| async move {
        let work = move || drop((link.list("a"), link.read("a", None), link.write("a", Bytes::new())));
        spawn_blocking(work).await.map(|()| JobOutcome::Kept).map_err(|error| error.to_string())
    }));
    assert!(result.is_ok() || bytes != job_seed(&owner_messages()), "the seed was rejected: {result:?}");
}

/// The first part of the input is sent unchanged. Each further part is a message, and gets its length.
fn job_stream(mut bytes: &[u8]) -> Box<dyn JobStream> {
    let mut stream = next_part(&mut bytes).to_vec();
    while !bytes.is_empty() {
        let message = next_part(&mut bytes);
        stream.extend((message.len() as u32).to_be_bytes());
        stream.extend_from_slice(message);
    }
    Box::new(tokio::io::join(Cursor::new(stream), tokio::io::sink()))
}

fn job_seed(messages: &[Vec<u8>]) -> Vec<u8> {
    [SEPARATOR.to_vec(), messages.join(SEPARATOR)].concat()
}

/// The input is the body of a listing, a file and an error. The head is valid, because the client waits before a retry.
fn bucket(bytes: &[u8]) {
    let is_listed = call_bucket(200, bytes, |store| store.list("a").is_ok());
    assert!(is_listed || bytes != LISTING.as_bytes(), "the seed was rejected");
    call_bucket(200, bytes, |store| store.directories("a").is_ok());
    for status in [200, 404] {
        call_bucket(status, bytes, |store| store.read("a", Some(ByteRange { offset: 2, length: 9 })).is_ok());
    }
}

fn call_bucket(status: u16, body: &[u8], call: fn(&dyn FileStore) -> bool) -> bool {
    static STORE: LazyLock<Arc<dyn FileStore>> = LazyLock::new(|| {
        let issued = rcgen::generate_simple_self_signed(["a".to_owned()]).expect("a certificate is issued");
        let s3_credentials = Some("aws_access_key_id=a\naws_secret_access_key=a".to_owned());
        let secrets = RepositorySecrets { s3_credentials, s3_ca: Some(issued.cert.pem()), ..Default::default() };
        let location = RepositoryLocation::parse(&format!("s3:http://{BUCKET}/a"));
        location.and_then(|location| location.connect(&secrets)).expect("the location is valid")
    });
    let head = format!("HTTP/1.0 {status} OK\r\n\r\n");
    block_on(async {
        let listener = TcpListener::bind(BUCKET).await.expect("the port is free");
        let serve = async {
            // Later responses are an empty page, which ends a listing and the retries of an invalid one.
            let mut remaining = body;
            while let Ok((stream, _)) = listener.accept().await {
                let body = std::mem::replace(&mut remaining, EMPTY_LISTING.as_bytes());
                tokio::spawn(sandbox::respond(stream, [head.as_bytes(), body].concat()));
            }
        };
        tokio::select! {
            () = serve => false,
            result = spawn_blocking(move || call(&**STORE)) => result.expect("a panic aborts"),
        }
    })
}
