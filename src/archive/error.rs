//! The errors of a backup repository.

use std::io;

use rustic_core::RusticError;

/// Why an operation on a repository failed. Complete backups are unchanged in every case.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The location, the passphrase or the credentials are malformed. Nothing was accessed.
    #[error("{0}")]
    Invalid(String),
    /// The location holds no repository.
    #[error("no backup repository was found at {0}")]
    Absent(String),
    /// No key of the repository opens with the passphrase.
    #[error("the passphrase does not open the repository at {0}")]
    WrongPassphrase(String),
    /// Another process holds a conflicting lock, or this process has lost its lock.
    #[error("{0}")]
    Locked(String),
    /// The directory, the bucket or the volume cannot be read or written.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A file of the repository cannot be decrypted or decoded, or is missing.
    #[error("{0}")]
    Damaged(String),
}

impl From<Box<RusticError>> for Error {
    fn from(error: Box<RusticError>) -> Self {
        let mut cause: Option<&dyn std::error::Error> = std::error::Error::source(&*error);
        while let Some(inner) = cause {
            if let Some(failure) = inner.downcast_ref::<io::Error>() {
                return Self::Io(io::Error::new(failure.kind(), failure.to_string()));
            }
            cause = inner.source();
        }
        Self::Damaged(first_sentence(&error.display_log()))
    }
}

/// Shortens a message of rustic, which continues with advice for its own users.
pub(crate) fn first_sentence(message: &str) -> String {
    let message = message.trim_start_matches("Error: ");
    let message = message.split(" (kind: ").next().unwrap_or(message);
    message.lines().next().unwrap_or_default().trim_end_matches([' ', '.', ':']).to_owned()
}

/// Names the failed operation in an I/O error and keeps its kind.
pub(crate) fn failed(operation: impl std::fmt::Display, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("failed to {operation}: {error}"))
}
