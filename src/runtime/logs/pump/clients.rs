//! Clients that are attached to a log pump. They speak the `Attach` request of a shim's protocol.

use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::path::Path;

use nix::poll::{PollFd, PollFlags};
use nix::sys::socket::{MsgFlags, recv};

use crate::logs::cri::Stream;
use crate::shim::attached::Attached;
use crate::shim::wire::{Reply, Request, accept, listen_here, receive, send};

/// Clients of one container at the same time.
const MAX_CLIENTS: usize = 128;

/// The listener and its connections.
pub(super) struct PumpClients {
    listener: Option<OwnedFd>,
    /// Each with its pipes, once they have come.
    connections: Vec<(OwnedFd, Option<Attached>)>,
}

impl PumpClients {
    /// Listens in `directory`. Where that fails, as on a full disk, the container runs and nobody can attach.
    pub(super) fn listen(directory: &Path) -> Self {
        let listener = std::env::set_current_dir(directory).and_then(|()| listen_here()).ok();
        Self { listener, connections: Vec::new() }
    }

    /// What [`Self::serve`] waits for.
    pub(super) fn interests(&self) -> impl Iterator<Item = PollFd<'_>> {
        let sockets = self.listener.iter().chain(self.connections.iter().map(|(socket, _)| socket));
        let full = self.attached().flat_map(Attached::full).map(|pipe| PollFd::new(pipe.as_fd(), PollFlags::POLLOUT));
        sockets.map(|socket| PollFd::new(socket.as_fd(), PollFlags::POLLIN)).chain(full)
    }

    /// Whether output waits for a client: no more is read until it has gone.
    pub(super) fn are_behind(&self) -> bool {
        self.attached().any(Attached::is_behind)
    }

    /// Passes output on.
    pub(super) fn write(&mut self, stream: Stream, bytes: &[u8]) {
        self.connections.iter_mut().flat_map(|(_, pipes)| pipes).for_each(|pipes| pipes.write(stream, bytes));
    }

    /// Takes a new client, sends what waits, and drops those that have left or stalled.
    pub(super) fn serve(&mut self) {
        match self.listener.as_ref().map(accept) {
            Some(Ok(socket)) if self.connections.len() < MAX_CLIENTS => self.connections.push((socket, None)),
            Some(Ok(socket)) => drop(send(socket.as_fd(), &Reply::Busy, &[])),
            _ => {}
        }
        self.connections.retain_mut(|(socket, pipes)| match (is_readable(socket), &mut *pipes) {
            (false, None) => true,
            (true, None) => {
                *pipes = join(socket);
                pipes.is_some()
            }
            (false, Some(pipes)) => {
                pipes.flush();
                !pipes.is_stalled()
            }
            // After its request a client only closes.
            (true, Some(_)) => false,
        });
    }

    /// Tells the clients that the output has ended.
    pub(super) fn finish(self) {
        for (socket, _) in self.connections {
            let _ = send(socket.as_fd(), &Reply::ExecEnded(0), &[]);
        }
    }

    fn attached(&self) -> impl Iterator<Item = &Attached> {
        self.connections.iter().flat_map(|(_, pipes)| pipes)
    }
}

fn is_readable(socket: &OwnedFd) -> bool {
    recv(socket.as_raw_fd(), &mut [0], MsgFlags::MSG_PEEK | MsgFlags::MSG_DONTWAIT) != Err(nix::errno::Errno::EAGAIN)
}

fn join(socket: &OwnedFd) -> Option<Attached> {
    let (Request::Attach { .. }, pipes) = receive::<Request>(socket.as_fd()).ok()?? else { return None };
    let attached = Attached::new(0, pipes.try_into().ok()?).ok()?;
    send(socket.as_fd(), &Reply::Running(0), &[]).ok().map(|()| attached)
}
