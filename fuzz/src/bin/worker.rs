//! Input that a node receives from other nodes, from exec probes and from an ACME server. No input is executed.
//!
//! Writes are committed, so a finding can depend on earlier inputs. The cluster is replaced regularly.
#![no_main]

#[path = "worker/acme.rs"]
mod acme;
#[path = "worker/cluster.rs"]
mod cluster;
#[path = "worker/mesh.rs"]
mod mesh;
#[path = "worker/settings.rs"]
mod settings;

use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use cluster::Cluster;
use nix::mount::{MsFlags, mount};
use serde_json::{Value, json};
use shoal_actors::fuzz::{check_binary, read_probe_output, receive_volume};
use shoal_fuzz::{STACK_BYTES, block_on, owned, sandbox, split};
use shoal_mesh::fabric::Duplex;
use tokio::runtime::{Builder, Handle, Runtime};

const SEPARATOR: &[u8] = b"\n--\n";
/// On a private tmpfs of its own, because `in_empty_directory` allows no other files on the sandbox's.
const DATA: &str = "/run/cluster";
const SETUP_TIMEOUT: Duration = Duration::from_secs(60);
/// A cluster is replaced after this much input. Each input counts as at least `MIN_INPUT_BYTES`.
const CLUSTER_INPUT_BYTES: usize = 16 << 20;
const MIN_INPUT_BYTES: usize = 8 << 10;
const MAX_SIGNATURE_BYTES: usize = 2 << 10;

const REPORTS: [&str; 1] = [r#"{"seen":"a","local":{"a":"b"},"notices":[{}],"items":[],"since":"a","bypass":{},
"failingWebhooks":[],"failingConversions":{"a":"b"},"tasks":[{"a":[1]}]}"#];
/// This key and the signed file are a test vector of `minisign-verify`.
const PUBLIC_KEY: &str = "RWQf6LRCGA9i53mlYecO4IzT51TGPpvWucNSCh1CBM0QTaLn73Y7GFO3";
const SIGNED_FILE: &[u8] = b"untrusted comment: a
RUQf6LRCGA9i559r3g7V1qNyJDApGip8MfqcadIgT9CuhV3EMhHoN1mGTkUidF/z7SrlQgXdy8ofjb7bNJJylDOocrCo8KLzZwo=
trusted comment: timestamp:1556193335\tfile:test
y/rUw2y8/hOUYjZU71eHp/Wo1KZ40fGy2VJEDl34XMJM+TX48Ss/17u3IvIfbVR1FkZZSNCisQbuQY+bHwhEBg==\n--\ntest";

shoal_fuzz::entry_points!(stack: STACK_BYTES, setup: setup(), [
    |bytes| run(mesh::join, bytes) => mesh::joins(),
    |bytes| run(mesh::call, bytes) => [mesh::calls(), mesh::refused_calls()].concat(),
    |bytes| run(mesh::certificate, bytes) => [mesh::signing_request()],
    |bytes| run(mesh::stream, bytes) => mesh::streams(),
    |bytes| run(mesh::stream_response, bytes) => mesh::stream_responses(),
    |bytes| run(mesh::report, bytes) => REPORTS,
    |bytes| run(acme::server, bytes) => [acme::successes(), acme::failures()].concat(),
    acme::self_check => acme::PROXY_RESPONSES,
    volume_move => [transfer(false), transfer(true)],
    upgrade_binary => [SIGNED_FILE.to_vec(), elf_header()],
    |bytes| drop(block_on(read_probe_output(bytes.to_vec()))) => [b"a\xc3\xa4\xff"],
]);

/// An error means that the input was rejected.
type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// Enters the sandbox, and checks that the valid seeds are accepted.
fn setup() {
    sandbox::enter();
    mount(Some("tmpfs"), "/run", Some("tmpfs"), MsFlags::MS_NODEV, Some("size=1g")).expect("a tmpfs is mounted");
    let rejections = [
        rejected(mesh::join, owned(mesh::joins())),
        rejected(mesh::call, mesh::calls()),
        rejected(mesh::stream, owned(mesh::streams())),
        rejected(mesh::stream_response, owned(mesh::stream_responses())),
        rejected(mesh::report, owned(REPORTS)),
        rejected(acme::server, acme::successes()),
    ];
    assert!(rejections.iter().all(Vec::is_empty), "valid seeds were rejected: {rejections:#?}");
}

