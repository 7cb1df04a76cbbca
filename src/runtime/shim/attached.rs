//! A client that sees a container's output as it comes.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::time::Duration;

use nix::errno::Errno;

use super::pipes::set_nonblocking;
use crate::logs::cri::Stream;
use crate::uptime;

/// How long a client may take nothing, and hold up the container with it.
const STALL: Duration = Duration::from_secs(10);

/// The pipes that lead to it.
pub(crate) struct Attached {
    pub(crate) client: u64,
    stdout: End,
    stderr: End,
    /// Since when it has taken nothing though something waits, by [`uptime`].
    behind: Option<Duration>,
}

struct End {
    /// `None`: the client has closed it.
    pipe: Option<OwnedFd>,
    waiting: Vec<u8>,
}

impl Attached {
    /// Takes the client's pipes for standard output and standard error.
    pub(crate) fn new(client: u64, [stdout, stderr]: [OwnedFd; 2]) -> io::Result<Self> {
        Ok(Self { client, stdout: End::new(stdout)?, stderr: End::new(stderr)?, behind: None })
    }

    /// Sends output. What does not fit waits: the container's output is not read until it has gone.
    pub(crate) fn write(&mut self, stream: Stream, bytes: &[u8]) {
        let end = match stream {
            Stream::Stdout => &mut self.stdout,
            Stream::Stderr => &mut self.stderr,
        };
        if end.pipe.is_some() {
            end.waiting.extend_from_slice(bytes);
        }
        self.flush();
    }

    /// Sends what waits, as far as it fits.
    pub(crate) fn flush(&mut self) {
        let took = self.stdout.flush() | self.stderr.flush();
        let waits = !self.stdout.waiting.is_empty() || !self.stderr.waiting.is_empty();
        self.behind = waits.then(|| self.behind.filter(|_| !took).unwrap_or_else(uptime));
    }

    /// The pipes that are full.
    pub(crate) fn full(&self) -> impl Iterator<Item = &OwnedFd> {
        let ends = [&self.stdout, &self.stderr].into_iter().filter(|end| !end.waiting.is_empty());
        ends.filter_map(|end| end.pipe.as_ref())
    }

    /// Whether something waits.
    pub(crate) fn is_behind(&self) -> bool {
        self.behind.is_some()
    }

    /// Whether it has taken nothing for too long.
    pub(crate) fn is_stalled(&self) -> bool {
        self.behind.is_some_and(|since| since + STALL < uptime())
    }
}

impl End {
    fn new(pipe: OwnedFd) -> io::Result<Self> {
        set_nonblocking(&pipe)?;
        Ok(Self { pipe: Some(pipe), waiting: Vec::new() })
    }

    /// Whether the client took something.
    fn flush(&mut self) -> bool {
        let before = self.waiting.len();
        while let Some(pipe) = &self.pipe
            && !self.waiting.is_empty()
        {
            match nix::unistd::write(pipe.as_fd(), &self.waiting) {
                Ok(count) => drop(self.waiting.drain(..count)),
                Err(Errno::EINTR) => {}
                Err(Errno::EAGAIN) => break,
                Err(_) => {
                    self.pipe = None;
                    self.waiting = Vec::new();
                }
            }
        }
        self.waiting.len() < before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_takes_output_slowly_is_not_stalled() {
        let ((stdout, stdout_end), (_stderr, stderr_end)) =
            (nix::unistd::pipe().unwrap(), nix::unistd::pipe().unwrap());
        let mut client = Attached::new(1, [stdout_end, stderr_end]).unwrap();
        client.write(Stream::Stdout, &vec![0; 1 << 20]);
        let long_ago = uptime().checked_sub(STALL * 2).unwrap_or_default();
        client.behind = Some(long_ago);
        client.flush();
        assert_eq!(client.behind, Some(long_ago), "it takes nothing");
        nix::unistd::read(&stdout, &mut [0; 64 << 10]).unwrap();
        client.flush();
        assert!(client.is_behind() && !client.is_stalled());
    }
}
