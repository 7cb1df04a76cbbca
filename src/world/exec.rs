//! The request and the streams of an exec, which the API server and the container runtimes share.

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{mpsc, oneshot};

/// Another process in a running container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExecSpec {
    /// Program and arguments.
    pub command: Vec<String>,
    /// Whether it gets a terminal (then stderr is in stdout).
    pub tty: bool,
    /// Whether it reads standard input.
    pub stdin: bool,
}

/// A running exec. Dropping it ends the process.
pub struct ExecSession {
    /// Standard input; `None` where not asked for. Dropping it is end of file.
    pub stdin: Option<Box<dyn AsyncWrite + Send + Unpin>>,
    /// Standard output (both outputs with a terminal).
    pub stdout: Box<dyn AsyncRead + Send + Unpin>,
    /// Standard error; `None` with a terminal.
    pub stderr: Option<Box<dyn AsyncRead + Send + Unpin>>,
    /// Terminal sizes (columns, rows); `None` without a terminal.
    pub resize: Option<mpsc::Sender<(u16, u16)>>,
    /// The exit code, once; dropped without a value where it could not be learned.
    pub exit: oneshot::Receiver<i32>,
}
