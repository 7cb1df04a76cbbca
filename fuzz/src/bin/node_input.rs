//! Input that a node reads from pull Secrets, registries, images, pods, plugins and the source of a volume move or import.
#![no_main]

#[path = "node_input/confined.rs"]
mod confined;
#[path = "node_input/plugins.rs"]
mod plugins;

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use confined::{SEPARATOR, confined, next_part};
use futures::TryStreamExt as _;
use serde_json::json;
use shoal_fuzz::sandbox::{self, in_empty_directory};
use shoal_fuzz::{block_on, split};
use shoal_model::Timestamp;
use shoal_runtime::PullAuth;
use shoal_runtime::cdi::SpecCache;
use shoal_runtime::container::Security;
use shoal_runtime::images::registry::{DockerConfig, Registries};
use shoal_runtime::images::{archive, layer};
use shoal_runtime::logs::cri::{LogLine, Splitter, Stream};
use shoal_runtime::logs::{LogFiles, LogSource as _, ReadOptions};
use shoal_runtime::oci::user::Database;
use shoal_runtime::probe::{NetProber, Prober as _, Target};
use shoal_transfer::{CopyTarget, FrameCodec, FrameSink as _, ImportPacket, LimitedTarget, StagedImport};
use shoal_world::directory::Directory;
use tokio::net::TcpListener;

/// Larger archives are valid, but take too long.
const MAX_UNPACKED_BYTES: u64 = 4 << 20;
/// The probed server and the registry listen in the sandbox's network.
const HOST: &str = "127.0.0.1";
const PORT: u16 = 8080;

const PULL_SECRET: &str = r#"a.example:5000/a/b
{"auths":{"https://*.exa?ple:5000/a":{"auth":"YTpi"},"a*a":{"username":"a","password":"b"}}}"#;
const HTTP: [&str; 2] = [
    "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n",
    "HTTP/1.1 302 Found\r\nlocation: /a/../b?c\r\ncontent-length: 1\r\n\r\na",
];
const GRPC: &[u8] = b"\0\0\0\x04\0\0\0\0\0\0\0\x01\x01\x04\0\0\0\x01\x88\0\0\x07\0\x01\0\0\0\x01\0\0\0\0\x02\x08\x01";
const CDI: [&str; 2] = [
    r#"{"cdiVersion":"0.6.0","kind":"a.example/b","devices":[{"name":"a","containerEdits":{"env":["A=b"]}}]}"#,
    "cdiVersion: 0.6.0\nkind: a.example/b\ncontainerEdits: &a\n  deviceNodes: [{path: /a, fileMode: 0666}]\n\
     devices:\n- name: a\n  containerEdits: *a\n",
];
const ROUTE_PROBES: [&[u8]; 2] = [
    b"\x45\0\0\x2c\0\0\x40\0\x40\x01\0\0\x0a\0\0\x01\x0a\0\x01\x01\x08\0\0\0SH\0\0shpr\0\0\0\0abcdefgh",
    b"\x60\0\0\0\0\x18\x3a\x40abcdefghijklmnopabcdefghijklmnoq\x81\0\0\0SH\0\0shpr\x01\0\0\0abcdefgh",
];
const LOG_FILES: &[u8] = b"\x1f\x09\xff2026-01-01T00:00:00Z stdout P a\n~~~~2026-01-01T00:00:01Z stderr F b\n";
const REGISTRY: &[u8] = b"user~~~~HTTP/1.0 401 No\r\n\
    www-authenticate: Basic realm=a, Bearer realm=\"http://127.0.0.1:8080/t\",service=\"a\",scope=\"a b\"\r\n\r\n\
    ~~~~HTTP/1.0 200 OK\r\n\r\n{\"token\":\"xyz\",\"access_token\":\"b\"}\
    ~~~~HTTP/1.0 307 Moved\r\nlocation: /b\r\n\r\n\
    ~~~~HTTP/1.0 200 OK\r\ndocker-content-digest: sha256:0\r\n\r\n\
    ~~~~HTTP/1.0 429 Later\r\nretry-after: 99\r\n\r\n{\"errors\":[{\"message\":\"xyz\"}]}";

