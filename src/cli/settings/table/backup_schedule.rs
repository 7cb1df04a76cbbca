//! The rows of the table `backup`.

use std::time::Duration;

use super::{DAY, keep};
use crate::settings::parse;
use crate::settings::row::{Setting, many, one};
use shoal_archive::RepositoryLocation;
use shoal_store::backup::encryption::BackupKeys;

pub(super) const SETTINGS: &[Setting] = &[
    one(
        "backup.automatic",
        "true or false",
        "Whether each replica writes encrypted backups of all objects to `automatic-backups` in its data directory, and each local volume has an encrypted copy on another node.",
        |s, v| parse::truth(v).map(|automatic| s.node.backup.automatic = automatic),
    ).live(),
    many(
        "backup.recipients",
        "list of keys",
        "age public keys (`age1...`) for which backups are encrypted, including those of `shoal backup`.",
        |s, v| {
            BackupKeys::for_recipients(v).map_err(|_| "age public keys (age1...)")?;
            keep(&mut s.node.backup.recipients, v)
        },
    ).live(),
    one("backup.plain", "true or false", "Suppresses the warning about unencrypted scheduled backups.", |s, v| {
        parse::truth(v).map(|plain| s.node.backup.plain = plain)
    }).live(),
    one(
        "backup.directory",
        "directory",
        "Directory to which the leader writes scheduled backups of all objects, including Secrets. Any voter can be the leader, so prefer shared storage. Empty: no scheduled backups.",
        |s, v| {
            s.node.backup.directory = v.into();
            Ok(())
        },
    ).live(),
    one(
        "backup.repository",
        "directory or URL",
        "Repository to which the leader writes scheduled backups of all objects and of the data of local volumes: an absolute directory, or `s3:https://HOST/BUCKET[/PREFIX][?region=NAME]`. The Secret `kube-system/shoal-backup-repository` holds its passphrase and keys. Empty: none.",
        |s, v| {
            match RepositoryLocation::parse(v) {
                Ok(RepositoryLocation::S3(_)) => {}
                _ if v.is_empty() || v.starts_with('/') => {}
                _ => return Err("an absolute path, or s3:https://HOST/BUCKET[/PREFIX][?region=NAME] without keys".into()),
            }
            s.node.backup.repository = v.into();
            Ok(())
        },
    ).live(),
    one("backup.every", "duration", "Interval between scheduled backups, 1m to 365d.", |s, v| {
        parse::within(v, Duration::from_mins(1), DAY * 365).map(|every| s.node.backup.every = every)
    }).live(),
    one("backup.keep", "number", "Number of scheduled backups to retain; older ones are deleted.", |s, v| {
        parse::number(v, 1..=10_000).map(|keep| s.node.backup.keep = keep)
    }).live(),
];
