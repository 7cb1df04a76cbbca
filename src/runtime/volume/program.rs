//! Programs of the machine that drivers run. None outlives the node's process, whose successor may repeat the work.

use std::ffi::OsStr;
use std::io;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use crate::child::{BoundChild, kill_with_thread};

/// Where they are, whatever the node was started with.
const SYSTEM_PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

/// Words and paths.
pub(super) type Arguments<'a> = &'a [&'a (dyn AsRef<OsStr> + Sync)];

/// Runs a program to its end, however that is.
pub(super) fn output(name: &str, arguments: Arguments<'_>) -> io::Result<Output> {
    kill_with_thread(&mut command(name, arguments)).output().map_err(|error| not_started(name, &error))
}

/// Runs one that must succeed, and gives what it printed.
pub(super) fn run(name: &str, arguments: Arguments<'_>) -> io::Result<String> {
    printed(name, &output(name, arguments)?)
}

/// Like [`run`], but async. The program is killed after `limit`, or when the future is dropped.
pub(super) async fn run_within(limit: Duration, name: &str, arguments: Arguments<'_>) -> io::Result<String> {
    let mut command = command(name, arguments);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let ended = BoundChild::spawn(command).map_err(|error| not_started(name, &error))?.wait_with_output();
    let late = |_| io::Error::other(format!("{name} did not exit within {}s and was killed", limit.as_secs()));
    printed(name, &tokio::time::timeout(limit, ended).await.map_err(late)?.map_err(|error| not_started(name, &error))?)
}

/// What a program has printed, or its complaint.
pub(super) fn printed(name: &str, output: &Output) -> io::Result<String> {
    let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() {
        return Ok(text(&output.stdout));
    }
    Err(io::Error::other(format!("{name} failed ({}): {}", output.status, text(&output.stderr))))
}

fn command(name: &str, arguments: Arguments<'_>) -> Command {
    let mut command = Command::new(name);
    let path = std::env::var("PATH").map_or_else(|_| SYSTEM_PATH.to_owned(), |own| format!("{own}:{SYSTEM_PATH}"));
    command.args(arguments).env("PATH", path).env("LC_ALL", "C").stdin(Stdio::null());
    command
}

fn not_started(name: &str, error: &io::Error) -> io::Error {
    io::Error::other(format!("cannot run {name}, which the node needs for this volume: {error}"))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;
    use crate::child::run_on_short_lived_thread;

    #[tokio::test]
    async fn program_outlives_the_thread_that_first_polled_it() {
        let directory = tempfile::tempdir().unwrap();
        let gate = directory.path().join("gate");
        let arguments: Arguments<'_> = &[&"-c", &"until [ -e $0 ]; do sleep 0.01; done; echo finished", &gate];
        let mut running = Box::pin(run_within(Duration::from_secs(90), "sh", arguments));
        assert!(run_on_short_lived_thread(|| running.as_mut().now_or_never()).is_none());
        std::fs::write(&gate, "").unwrap();
        assert_eq!(running.await.unwrap(), "finished");
    }

    #[tokio::test]
    async fn a_program_that_hangs_is_killed_when_its_caller_goes() {
        let at = tempfile::tempdir().unwrap();
        let file = at.path().join("pid");
        let arguments: Arguments<'_> = &[&"-c", &"echo $$ >$0.new; mv $0.new $0; exec sleep 600", &file];
        let until = async |holds: &dyn Fn() -> bool| {
            while !holds() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let (patience, has_begun) = (Duration::from_secs(90), || file.exists());
        tokio::select! {
            ended = run_within(patience, "sh", arguments) => panic!("{ended:?}"),
            () = until(&has_begun) => {}
        }
        let program = format!("/proc/{}/exe", std::fs::read_to_string(&file).unwrap().trim());
        tokio::time::timeout(patience, until(&|| std::fs::read_link(&program).is_err())).await.unwrap();
    }
}