shoal_fuzz::entry_points!(
    pull_secret => [PULL_SECRET],
    unpack_layer => archives(),
    open_archive => archives(),
    log => ["2026-01-01T00:00:00.000000000Z stdout F a\nb"],
    users => ["a:b\na:x:1:2::/:/a\n~~~~b:x:3:a,c\n"],
    http_probe => HTTP,
    |bytes| probe(&Target::Grpc { host: HOST.into(), port: PORT, service: String::new() }, bytes) => [GRPC],
    cdi => CDI,
    volume_move => [frames()],
    route_probe => ROUTE_PROBES,
    termination_message => ["a".repeat(4097)],
    log_files => [LOG_FILES],
    registry => [REGISTRY],
    plugins::request => plugins::requests(),
    plugins::csi => [plugins::CSI],
    plugins::device => [plugins::device_responses()],
    plugins::dra => [plugins::DRA],
    volume_import => [import_packets()],
);

/// The first line is the image.
fn pull_secret(bytes: &[u8]) {
    let (image, config) = split(bytes, b"\n");
    if let Ok(config) = DockerConfig::parse(config) {
        drop(config.credentials(&String::from_utf8_lossy(image)));
    }
}

fn unpack_layer(bytes: &[u8]) {
    let Some(bytes) = prepare_archive(bytes) else { return };
    in_empty_directory(|directory| {
        if layer::unpack(bytes.as_slice(), directory).is_ok() {
            drop(Database::read(&[directory.to_owned()]));
        }
    });
}

fn open_archive(bytes: &[u8]) {
    let Some(bytes) = prepare_archive(bytes) else { return };
    in_empty_directory(|directory| {
        let file = directory.join("image.tar");
        fs::write(&file, &bytes).expect("the tmpfs is writable");
        for image in archive::open(&file, &directory.join("files")).unwrap_or_default() {
            drop(image.parts());
        }
    });
}

/// Corrects the checksums of mutated tar headers. Returns `None` if the archive is too large.
fn prepare_archive(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = bytes.to_vec();
    for block in bytes.as_chunks_mut::<512>().0.iter_mut().filter(|block| block[257..].starts_with(b"ustar")) {
        let mut header = tar::Header::from_byte_slice(block).clone();
        header.set_cksum();
        block.copy_from_slice(header.as_bytes());
    }
    let size = io::copy(&mut layer::decompress(bytes.as_slice()).ok()?.take(MAX_UNPACKED_BYTES), &mut io::sink());
    (size.ok() != Some(MAX_UNPACKED_BYTES)).then_some(bytes)
}

/// The input is a container's output, and a line of a log file.
fn log(bytes: &[u8]) {
    let _ = LogLine::parse(bytes).map(|line| Timestamp::parse(line.time));
    let mut splitter = Splitter::new(Stream::Stdout);
    let mut file = Vec::new();
    for chunk in bytes.chunks(5000) {
        splitter.push(&mut file, Timestamp(0), chunk);
    }
    splitter.finish(&mut file, Timestamp(0));
    let mut output = Vec::new();
    for line in file.split(|byte| *byte == b'\n').filter_map(LogLine::parse) {
        output.extend_from_slice(line.text);
        output.extend(line.full.then_some(b'\n'));
    }
    assert!(output == bytes, "the log differs from the output");
}

