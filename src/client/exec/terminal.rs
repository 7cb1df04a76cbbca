//! The terminal in front of a person: raw mode and size.

use std::io::stdin;
use std::mem::MaybeUninit;

use futures::SinkExt as _;
use kube::api::TerminalSize;
use nix::libc;
use nix::sys::termios::{SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};
use tokio::signal::unix::{SignalKind, signal};

use crate::failure::Failure;

/// Raw mode; the terminal is as before when this is dropped.
pub struct RawMode(Termios);

impl RawMode {
    /// Hands every key to the program.
    ///
    /// # Errors
    /// Where the terminal refuses.
    pub fn enter() -> Result<Self, Failure> {
        let before = tcgetattr(stdin())?;
        let mut raw = before.clone();
        cfmakeraw(&mut raw);
        tcsetattr(stdin(), SetArg::TCSANOW, &raw)?;
        Ok(Self(before))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        let _ = tcsetattr(stdin(), SetArg::TCSADRAIN, &self.0);
    }
}

/// Sends the size now and at each change.
pub async fn resize(sizes: Option<impl futures::Sink<TerminalSize> + Unpin>) {
    let (Some(mut sizes), Ok(mut changes)) = (sizes, signal(SignalKind::window_change())) else {
        return std::future::pending().await;
    };
    loop {
        if let Some((width, height)) = size() {
            let _ = sizes.send(TerminalSize { width, height }).await;
        }
        changes.recv().await;
    }
}

/// Columns and rows.
fn size() -> Option<(u16, u16)> {
    let mut size = MaybeUninit::<libc::winsize>::zeroed();
    // SAFETY: the call fills a `winsize`, which this is; all its values are valid numbers.
    let answer = unsafe { libc::ioctl(libc::STDIN_FILENO, libc::TIOCGWINSZ, size.as_mut_ptr()) };
    if answer != 0 {
        return None;
    }
    // SAFETY: zeroed, and filled in by the call.
    let size = unsafe { size.assume_init() };
    Some((size.ws_col, size.ws_row))
}
