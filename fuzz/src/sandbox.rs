//! Isolates the targets whose inputs can name addresses and files. A target that cannot be isolated does not run.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use shoal_world::World;
use shoal_world::clock::SystemClock;
use shoal_world::disk::real::RealDisk;
use shoal_world::entropy::SeededEntropy;
use shoal_world::threads::STACK_BYTES;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// A private tmpfs, which disappears with the process.
pub const SCRATCH: &str = "/dev/shm";
const NONE: Option<&str> = None;

/// Gives the process [`SCRATCH`] and a network that has only its own loopback interface. Call it before threads start.
pub fn enter() {
    unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).expect("this target needs root, or `unshare -r`");
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE).expect("the mounts become private");
    mount(Some("tmpfs"), SCRATCH, Some("tmpfs"), MsFlags::MS_NODEV, Some("size=2g")).expect("a tmpfs is mounted");
    // For `in_empty_directory`. The rest of `/proc` has links to the real root directory.
    let proc = Path::new(SCRATCH).join("proc/self/fd");
    fs::create_dir_all(&proc).expect("the tmpfs is writable");
    mount(Some("/proc/self/fd"), &proc, NONE, MsFlags::MS_BIND, NONE).expect("/proc is mounted");
    assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().expect("ip is installed").success());
}

/// Calls `run` with an empty directory, on a thread whose root directory is [`SCRATCH`].
pub fn in_empty_directory(run: impl FnOnce(&Path) + Send) {
    let confined = || {
        unshare(CloneFlags::CLONE_FS).expect("the thread gets its own root directory");
        std::os::unix::fs::chroot(SCRATCH).and_then(|()| std::env::set_current_dir("/")).expect("chroot succeeds");
        let directory = Path::new("/input");
        fs::create_dir(directory).expect("the tmpfs is writable");
        run(directory);
        fs::remove_dir_all(directory).expect("the directory is removed");
        assert_eq!(fs::read_dir("/").expect("the root is readable").count(), 1, "a file was created outside");
    };
    std::thread::scope(|scope| {
        std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, confined).expect("a thread starts");
    });
}

/// The real clock and disk, with repeatable randomness.
pub fn world() -> World {
    World {
        clock: Arc::new(SystemClock),
        entropy: Arc::new(SeededEntropy::new(7)),
        disk: Arc::new(RealDisk),
        tasks: Default::default(),
    }
}

/// Acts as a server: sends `response` after the first byte of a request, and reads until the client disconnects.
pub async fn respond(mut stream: TcpStream, response: Vec<u8>) -> std::io::Result<u64> {
    stream.read_u8().await?;
    // An HTTP/2 client sends its preface first, and then needs a turn to open its stream.
    tokio::task::yield_now().await;
    stream.write_all(&response).await?;
    tokio::task::yield_now().await;
    stream.shutdown().await?;
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
}