/// Three bytes select the options. A rotated file and the current file follow.
fn log_files(bytes: &[u8]) {
    let [flags, lines, limit, files @ ..] = bytes else { return };
    let options = ReadOptions {
        follow: flags & 1 != 0,
        timestamps: flags & 2 != 0,
        tail_lines: (flags & 4 != 0).then_some(u64::from(*lines)),
        since: (flags & 8 != 0).then_some(Timestamp(1)),
        limit_bytes: (flags & 16 != 0).then_some(u64::from(*limit)),
    };
    let (rotated, current) = split(files, SEPARATOR);
    confined(bytes == LOG_FILES, async |directory: &Path| {
        let logs = directory.join("pod/container");
        fs::create_dir_all(&logs).expect("the tmpfs is writable");
        fs::write(logs.join("0.log.1"), rotated).expect("the tmpfs is writable");
        fs::write(logs.join("0.log"), current).expect("the tmpfs is writable");
        let mut chunks = LogFiles.read(&logs.join("0.log"), &options).expect("the log exists");
        let mut output: Vec<u8> = Vec::new();
        while let Some(chunk) = chunks.try_next().await.expect("the log is readable") {
            output.extend_from_slice(&chunk);
        }
        assert!(output.len() as u64 <= options.limit_bytes.unwrap_or(u64::MAX), "the output exceeds the limit");
        output.ends_with(b" ab\n")
    });
}

fn termination_message(bytes: &[u8]) {
    in_empty_directory(|directory| {
        fs::write(directory.join("a"), bytes).expect("the tmpfs is writable");
        let message = Directory::open(directory).and_then(|files| shoal_runtime::volume::fuzz::tail(&files, "a", 4096));
        assert_eq!(message.expect("the file is readable"), &bytes[bytes.len().saturating_sub(4096)..]);
    });
}

fn route_probe(bytes: &[u8]) {
    let is_probe = shoal_runtime::network::routes::fuzz::decode(bytes);
    assert!(is_probe || !ROUTE_PROBES.contains(&bytes), "the seed was rejected");
}

/// The first part is the user name. Each further part is the response on one connection.
fn registry(bytes: &[u8]) {
    let (user, responses) = split(bytes, SEPARATOR);
    let auth = PullAuth { username: String::from_utf8_lossy(user).into_owned(), password: "secret".into() };
    // The changed root directory hides the host's registry settings and credentials.
    confined(bytes == REGISTRY, async |_: &Path| {
        let listener = TcpListener::bind((HOST, PORT)).await.expect("the port is free");
        let serve = async {
            let mut remaining = responses;
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(sandbox::respond(stream, next_part(&mut remaining).to_vec()));
            }
        };
        let (registries, image) = (Arc::new(Registries::default()), format!("{HOST}:{PORT}/a:b"));
        let result = tokio::select! {
            () = serve => return false,
            result = registries.resolve(&image, Some(&auth), None) => result,
        };
        // The seed's error repeats its token.
        result.is_err_and(|error| error.to_string().contains("<redacted>"))
    });
}

/// The first line is the image's `USER`. The files `passwd` and `group` follow.
fn users(bytes: &[u8]) {
    let (user, files) = split(bytes, b"\n");
    let (passwd, group) = split(files, SEPARATOR);
    in_empty_directory(|directory| {
        fs::create_dir(directory.join("etc")).expect("the tmpfs is writable");
        fs::write(directory.join("etc/passwd"), passwd).expect("the tmpfs is writable");
        fs::write(directory.join("etc/group"), group).expect("the tmpfs is writable");
        drop(Database::read(&[directory.to_owned()]).resolve(&String::from_utf8_lossy(user), &Security::default()));
    });
}

fn http_probe(bytes: &[u8]) {
    probe(&Target::Http { tls: false, host: HOST.into(), port: PORT, path: "/".into(), headers: Vec::new() }, bytes);
}

fn probe(target: &Target, response: &[u8]) {
    static PROBER: LazyLock<Arc<NetProber>> = LazyLock::new(|| NetProber::new().expect("TLS is available"));
    block_on(async {
        let listener = TcpListener::bind((HOST, PORT)).await.expect("the port is free");
        let serve = async {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(sandbox::respond(stream, response.to_vec()));
            }
        };
        tokio::select! {
            () = serve => {}
            _ = PROBER.probe(target, Duration::from_millis(200)) => {}
        }
    });
}