fn rejected(entry: impl AsyncFn(&Cluster, &[u8]) -> Outcome, seeds: Vec<Vec<u8>>) -> Vec<String> {
    let errors = seeds.iter().map(|seed| with_cluster(&entry, seed, SETUP_TIMEOUT).err());
    errors.enumerate().filter_map(|(number, error)| Some(format!("seed {number}: {}", error?))).collect()
}

/// The timeout ends requests that wait by design, such as a feed from a future revision.
fn run(entry: impl AsyncFn(&Cluster, &[u8]) -> Outcome, bytes: &[u8]) {
    let _ = with_cluster(&entry, bytes, Duration::from_micros(200_000 + 4 * bytes.len() as u64));
}

fn with_cluster(entry: &impl AsyncFn(&Cluster, &[u8]) -> Outcome, bytes: &[u8], timeout: Duration) -> Outcome {
    static CURRENT: Mutex<Option<(Runtime, Cluster, usize)>> = Mutex::new(None);
    let mut current = CURRENT.lock().expect("no input has panicked");
    if let Some((runtime, cluster, _)) = current.take_if(|(_, _, input_bytes)| *input_bytes > CLUSTER_INPUT_BYTES) {
        runtime.block_on(cluster.stop());
        drop(runtime);
        std::fs::remove_dir_all(DATA).expect("the directory is removed");
    }
    let (runtime, cluster, input_bytes) = current.get_or_insert_with(|| {
        let runtime = Builder::new_current_thread().enable_all().thread_stack_size(STACK_BYTES).build();
        let runtime = runtime.expect("the runtime starts");
        let cluster = runtime.block_on(Box::pin(Cluster::start(Path::new(DATA))));
        (runtime, cluster, 0)
    });
    *input_bytes += bytes.len().max(MIN_INPUT_BYTES);
    let work = Box::pin(entry(&*cluster, bytes));
    runtime.block_on(async { tokio::time::timeout(timeout, work).await })?
}

/// The input is the source's stream after the header.
fn volume_move(bytes: &[u8]) {
    let runtime = block_on(async { Handle::current() });
    sandbox::in_empty_directory(|directory| {
        let _context = runtime.enter();
        let receive = Box::new(std::io::Cursor::new(bytes.to_vec()));
        let result = receive_volume(directory, Duplex { send: Box::new(tokio::io::sink()), receive });
        assert!(result.is_ok() || bytes != transfer(false), "{result:?}");
    });
}

fn transfer(verifies: bool) -> Vec<u8> {
    let frames = [
        json!(["", "Directory"]),
        json!(["a", { "File": [1] }]),
        json!(["b", { "Symlink": "a".repeat(200) }]),
        json!(["a", { "Reserve": [0, 8192] }]),
    ];
    let frames = frames.map(|frame| zstd::bulk::compress(&pack(frame), -1).expect("zstd is available"));
    let frames = frames.map(|frame| [vec![0], with_length(&frame)].concat());
    let checkpoint = json!({ "digest": [0, 0], "verifies": verifies, "is_last": true }).to_string();
    // The response to `Mismatch`: one checksum and `Ack`.
    let checksums = [vec![5], with_length(&[0; 8]), vec![2], with_length(&[])].concat();
    [frames.concat(), vec![1], with_length(checkpoint.as_bytes()), checksums].concat()
}

/// The input is a signature, the separator and the file.
fn upgrade_binary(bytes: &[u8]) {
    let (signature, file) = split(bytes, SEPARATOR);
    let signature = String::from_utf8_lossy(&signature[..signature.len().min(MAX_SIGNATURE_BYTES)]);
    let path = Path::new("/run/binary");
    std::fs::write(path, file).expect("the tmpfs is writable");
    let check = |keys: &[String]| check_binary(path, &signature, keys).map_err(|error| error.to_string());
    // With a valid signature, requiring one does not change the result.
    assert!(check(&[]) == check(&[PUBLIC_KEY.to_owned()]) || bytes != SIGNED_FILE);
}

/// An x86-64 header with one empty segment.
fn elf_header() -> Vec<u8> {
    let mut file = b"\x7fELF\x02\x01".to_vec();
    file.resize(120, 0);
    for (offset, value) in [(18, 62), (32, 64), (54, 56), (56, 1)] {
        file[offset] = value;
    }
    [SEPARATOR, file.as_slice()].concat()
}

fn with_length(bytes: &[u8]) -> Vec<u8> {
    [(bytes.len() as u32).to_be_bytes().as_slice(), bytes].concat()
}

fn pack(value: Value) -> Vec<u8> {
    rmp_serde::to_vec(&value).expect("JSON is encodable")
}
