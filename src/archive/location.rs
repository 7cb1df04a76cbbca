//! The location of a repository, and the secrets that open it.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use rusty_s3::Credentials;

use crate::directory::DirectoryStore;
use crate::error::Error;
use crate::files::FileStore;
use crate::s3::{S3Location, S3Store};

/// A directory, or a prefix in an S3 bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RepositoryLocation {
    Directory(PathBuf),
    S3(S3Location),
}

/// The contents of the files that hold a repository's secrets. It has no `Debug`, so that it cannot be logged.
#[derive(Clone, Default)]
pub struct RepositorySecrets {
    /// The passphrase is the first line.
    pub passphrase: String,
    /// One profile in the format of AWS's shared credentials file.
    pub s3_credentials: Option<String>,
    /// The CA certificates of the S3 endpoint in PEM; `None` for the system's trust store.
    pub s3_ca: Option<String>,
}

impl RepositoryLocation {
    /// Parses a path, or a URL with the prefix `s3:` as restic writes it.
    pub fn parse(text: &str) -> Result<Self, Error> {
        match text.strip_prefix("s3:") {
            Some(url) => S3Location::parse(url).map(Self::S3),
            None if text.is_empty() || text.contains("://") => {
                Err(Error::Invalid("a repository is a directory or s3:https://HOST/BUCKET[/PREFIX]".into()))
            }
            None => Ok(Self::Directory(text.into())),
        }
    }

    /// Prepares access to the files. Nothing is read or created.
    pub fn connect(&self, secrets: &RepositorySecrets) -> Result<Arc<dyn FileStore>, Error> {
        Ok(match self {
            Self::Directory(path) => Arc::new(DirectoryStore(path.clone())),
            Self::S3(location) => Arc::new(S3Store::new(location, secrets.credentials()?, secrets.s3_ca.as_deref())?),
        })
    }
}

impl fmt::Display for RepositoryLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => path.display().fmt(f),
            Self::S3(location) => location.fmt(f),
        }
    }
}

impl RepositorySecrets {
    /// The passphrase, trimmed as restic trims its `--password-file`.
    pub(crate) fn first_line(&self) -> Result<&str, Error> {
        let line = self.passphrase.trim_start_matches('\u{FEFF}').lines().next().map(str::trim);
        line.filter(|line| !line.is_empty())
            .ok_or_else(|| Error::Invalid("the passphrase's first line is empty".into()))
    }

    fn credentials(&self) -> Result<Credentials, Error> {
        let text = self.s3_credentials.as_deref().unwrap_or_default();
        let value = |name: &str| {
            let pairs = text.lines().filter_map(|line| line.split_once('='));
            let mut values =
                pairs.filter(|(key, _)| key.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value.trim());
            match (values.next(), values.next()) {
                (value, None) => Ok(value.filter(|value| !value.is_empty())),
                _ => Err(Error::Invalid(format!("the S3 credentials have {name} twice; keep only one profile"))),
            }
        };
        let required =
            |name: &str| value(name)?.ok_or_else(|| Error::Invalid(format!("the S3 credentials lack {name}")));
        let key = required("aws_access_key_id")?;
        let secret = required("aws_secret_access_key")?;
        Ok(match value("aws_session_token")? {
            Some(token) => Credentials::new_with_token(key, secret, token),
            None => Credentials::new(key, secret),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn location_is_a_directory_or_a_bucket() {
        for (text, expected) in [
            ("/mnt/backups", Some("/mnt/backups")),
            ("s3:https://s3.test:9000/bucket/a//b/?region=eu-1", Some("s3:https://s3.test:9000/bucket/a/b")),
            ("s3://bucket/prefix", None),
            ("s3:https://s3.test", None),
            ("s3:https://key:hunter2@s3.test/bucket", None),
            ("s3:https://s3.test/bucket?secret=hunter2", None),
            ("https://s3.test/bucket", None),
            ("", None),
        ] {
            let parsed = RepositoryLocation::parse(text).map(|location| location.to_string());
            assert_eq!(parsed.as_deref().ok(), expected, "{text}");
            assert!(!format!("{parsed:?}").contains("hunter2"));
        }
    }

    #[test]
    fn s3_credentials_need_exactly_one_profile() {
        let read =
            |text: &str| RepositorySecrets { s3_credentials: Some(text.into()), ..Default::default() }.credentials();
        let profile = "[default]\naws_access_key_id = id\r\nAWS_SECRET_ACCESS_KEY=a=b\n";
        assert_eq!(read(profile).unwrap().secret(), "a=b");
        assert!(read(&profile.repeat(2)).unwrap_err().to_string().contains("twice"));
        assert!(read("aws_access_key_id = id").unwrap_err().to_string().contains("lack aws_secret_access_key"));
    }
}