fn cdi(bytes: &[u8]) {
    in_empty_directory(|directory| {
        fs::write(directory.join("a.yaml"), bytes).expect("the tmpfs is writable");
        drop(SpecCache::default().scan(&[directory.to_owned()]));
    });
}

/// Each part of the input is a frame before compression.
fn volume_move(bytes: &[u8]) {
    in_empty_directory(|directory| {
        let mut codec = FrameCodec::new().expect("zstd is available");
        let mut target = CopyTarget::create(&directory.join("volume")).expect("the directory is empty");
        let mut target = LimitedTarget { target: &mut target, spare_bytes: &|| Ok(1 << 20) };
        let mut remaining = bytes;
        // Each frame costs a compression.
        for _ in 0..512 {
            let (frame, rest) = split(remaining, SEPARATOR);
            remaining = rest;
            let compressed = zstd::bulk::compress(frame, -1).expect("zstd is available");
            if codec.decode(&compressed).and_then(|frame| target.send(frame)).is_err() {
                return;
            }
        }
    });
}

/// The input is the packets that a node receives for one volume.
fn volume_import(bytes: &[u8]) {
    in_empty_directory(|directory| {
        let volume = directory.join("volume");
        fs::create_dir(&volume).expect("the tmpfs is writable");
        let mut staged = StagedImport::create(&volume, None, Box::new(|| Ok(1 << 20)), Arc::default())
            .expect("the directory is empty");
        let mut remaining = bytes;
        // Each packet can cost a verification.
        for _ in 0..16 {
            if ImportPacket::read(&mut remaining).and_then(|packet| staged.apply(&packet)).is_err() {
                return;
            }
        }
    });
}

fn import_packets() -> Vec<u8> {
    let encode = |value: serde_json::Value| rmp_serde::to_vec(&value).expect("JSON is encodable");
    let with_length = |body: Vec<u8>| [(body.len() as u32).to_be_bytes().to_vec(), body].concat();
    let frame = zstd::bulk::compress(&encode(json!(["a", { "File": [1] }])), -1).expect("zstd is available");
    let sent = encode(json!({ "Sent": ["Last", [1, 2], [2, 1, 0]] }));
    [vec![0], with_length(with_length(frame)), vec![1], with_length(sent)].concat()
}

fn frames() -> Vec<u8> {
    let frames = [
        json!(["", "Directory"]),
        json!(["a", { "File": [1] }]),
        json!(["a", { "Reserve": [0, 8192] }]),
        json!(["b", { "Symlink": "../a" }]),
        json!(["c", { "HardLink": "a" }]),
        json!(["d", { "Rename": "c" }]),
        json!({ "path": "d", "edit": "Remove", "unknown": [[1]] }),
        json!(["a", { "Attributes": [420, 0, 0, [1, 1], {}] }]),
        json!(["a", { "Data": [0, "a", 1] }]),
    ];
    frames.map(|frame| rmp_serde::to_vec(&frame).expect("JSON is encodable")).join(SEPARATOR)
}

/// An image archive, which is also a layer: plain, with gzip and with zstd.
fn archives() -> [Vec<u8>; 3] {
    let mut builder = tar::Builder::new(Vec::new());
    for (kind, path, content) in [
        (b'0', "manifest.json", r#"[{"Config":"c","RepoTags":["a:b"],"Layers":[]}]"#),
        (b'0', "c", r#"{"config":{},"rootfs":{"type":"layers","diff_ids":[]}}"#),
        (b'x', "pax", "19 path=etc/passwd\n"),
        (b'2', "link", ""),
        (b'L', "long", "a/b/.wh.c"),
        (b'0', "d", ""),
    ] {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::new(kind));
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_link_name("../c").expect("the name is short");
        builder.append_data(&mut header, path, content.as_bytes()).expect("a vector is writable");
    }
    let plain = builder.into_inner().expect("a vector is writable");
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&plain).expect("a vector is writable");
    [gzip.finish().expect("a vector is writable"), zstd::bulk::compress(&plain, 1).expect("zstd is available"), plain]
}
